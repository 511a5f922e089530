//! Tests for the bytes of everything that regions send each other through this crate.
//!
//! Regions are updated one by one, so a new region must understand an old one, and the reverse. Each
//! file in `recorded/` therefore stays readable for ever. Every test writes a value, compares the bytes
//! with the file, and reads the file.
//!
//! To change a format, add a new version and a new file beside the old one (docs/adr/0015-formats.md).
//! `ANABRANCH_RECORD=1 cargo test -p anabranch-gossip recorded` writes the files that are missing, and
//! no others.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anabranch_core::signing::{Insecure, Secret, Signer};
use anabranch_core::{Context, Digest, NodeId, Seq, ShardId, Stamp};
use bytes::Bytes;

use crate::block::Block;
use crate::frame::{Beside, Frame, FrameBuffer, Hello, Report, WIRE_VERSION, WantId};
use crate::question::{Head, Refusal, Reply, answer_head};
use crate::session::testing::{history, origin};

/// Returns the bytes recorded under `name`. Records `written` if told to and if nothing is there yet.
fn recorded(name: &str, written: &[u8]) -> Bytes {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded");
    let file = folder.join(format!("{name}.hex"));
    if !file.exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        let lines = written.chunks(32).map(|line| hex(line) + "\n");
        fs::write(&file, lines.collect::<String>()).unwrap();
    }
    let text = fs::read_to_string(&file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
    let digits: Vec<char> = text.chars().filter(char::is_ascii_hexdigit).collect();
    let byte = |pair: &[char]| u8::from_str_radix(&String::from_iter(pair), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

/// Like [`recorded`], and fails if `written` differs from the recorded bytes.
fn same_as_recorded(name: &str, written: &[u8]) -> Bytes {
    let held = recorded(name, written);
    assert_eq!(hex(written), hex(&held), "{name} is not what other regions send and expect");
    held
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the file name of a frame. A new kind of frame does not compile until it has one; add it to
/// [`frames`], too.
fn name_of(frame: &Frame) -> &'static str {
    match frame {
        Frame::Hello(Hello { origin: Some(_), .. }) => "frame-hello",
        Frame::Hello(Hello { origin: None, .. }) => "frame-hello-without-log",
        Frame::Want { .. } => "frame-want",
        Frame::Format(_) => "frame-format",
        Frame::Unwant { .. } => "frame-unwant",
        Frame::Bundle { .. } => "frame-bundle",
        Frame::Report(Report { heads, .. }) if heads.is_empty() => "frame-report",
        Frame::Report(_) => "frame-report-signed",
    }
}

fn frames() -> [Frame; 8] {
    let eu = origin("eu");
    let hello = |origin| {
        Frame::Hello(Hello {
            version: WIRE_VERSION,
            cluster: "test".into(),
            region: eu.region.clone(),
            node: NodeId(3),
            shard: ShardId(2),
            origin,
        })
    };
    let frontier: Context = [(eu.clone(), Seq(8)), (origin("us"), Seq(300))].into_iter().collect();
    let digest = Digest { origin: eu.clone(), stamp: Stamp(99), frontier, proof: None };
    let signer = Signer::new(&Insecure, &Secret([5; 32]), &eu, Seq(1));
    let signed = signer.bundle(history("eu", 1, 2).remove(0));
    [
        hello(Some(eu.clone())),
        hello(None),
        Frame::Want { id: WantId(1), origin: eu.clone(), from: Seq(300) },
        Frame::Unwant { id: WantId(1) },
        Frame::Format(anabranch_core::Format(3)),
        Frame::Bundle { id: WantId(2), bundle: history("eu", 1, 2)[0].encoded().clone() },
        Frame::Report(Report {
            clock_unix_ms: 1_800_000_000_000,
            digests: vec![digest.clone()],
            heads: vec![],
        }),
        Frame::Report(Report {
            clock_unix_ms: 1,
            digests: vec![signer.digest(digest.clone(), signed.chain()), digest],
            heads: signed.signed_head().into_iter().collect(),
        }),
    ]
}

#[test]
fn frames_keep_their_bytes() {
    for frame in frames() {
        let mut buffer = FrameBuffer::default();
        buffer.push(&same_as_recorded(name_of(&frame), &frame.encode()));
        assert_eq!(buffer.next_frame(), Ok(Some(frame)));
    }
}

#[test]
fn datagrams_keep_their_bytes() {
    let question = Beside::ClockQuestion { asked_ms: 7 };
    let answer = Beside::ClockAnswer { asked_ms: 7, unix_ms: 1_800_000_000_000, proven: true };
    for (name, datagram) in [("clock-question", question), ("clock-answer", answer)] {
        assert_eq!(Beside::decode(same_as_recorded(name, &datagram.encode())), Ok(datagram));
    }
}

#[test]
fn questions_and_replies_keep_their_bytes() {
    let head = Head { within: Duration::from_millis(1_500), len: 300 };
    let held = same_as_recorded("question-head", &head.encode());
    assert_eq!(Head::decode(held[..].try_into().unwrap()), Ok(head));

    let answer = [&answer_head(3)[..], b"yes"].concat();
    let held = same_as_recorded("reply-answer", &answer);
    assert_eq!(Reply::decode(held), Ok(Reply::Answer(Bytes::from_static(b"yes"))));
    for (name, refusal) in [
        ("reply-not-ready", Refusal::NotReady),
        ("reply-busy", Refusal::Busy),
        ("reply-too-long", Refusal::TooLong { limit: 300 }),
        ("reply-late", Refusal::Late),
    ] {
        let held = same_as_recorded(name, &refusal.encode());
        assert_eq!(Reply::decode(held), Ok(Reply::Refused(refusal)));
    }
}

/// Compares what a block says, not its compressed bytes: another version of zstd may compress in
/// another way, and every version reads them.
#[test]
fn blocks_keep_their_bytes_before_compression() {
    let block = Block { id: WantId(4), bundles: history("eu", 3, 2) };
    let written = block.encode(crate::Compression::Shared);
    let held = recorded("block", &written);
    assert_eq!(
        hex(&unpacked(&written)),
        hex(&unpacked(&held)),
        "a block is not what other regions send"
    );
    assert_eq!(Block::decode(held).unwrap(), block);
}

/// Returns the header of a block, followed by its decompressed body.
fn unpacked(block: &[u8]) -> Vec<u8> {
    const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let body = block.windows(4).position(|bytes| bytes == ZSTD_MAGIC).unwrap();
    let raw = zstd::bulk::decompress(&block[body..], 10_000).unwrap();
    [&block[..body], &raw].concat()
}
