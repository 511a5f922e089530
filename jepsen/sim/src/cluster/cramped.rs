//! Settings with which a short run meets what a node otherwise meets after months: many segments, compression, and
//! more streams than its caches hold.

use anabranch_server::config::{Log, Size, Span};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// Draws the settings for one life of one node. No answer may depend on them.
pub fn draw(mut random: SmallRng, purges: bool) -> Log {
    let mut one_of = |sizes: &[u64]| Size(*sizes.choose(&mut random).expect("not empty"));
    Log {
        segment_size: one_of(&[8 << 10, 16 << 10]),
        heads_cache_size: Some(one_of(&[1_000, 8_000, 8_000, 1 << 20])),
        index_cache_size: Some(one_of(&[1, 32 << 10, 1 << 20, 1 << 20])),
        reserve_size: Size(64 << 10),
        compact_every: Span::millis(500),
        scrub_every: super::SCRUB_EVERY,
        compress: random.random_bool(0.8),
        purge: purges,
        purge_after: Span::millis(*[0, 1_000, 3_000].choose(&mut random).expect("not empty")),
        ..Log::default()
    }
}
