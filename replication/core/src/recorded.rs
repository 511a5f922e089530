//! Tests for the bytes of everything that this crate stores or sends.
//!
//! Existing logs, nodes and clients hold such bytes, so each file in `recorded/` must stay readable
//! for ever. Every test writes a value, compares the bytes with the file, and reads the file.
//!
//! To change a format, add a new version byte and a new file beside the old one
//! (docs/adr/0015-formats.md). `ANABRANCH_RECORD=1 cargo test -p anabranch-core recorded` writes
//! the files that are missing, and no others.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use bytes::Bytes;

use crate::atlas::members::{Ballot, Change, Vote};
use crate::bundle::Bundle;
use crate::command::Command;
use crate::cursor::{Cursor, ReadOrder, SessionToken};
use crate::event::{Event, EventId, Request};
use crate::sample::{
    Author, accept, at, born, cut, digest, event, genesis, import, local, origin, signer, signing,
    tag,
};
use crate::signing::Secret;

/// Compares `written` with the bytes recorded under `name`, and returns the recorded bytes.
pub(crate) fn recorded(name: &str, written: &[u8]) -> Bytes {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded");
    let file = folder.join(format!("{name}.hex"));
    let text = lines_of_hex(written);
    if !file.exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        fs::write(&file, &text).unwrap();
    }
    let held = fs::read_to_string(&file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
    assert_eq!(text, held, "the bytes of {name} differ from those in existing logs");
    bytes_of_hex(&held)
}

/// Checks the recorded checkpoint of a region.
pub(crate) fn check_checkpoints(suffix: &str, region: &crate::Region) {
    let mut region = region.clone();
    accept(&mut region, &Command::Finalize { format: crate::format::Format(3) });
    let bytes = recorded(&format!("checkpoint-11{suffix}"), &region.encode_checkpoint());
    assert!(crate::Region::decode_checkpoint(bytes).unwrap() == region);
}

fn lines_of_hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(32) {
        line.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
        text.push('\n');
    }
    text
}

pub(crate) fn bytes_of_hex(text: &str) -> Bytes {
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

/// Returns an event with every optional part, and events without any.
fn requests() -> [Request; 2] {
    let full = Event {
        id: Some(EventId([9; 16])),
        metadata: [("trace", "t-1"), ("unit", "m²")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        ..event("cart-1", "{\"sku\":\"A-1\"}")
    };
    [
        Request { producer: Some(tag(2, 300)), events: vec![full, event("cart-2", "")] },
        Request { producer: None, events: vec![event("cart-1", "two")] },
    ]
}

fn bundle() -> Bundle {
    Author::new(origin("eu")).write(at(7), cut(&[("us", 4)]), &requests())
}

fn commands() -> [(&'static str, Command); 6] {
    let theirs = Author::new(origin("us")).one(at(3));
    let digests = vec![digest("us", at(5), &[("us", 1), ("asia", 2)])];
    let genesis_of = |shards| match genesis("eu") {
        Command::Genesis { origin, members, .. } => {
            Command::Genesis { origin, members, shards, secret: None }
        }
        _ => unreachable!("it is a genesis"),
    };
    [
        ("command-genesis", genesis("eu")),
        ("command-genesis-of-shards", genesis_of(3)),
        ("command-local", local(5, bundle(), &[0, 0, 1])),
        ("command-import", import(8, vec![(theirs, &[2])], digests)),
        ("command-close", Command::Close { stamp: at(9) }),
        ("command-renew", Command::Renew { incarnation: crate::Incarnation::of_guest(7) }),
    ]
}

#[test]
fn commands_and_bundles_keep_their_bytes() {
    let bytes = recorded("bundle", bundle().encoded());
    assert_eq!(Bundle::decode(bytes).unwrap(), bundle());
    for (name, command) in commands() {
        assert_eq!(Command::decode(recorded(name, &command.encode())).unwrap(), command);
    }
}

#[test]
fn secrets_and_signatures_keep_their_bytes() {
    let secret = Secret([5; 32]);
    let theirs = signer("us").bundle(Author::new(origin("us")).one(at(3)));
    let digests = vec![
        signer("us").digest(digest("us", at(5), &[("us", 1)]), theirs.chain()),
        digest("asia", at(4), &[]),
    ];
    let import = import(0, vec![(theirs, &[0])], digests);
    let genesis = Command::Genesis {
        origin: origin("eu"),
        members: vec![origin("eu").region],
        shards: 1,
        secret: Some(secret.clone()),
    };
    for (name, command) in [
        ("command-genesis-with-secret", &genesis),
        ("command-finalize", &Command::Finalize { format: crate::Format(3) }),
        ("command-sign", &Command::Sign { secret }),
        ("command-import-signed", &import),
    ] {
        assert_eq!(Command::decode(recorded(name, &command.encode())).as_ref(), Ok(command));
    }
    let mut region = signing("eu");
    accept(&mut region, &import);
    accept(&mut region, &Command::Renew { incarnation: crate::Incarnation::of_guest(7) });
    check_checkpoints("-signatures", &region);
}

/// Events keep their payload as it was written, so votes of every version must stay readable.
#[test]
fn votes_keep_their_bytes() {
    let ballot = Ballot { round: 2, region: origin("eu").region };
    let after = cut(&[("us", 7)]);
    let what = Change::Admit { life: origin("us"), at: Some(at(5)), after };
    let votes = [
        ("vote-called", Vote::Called { change: 3, ballot: ballot.clone(), wish: None }),
        ("vote-promised", Vote::Promised { change: 3, ballot: ballot.clone() }),
        ("vote-proposed", Vote::Proposed { change: 3, ballot: ballot.clone(), what }),
        ("vote-agreed", Vote::Agreed { change: 3, ballot }),
    ];
    for (name, vote) in votes {
        let event = vote.event();
        assert_eq!(Vote::read(&event.kind, &recorded(name, &event.payload), at(9)), Ok(vote));
    }
}

#[test]
fn cursors_and_session_tokens_keep_their_bytes() {
    let context = cut(&[("eu", 12), ("us", 4)]);
    for (name, order) in
        [("cursor-regional", ReadOrder::Regional), ("cursor-global", ReadOrder::Global)]
    {
        let cursor = Cursor { order, context: context.clone() };
        assert_eq!(Cursor::decode(recorded(name, &cursor.encode())), Ok(cursor));
    }
    let token = SessionToken { context };
    assert_eq!(SessionToken::decode(recorded("session-token", &token.encode())), Ok(token));
}

/// A node that cannot read its checkpoint applies its log from the beginning.
#[test]
fn checkpoints_keep_their_bytes() {
    let mut region = born("eu");
    let mut author = Author::new(origin("eu"));
    let ours = author.write(at(7), cut(&[]), &requests());
    accept(&mut region, &local(0, ours, &[0, 0, 1]));
    let theirs = Author::new(origin("us")).one(at(8));
    let digests = vec![digest("us", at(9), &[("us", 1)])];
    accept(&mut region, &import(3, vec![(theirs, &[0])], digests));
    let vote = region
        .membership()
        .call(&origin("eu").region, Some(Change::Park { life: origin("us"), why: String::new() }));
    let vote = Request { producer: None, events: vec![vote.unwrap().event()] };
    accept(&mut region, &local(4, author.write(at(10), cut(&[("us", 1)]), &[vote]), &[0]));
    accept(&mut region, &Command::Renew { incarnation: crate::Incarnation::of_guest(7) });
    check_checkpoints("", &region);
    for older in
        [include_str!("../recorded/checkpoint-8.hex"), include_str!("../recorded/checkpoint-9.hex")]
    {
        assert!(
            crate::Region::decode_checkpoint(bytes_of_hex(older)).is_err(),
            "refused, not misread"
        );
    }
}

#[test]
fn a_checkpoint_keeps_the_number_of_shards() {
    let members = vec![origin("eu").region];
    for shards in [1, 3] {
        let mut region = crate::Region::new();
        accept(
            &mut region,
            &Command::Genesis {
                origin: origin("eu"),
                members: members.clone(),
                shards,
                secret: None,
            },
        );
        let read = crate::Region::decode_checkpoint(region.encode_checkpoint()).unwrap();
        assert_eq!(read.shards(), Some(shards));
    }
}

#[test]
fn every_kind_of_change_keeps_its_bytes() {
    let region = || origin("eu").region;
    let ballot = Ballot { round: 1, region: origin("us").region };
    for (name, what) in [
        ("change-invite", Change::Invite { region: region(), gossip: vec!["eu-1:7103".into()] }),
        (
            "change-seal",
            Change::Seal { region: region(), heir: origin("us").region, why: String::new() },
        ),
        ("change-invite-again", Change::Invite { region: region(), gossip: Vec::new() }),
        ("change-with-reason", Change::Park { life: origin("eu"), why: "no power".into() }),
        ("change-standby", Change::StandBy { region: region() }),
        (
            "change-restore",
            Change::Restore {
                life: crate::sample::life("eu", crate::Incarnation::of_restorer(7).0),
            },
        ),
        ("change-leave", Change::Leave { region: region() }),
        ("change-promote", Change::Promote { region: region() }),
    ] {
        let vote =
            Vote::Alone { change: 1, ballot: ballot.clone(), what, why: "Ann: a fire".into() };
        let bytes = recorded(name, &vote.event().payload);
        assert_eq!(Vote::read("DecidedAlone", &bytes, at(1)), Ok(vote));
    }
}
