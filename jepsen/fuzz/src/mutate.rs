//! Changes of bytes that often hit a length, a count or a limit.

use bytes::Bytes;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

const INPUT_BYTES_MAX: usize = 16 * 1024;

/// Numbers at the edges: as bytes, as varints, and as text.
const EDGES: [&[u8]; 18] = [
    b"\0",
    b"\x01",
    b"\x7f",
    b"\x80",
    b"\xff",
    b"\xff\xff\xff\xff",
    b"\0\0\0\0\0\0\0\0",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"0",
    b"-1",
    b"4294967295",
    b"9223372036854775807",
    b"18446744073709551615",
    b"1e999",
    "é".as_bytes(),
];

/// Returns `input` with one to three changes. Some take a piece of `other`.
pub fn altered(input: &[u8], other: &[u8], random: &mut SmallRng) -> Bytes {
    let mut bytes = input.to_vec();
    for _ in 0..*[1, 1, 1, 2, 3].choose(random).expect("not empty") {
        let place = piece(bytes.len(), random);
        let one = place.start..place.end.min(place.start + 1);
        let edge = *EDGES.choose(random).expect("not empty");
        let (replaced, new) = match random.random_range(0..8) {
            0 => (
                one.clone(),
                bytes[one].iter().map(|byte| byte ^ (1 << random.random_range(0..8))).collect(),
            ),
            1 => (
                one.clone(),
                bytes[one]
                    .iter()
                    .map(|byte| byte.wrapping_add_signed(random.random_range(-2..=2)))
                    .collect(),
            ),
            2 => (one, edge.to_vec()),
            3 => (place.start..bytes.len().min(place.start + edge.len()), edge.to_vec()),
            4 => (place, Vec::new()),
            5 => (place.start..place.start, bytes[place].to_vec()),
            6 => (place, other[piece(other.len(), random)].to_vec()),
            _ => (place.start..bytes.len(), other[piece(other.len(), random).start..].to_vec()),
        };
        bytes.splice(replaced, new);
    }
    bytes.truncate(INPUT_BYTES_MAX);
    bytes.into()
}

/// Returns a range within `len` bytes. Short ones are more likely.
fn piece(len: usize, random: &mut SmallRng) -> std::ops::Range<usize> {
    let start = random.random_range(0..=len);
    let most = 1 << random.random_range(0..8);
    start..len.min(start + random.random_range(1..=most))
}
