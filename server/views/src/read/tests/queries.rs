//! Searches for conditions, and the parts of reads that only queries have.

use anabranch_core::query::{Condition, Within};
use anabranch_core::retention::DELETED;
use anabranch_core::sequencer::Guarded;

use super::*;
use crate::read::testing::deleting_world;
use crate::read::{Snapshot, first_failure, guarded_streams, is_surely_met};

#[tokio::test]
async fn a_search_finds_the_first_event_beyond_any_cursor_that_a_read_has() {
    let mut sure = 0;
    for seed in 0..4 {
        let sites = if seed == 0 { world(seed, 60) } else { deleting_world(seed, 48) };
        let site = &sites[0];
        // The newest events are indexed in memory.
        for tags in [["a", "b"], ["c", "d"], ["b", "c"], ["c", "d"]] {
            site.append(9_000, vec![vec![tagged(event("cart-9", "Added", 1), &tags)]]);
        }
        sites[1].import(site, usize::MAX);
        if seed > 1 {
            site.purge_before(site.frontier().events() - 4);
        }
        let all = read(site, &Spec::of(Target::All), &Tuning::DEFAULT).await;
        let upto = Snapshot::of(&**site);
        for (within, text) in [
            (Within::All, "a b | Removed c"),
            (Within::All, "absent"),
            (Within::Category("cart".into()), "b"),
            (Within::Stream("plain".into()), ""),
        ] {
            let spec = Spec { filter: by_query(text), ..Spec::of(within.clone().into()) };
            let query = spec.filter.query.clone();
            let mut condition = Condition { query, within, ..Condition::default() };
            for Known { dot, .. } in sites[1].known() {
                let mut known = all.iter().map(|one| &one.known);
                let first =
                    known.find(|one| matches(&spec, one) && !condition.after.covers_dot(&one.dot));
                let found = first_failure(&**site, &condition, None, &upto);
                assert_eq!(found.unwrap().map(|one| one.position), first.map(|one| one.position));
                if is_surely_met(&**site, &condition, None) {
                    assert_eq!(first, None, "seed {seed}: {text}");
                    sure += 1;
                }
                condition.after.advance(&dot.origin, dot.seq);
            }
        }
    }
    assert!(sure > 0);
}

#[test]
fn the_deletion_of_a_stream_that_was_read_is_found_even_after_a_purge() {
    let site = Site::new("eu", &["eu"], 4);
    site.finalize();
    let write = |ms, stream, kind, tags: &[&str]| {
        site.append(ms, vec![vec![tagged(event(stream, kind, 1), tags)]]);
    };
    write(10, "cart-1", "Added", &["a"]);
    write(11, "cart-2", "Added", &["b"]);
    let query = by_query("a").query;
    let condition = Condition { query, after: site.frontier(), ..Condition::default() };
    let read = condition.read();
    let failure = || {
        let found = first_failure(&*site, &condition, read.as_ref(), &Snapshot::of(&*site));
        found.unwrap().map(|one| one.event.stream.to_string())
    };
    let guarded = guarded_streams(&*site, &condition, read.as_ref()).unwrap();
    assert_eq!(guarded, Guarded::Streams(["cart-1".to_owned()].into()));
    write(12, "cart-2", DELETED, &[]);
    assert_eq!(failure(), None);
    write(13, "cart-1", DELETED, &[]);
    assert!(!is_surely_met(&*site, &condition, read.as_ref()));
    assert_eq!(failure().as_deref(), Some("cart-1"));
    site.purge_keeping(&site.frontier(), |_, event| event.kind == DELETED);
    assert_eq!(failure().as_deref(), Some("cart-2"), "the tags of both streams are gone");
}

#[tokio::test]
async fn a_read_of_an_empty_store_gives_a_cursor() {
    let site = Site::new("eu", &["eu"], 4);
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        let spec = Spec { order, filter: by_query("a"), ..Spec::of(Target::All) };
        let cursors =
            frames(&site, &spec, &Tuning::DEFAULT).await.into_iter().map(|one| one.cursor);
        assert!(cursors.eq([Some(Cursor { order, context: Context::new() })]));
    }
}

#[tokio::test]
async fn rare_tags_are_read_without_the_rest_of_their_bundles() {
    let site = Site::new("eu", &["eu"], 4);
    for ms in 0..4 {
        let events = (0..500).map(|nth| {
            let tags =
                [format!("own{nth}"), format!("near{}", nth / 30), format!("far{}", nth % 20)];
            tagged(event("cart-1", "Added", 200), &tags.each_ref().map(String::as_str))
        });
        site.append(ms, vec![events.collect()]);
    }
    for text in ["own0 | own77 | own499", "near3", "far7", "far7 near3"] {
        let spec = Spec { filter: by_query(text), ..Spec::of(Target::All) };
        let mut wanted = model(&site, spec.order);
        wanted.retain(|one| matches(&spec, &one.known));
        let frames = frames(&site, &spec, &frames_of(11)).await;
        assert_eq!(got(&frames), wanted, "{text}");
        let are_excerpts =
            frames.iter().flat_map(delivered).all(|one| one.event.source.bundle().is_piece());
        assert_eq!(are_excerpts, text != "far7", "{text}");
        let back = Spec { direction: Direction::Backwards, from: From::End, ..spec };
        assert!(read(&site, &back, &frames_of(11)).await.iter().rev().eq(&wanted), "{text}");
    }
}
