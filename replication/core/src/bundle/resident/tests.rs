use super::*;
use crate::event::{Event, EventId, SaltSeed};
use crate::recorded::recorded;
use crate::sample::{Author, accept, at, born, cut, event, import, name, origin, signer, tag};
use crate::subject::{ENCRYPTED, SUBJECT};
use crate::{Command, Format};

/// Holders of the events of [`requests`].
const HOLDERS: [&str; 5] = ["ch,eu", "", "eu", "eu", ""];

fn requests(secret: &str) -> [Request; 3] {
    let full = Event {
        id: Some(EventId([9; 16])),
        metadata: [("$tag:a".into(), String::new())].into(),
        ..event("person-1", secret)
    };
    // Its length takes one byte less once it is withheld.
    let long = event("health-1", &"private".repeat(20));
    [
        Request { producer: Some(tag(2, 300)), events: vec![full, event("cart-1", "open")] },
        Request { producer: None, events: vec![long, event("health-2", "")] },
        Request { producer: None, events: vec![event("cart-2", "open")] },
    ]
}

fn labelled(requests: &[Request], holders: &[&str], seed: u8) -> Bundle {
    let plain = Author::new(origin("eu")).write(at(7), cut(&[]), requests);
    let mut labels = Labels::new(SaltSeed([seed; 32]));
    for (seq, holders) in (1..).zip(holders).filter(|(_, holders)| !holders.is_empty()) {
        labels.add(Seq(seq), holders.parse().unwrap());
    }
    Bundle::build_labelled(plain.header, requests, &labels)
}

fn sample() -> Bundle {
    labelled(&requests("secret"), &HOLDERS, 1)
}

fn sent(bundle: &Bundle) -> Bundle {
    let mut bytes = Vec::new();
    bundle.put_signed(&mut bytes);
    Bundle::decode(bytes.into()).unwrap()
}

fn stubbed(bundle: &Bundle, prefix: &str) -> Bundle {
    sent(
        &bundle
            .with_rests(|event| {
                event.stream.starts_with(prefix).then_some(crate::event::Rest::Stub)
            })
            .unwrap()
            .0,
    )
}

/// Returns those of the sample's payloads that are in the bytes.
fn found(bundle: &Bundle) -> Vec<&str> {
    let text = String::from_utf8_lossy(bundle.encoded());
    ["open", "secret", "private"].into_iter().filter(|word| text.contains(word)).collect()
}

/// Returns the checkpoint of a region that has imported the bundle. Each event has a stream of its own.
fn state_after(bundle: &Bundle) -> Bytes {
    let mut region = born("us");
    accept(&mut region, &Command::Finalize { format: Format::NEWEST });
    let revisions = vec![0; bundle.header.events as usize];
    accept(&mut region, &import(0, vec![(sent(bundle), &revisions)], Vec::new()));
    region.encode_checkpoint()
}

#[test]
fn each_region_gets_only_its_payloads_under_the_same_signature() {
    let whole = signer("eu").bundle(sample());
    for (region, kept) in [("eu", 3), ("ch", 2), ("us", 1), ("e", 1)] {
        let theirs = sent(&whole.withheld_for(&name(region)));
        assert_eq!(found(&theirs), ["open", "secret", "private"][..kept]);
        assert!(theirs.is_as_signed() && !theirs.is_compacted());
        assert_eq!(theirs.missing(&name(region)), []);
        assert_eq!(theirs.withheld(), whole.withheld());
        assert_eq!(theirs.filled_from(&whole), whole);
        assert_eq!(state_after(&theirs), state_after(&whole));
    }
    assert_eq!(whole.withheld().missing(&name("ch")), [(Seq(1), "ch,eu".parse().unwrap())]);
    let empty = |bundle: &Bundle| bundle.events().remove(3);
    assert!(!empty(&whole).is_withheld() && empty(&whole.withheld()).is_withheld());
}

#[test]
fn the_applied_state_ignores_every_resident_payload() {
    let home = r#"{"category":"cart","home":"eu","epoch":1}"#;
    let events = vec![
        Event::bare("$class-cart".into(), "HomeDeclared", home.into()),
        Event {
            metadata: [(SUBJECT.into(), "ada".into())].into(),
            ..Event::bare("person-1".into(), "Named", ENCRYPTED.into())
        },
    ];
    let whole = labelled(&[Request { producer: Some(tag(1, 1)), events }], &["eu"; 2], 1);
    assert_eq!(state_after(&whole), state_after(&whole.withheld()));
}

#[test]
fn the_withheld_form_tells_nothing_of_a_payload() {
    let guess = labelled(&requests("secret"), &HOLDERS, 2);
    assert_ne!(guess.events()[0].withheld_form(), sample().events()[0].withheld_form());
    let twice = Request { producer: None, events: vec![event("a-1", "same"); 2] };
    let twice = labelled(&[twice], &["eu"; 2], 1).withheld().events();
    assert_ne!(twice[0].encoded, twice[1].encoded);

    let longer = labelled(&requests(&"x".repeat(500)), &HOLDERS, 1);
    assert_eq!(longer.withheld().encoded().len(), sample().withheld().encoded().len());
    let [mixed, resident, open] = requests("secret");
    let hashes = Vec::from_iter(longer.look().iter().map(RequestRef::content_hash));
    assert_eq!(hashes, [mixed.blind_hash(), resident.blind_hash(), open.content_hash()]);
}

#[test]
fn an_altered_bundle_is_refused_and_fills_in_nothing_wrong() {
    let whole = sample();
    let bare = whole.withheld();
    for bit in 0..whole.encoded().len() * 8 {
        let mut bad = whole.encoded().to_vec();
        assert!(Bundle::decode(whole.encoded().slice(..bit / 8)).is_err());
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(Bundle::decode(bad.clone().into()).is_err(), "bit {bit}");
        if let Ok(bad) = Bundle::decode_trusted(bad.into()) {
            assert_eq!(bare.filled_from(&bad).filled_from(&whole), whole, "bit {bit}");
        }
    }
    assert_eq!(bare.filled_from(&labelled(&requests("forged"), &HOLDERS, 2)), bare);
}

#[test]
fn the_version_must_tell_of_resident_events() {
    for bundle in [sample(), labelled(&requests("secret"), &[], 1)] {
        let mut bytes = bundle.encoded()[..bundle.body_range().end].to_vec();
        bytes[0] ^= RESIDENT;
        bytes.extend(Chain::of(&bytes).0);
        let refused = Bundle::decode(bytes.into());
        assert!(matches!(refused, Err(DecodeError::Invalid { what: "bundle version", .. })));
    }
}

#[test]
fn all_regions_compact_and_purge_alike() {
    let whole = sample();
    let bare = whole.withheld();
    let compacted = stubbed(&whole, "person");
    assert_eq!(compacted.withheld(), stubbed(&bare, "person"));
    assert_eq!(state_after(&compacted), state_after(&bare));
    assert_eq!(found(&sent(&bare.filled_from(&compacted))), ["open", "private"]);
    assert_eq!(compacted.withheld().filled_from(&whole), compacted, "a stub stays one");
    assert!(!stubbed(&compacted, "health").has_resident());

    let piece = |of: &Bundle, first| {
        let header = BundleHeader { first: Seq(first), events: 1, ..of.header.clone() };
        Bundle::piece(&header, of.look())
    };
    assert!(piece(&whole, 3).is_piece() && !piece(&whole, 2).has_resident());
    assert_eq!(piece(&whole, 2), piece(&bare, 2));
    assert_eq!(piece(&whole, 3).withheld(), piece(&bare, 3));
    assert_eq!(found(&bare.filled_from(&piece(&whole, 3))), ["open", "private"]);
}

#[test]
fn an_emptied_event_is_the_same_everywhere() {
    let empty = labelled(&requests(""), &[], 1).events().remove(0);
    for bundle in [sample(), sample().withheld()] {
        assert_eq!(bundle.events()[0].without_payload(), empty);
    }
}

#[test]
fn a_bundle_keeps_its_recorded_bytes() {
    let bundle = sample().withheld_for(&name("ch"));
    assert_eq!(Bundle::decode(recorded("resident-bundle", bundle.encoded())), Ok(bundle));
}

#[test]
fn a_compacted_bundle_keeps_its_recorded_bytes() {
    let bundle = stubbed(&sample().withheld_for(&name("ch")), "health-2");
    assert_eq!(Bundle::decode(recorded("resident-compacted", bundle.encoded())), Ok(bundle));
}
