//! A hostile region. It alters its bundles, and gives them the right hashes.

use std::time::Duration;

use anabranch_core::bundle::BundleHeader;
use anabranch_core::event::Labels;
use anabranch_core::import::Importer;
use anabranch_core::region::Outcome;
use anabranch_core::sequencer::Sequencer;
use anabranch_core::stamp::EPOCH_UNIX_MS;
use anabranch_core::{
    Bundle, Chain, Command, Context, Event, Format, Incarnation, Origin, Region, RegionName,
    Request, Seq, ShardId, Stamp,
};
use anyhow::Result;
use bytes::Bytes;
use rand::rngs::SmallRng;

use crate::{Target, contents};

const NOW_MS: u64 = EPOCH_UNIX_MS + 2_000_000;
const DRIFT_MAX: Duration = Duration::from_millis(500);
/// Byte between two events of an input. An event is its stream, its type and its payload, with spaces between them.
const BETWEEN: u8 = 0x1e;

/// Events of the store in JSON.
const TEXTS: [&str; 11] = [
    r#"$class-cart HomeDeclared {"category":"cart","home":"us","epoch":2}"#,
    r#"$class-cart HomeReleased {"category":"cart","stream":"cart-1","from":"us","to":"eu","epoch":3}"#,
    r#"$class-cart HomeReleased {"category":"cart","to":"eu","epoch":3}"#,
    r#"$class-cart HomeEnded {"category":"cart","epoch":4}"#,
    r#"$retention-cart RetentionSet {"max_events":1,"max_age_ms":5,"stream":"cart-1"}"#,
    r#"$access AccessChanged {"holder":{"role":"a"},"setting":{"rule":{"verb":"read","streams":{"prefix":"c"}}},"removed":false}"#,
    r#"$access AccessChanged {"holder":{"user":"a"},"setting":{"quota":["streams",5]},"removed":false}"#,
    r#"$definition-cart DefinitionDeclared {"category":"cart","version":1,"fields":{"n":"bounded-counter"}}"#,
    "cart-1 Added {}",
    "cart-1 $stream-deleted ",
    "cart-2 $stream-tombstoned ",
];
/// Events of the store whose payloads are recorded.
const RECORDED: [(&str, &str); 12] = [
    ("$regions VoteCalled ", "vote-called"),
    ("$regions VoteCalled ", "change-"),
    ("$regions VotePromised ", "vote-promised"),
    ("$regions VoteProposed ", "change-"),
    ("$regions VoteAgreed ", "vote-agreed"),
    ("$regions DecidedAlone ", "change-"),
    ("$group-a GroupStarted ", "group-started"),
    ("$group-a/us GroupSettled ", "group-settled"),
    ("$group-a GroupHandedOver ", "group-handed-over"),
    ("$group-a GroupReplayed ", "group-replayed"),
    ("$group-a GroupDropped ", "group-dropped"),
    ("$group-a GroupDeleted ", "group-deleted"),
];

fn origin(region: &str) -> Origin {
    Origin {
        region: RegionName::new(region).expect("it is a name"),
        incarnation: Incarnation(1),
        shard: ShardId(0),
    }
}

fn samples() -> Result<Vec<Vec<u8>>> {
    let mut all = Vec::from(TEXTS.map(Vec::from));
    for (head, name) in RECORDED {
        let payloads = contents(&format!("replication/core/recorded/{name}"))?;
        all.extend(payloads.iter().map(|payload| [head.as_bytes(), payload].concat()));
    }
    Ok(all)
}

/// Returns the first bundle of us, with the events of an input. With a `holder`, they are resident.
fn bundle_of(input: &[u8], holder: Option<&str>) -> Bundle {
    let event = |text: &[u8]| {
        let mut parts = text.splitn(3, |byte| *byte == b' ');
        let [stream, kind] = [(); 2]
            .map(|()| String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned());
        Event {
            stream,
            kind,
            id: None,
            metadata: Default::default(),
            payload: parts.next().unwrap_or_default().to_vec().into(),
        }
    };
    let events: Vec<_> = input.split(|byte| *byte == BETWEEN).map(event).collect();
    let header = BundleHeader {
        origin: origin("us"),
        first: Seq(1),
        events: events.len() as u32,
        stamp: Stamp::from_unix_ms(NOW_MS),
        context: Context::new(),
        prev: Chain::START,
    };
    let mut labels = Labels::default();
    if let Some(holder) = holder {
        (1..=events.len() as u64)
            .for_each(|seq| labels.add(Seq(seq), origin(holder).region.into()));
    }
    Bundle::build_labelled(header, &[Request { producer: None, events }], &labels)
}

/// Takes a bundle into a new log of eu, as its leader does. Returns the checkpoint if it went in.
fn import(encoded: Bytes) -> Option<Bytes> {
    let bundle = Bundle::decode(encoded).ok()?;
    let mut region = Region::new();
    region.apply(&Command::Genesis {
        origin: origin("eu"),
        members: ["eu", "us"].map(|name| origin(name).region).into(),
        shards: 1,
        secret: None,
    });
    if bundle.has_resident() {
        region.apply(&Command::Finalize { format: Format::NEWEST });
    }
    let mut importer = Importer::new(DRIFT_MAX);
    importer.offer(&region, bundle);
    let batch = importer.take(&region, NOW_MS, region.frontier(), usize::MAX, true);
    if batch.is_empty() {
        return None;
    }
    let mut sequencer = Sequencer::new(&region, DRIFT_MAX).expect("the log is born");
    let command = Command::decode(sequencer.import(&region, batch.bundles, batch.digests).encoded)
        .expect("the leader has written it");
    assert_eq!(region.apply(&command), Outcome::Accepted);
    drop((region.due_vote(), region.known_to_all(), region.awaits_confirmation()));
    let checkpoint = region.encode_checkpoint();
    assert!(
        Region::decode_checkpoint(checkpoint.clone()).is_ok(),
        "the node cannot read its own checkpoint"
    );
    Some(checkpoint)
}

/// Whole bundles, without their hashes.
pub fn bundles(_: &mut SmallRng) -> Result<Target> {
    let built = samples()?.into_iter().map(|sample| bundle_of(&sample, None).encoded().clone());
    let mut encoded: Vec<_> = built.chain(contents("replication/core/recorded/bundle")?).collect();
    encoded.push(bundle_of(b"cart-1 Added {}", Some("us")).withheld().encoded().clone());
    for command in contents("replication/core/recorded/command-compacted")? {
        encoded.extend(
            Command::decode(command)?
                .bundles()
                .iter()
                .map(|placed| placed.bundle.encoded().clone()),
        );
    }
    Target::new(encoded.iter().map(|bytes| bytes.slice(..bytes.len() - 16)).collect(), |input| {
        import([&input, &blake3::hash(&input).as_bytes()[..16]].concat().into()).is_some()
    })
}

/// Runs of the events that change the state of the store.
pub fn events(_: &mut SmallRng) -> Result<Target> {
    Target::new(samples()?.windows(4).map(|run| run.join(&BETWEEN).into()).collect(), |input| {
        if input.len().is_multiple_of(8) {
            let whole = bundle_of(&input, Some("us"));
            let states = [whole.withheld(), whole].map(|one| import(one.encoded().clone()));
            assert!(states[0] == states[1], "the state depends on a resident payload");
        }
        import(bundle_of(&input, None).encoded().clone()).is_some()
    })
}

/// Bundles from which a holder takes the payloads that it lacks.
pub fn resident(_: &mut SmallRng) -> Result<Target> {
    let samples = contents("replication/core/recorded/resident-")?;
    let right = Bundle::decode(samples[0].clone())?;
    let bare = right.withheld();
    Target::new(samples, move |input| {
        drop(Bundle::decode(input.clone()));
        let Ok(offer) = Bundle::decode_trusted(input) else { return false };
        let filled = bare.filled_from(&offer);
        assert!(filled.filled_from(&right) == right, "a wrong payload was filled in");
        filled != bare
    })
}
