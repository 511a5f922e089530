//! Decoders that need no state. Each input goes to all decoders of its family.

use anabranch_core::aggregate::{Definition, Operations};
use anabranch_core::conflict::{Declaration, Resolution};
use anabranch_core::groups::Receipt;
use anabranch_core::query::StoredCondition;
use anabranch_core::{Command, Cursor, Region, SessionToken};
use anabranch_gossip::block::Block;
use anabranch_gossip::frame::{Beside, FrameBuffer};
use anabranch_gossip::question::{Head, Reply};
use anabranch_login::{Issuer, KeySource, Tokens};
use anabranch_proto::carried::{self, Carried};
use anabranch_proto::lane::{self, Call, Wire};
use anabranch_proto::v1::FetchRequest;
use anabranch_schema::Schema;
use anabranch_server::config::Config;
use anabranch_server::keys::Name;
use anabranch_server::traces::TraceParent;
use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::FutureExt;
use rand::rngs::SmallRng;
use serde_json::Value;
use tokio::io::{join, sink};

use crate::{Target, contents, in_repository};

/// Everything that another region sends.
pub fn gossip(_: &mut SmallRng) -> Result<Target> {
    let mut seeds = contents("replication/gossip/recorded/")?;
    seeds.push(carried::ask_keys(Bytes::from_static(&[1; 40])));
    Target::new(seeds, |input| {
        let mut frames = FrameBuffer::default();
        frames.push(&input);
        let names = |carried| {
            if let Carried::Keys(names) = carried {
                Name::decode_all(&names, 100).is_ok()
            } else {
                true
            }
        };
        frames.next_frame().is_ok_and(|frame| frame.is_some())
            | Block::decode(input.clone()).is_ok()
            | Beside::decode(input.clone()).is_ok()
            | Reply::decode(input.clone()).is_ok()
            | input.first_chunk().is_some_and(|head| Head::decode(*head).is_ok())
            | Carried::decode(input).is_ok_and(names)
    })
}

/// Messages between the nodes of a region.
pub fn raft(_: &mut SmallRng) -> Result<Target> {
    Target::new(contents("server/recorded/raft-")?, |input| {
        anabranch_server::raft::is_message(&input)
    })
}

/// Everything that a client sends on a lane.
pub fn lanes(_: &mut SmallRng) -> Result<Target> {
    let fetch = FetchRequest { group: "billing".to_owned(), ..FetchRequest::default() };
    let frame = |kind| lane::Head::new(kind, 1).frame(&fetch);
    let frames = [frame(0), frame(FetchRequest::KIND), frame(lane::CANCEL)].concat();
    Target::new(vec![[&lane::GREETING[..], &frames].concat().into()], |input| {
        let read_all = async {
            let (mut wire, _) = Wire::accept(join(&input[..], sink())).await.ok()?;
            let mut bytes = 0;
            while let Ok(Some((_, message))) = wire.next(true).await {
                bytes += message.len();
            }
            Some(bytes)
        };
        let read = read_all.now_or_never().expect("a lane ends with its bytes");
        read.inspect(|bytes| assert!(*bytes < input.len())).is_some()
    })
}

/// Commands, checkpoints, and the opaque bytes that clients hand back.
pub fn records(_: &mut SmallRng) -> Result<Target> {
    let names = ["command-", "checkpoint-9", "cursor-", "session-", "group-receipt"];
    let seeds: Result<Vec<_>> =
        names.iter().map(|name| contents(&format!("replication/core/recorded/{name}"))).collect();
    Target::new(seeds?.concat(), |input| {
        let command = Command::decode(input.clone()).inspect(|command| {
            assert_eq!(Command::decode(command.encode()).as_ref(), Ok(command));
            command.bundles().iter().for_each(|placed| drop(placed.bundle.try_look()));
        });
        command.is_ok()
            | Region::decode_checkpoint(input.clone()).is_ok()
            | Cursor::decode(input.clone()).is_ok()
            | SessionToken::decode(input.clone()).is_ok()
            | Receipt::decode(input).is_ok()
    })
}

/// Returns the definitions of the examples, as JSON.
pub fn definitions() -> Result<Vec<String>> {
    let as_json = |text: &Bytes| Ok(toml::from_slice::<Value>(text)?.to_string());
    contents("examples/definitions/")?.iter().map(as_json).collect()
}

/// Texts that people write.
pub fn declarations(_: &mut SmallRng) -> Result<Target> {
    let mut seeds = [contents("examples/schemas/")?, contents("deploy/regions/eu")?].concat();
    seeds.extend(definitions()?.into_iter().map(Bytes::from));
    seeds.push("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".into());
    seeds.push(r#"{"query":[{"types":["A"],"tags":["b"]}],"within":{"stream":"c-1"}}"#.into());
    Target::new(seeds, |input| {
        let json: Value = serde_json::from_slice(&input).unwrap_or_default();
        let text = String::from_utf8_lossy(&input);
        let schema = Schema::parse(&input).inspect(|schema| {
            let payload = br#"{"euros":5,"amount":-1,"currency":"EUR"}"#;
            drop((
                schema.check("ReceivedV2", payload),
                schema.upcast("Received", payload),
                schema.follows(schema),
            ));
        });
        schema.is_ok()
            | Definition::from_json(&json).is_ok()
            | Declaration::from_json(&json).is_ok()
            | Operations::from_json(&input).is_ok()
            | Resolution::from_json(&input).is_ok()
            | StoredCondition::from_text(&text).is_some()
            | TraceParent::parse(&text).is_some()
            | Config::parse("node.toml".as_ref(), &text)
                .is_ok_and(|config| Config { node: 1, ..config }.validate().is_ok())
    })
}

/// Bearer tokens. An input has header, claims and signature on three lines, before base64. No altered token may be valid.
pub fn tokens(_: &mut SmallRng) -> Result<Target> {
    let signed: Value =
        serde_json::from_slice(&contents("server/login/testdata/tokens")?.concat())?;
    let signed: Vec<String> = signed
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(_, token)| Some(token.as_str()?.to_owned()))
        .collect();
    let lines = |token: &String| {
        token
            .split('.')
            .flat_map(|part| URL_SAFE_NO_PAD.decode(part))
            .collect::<Vec<_>>()
            .join(&b'\n')
            .into()
    };
    let tokens = Tokens::new(vec![Issuer {
        issuer: "https://login.example".into(),
        audience: "anabranch".into(),
        keys: KeySource::File(in_repository("server/login/testdata/jwks.json")),
        user_claim: "sub".into(),
        roles_claim: Some("roles".into()),
        ..Issuer::default()
    }])?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Target::new(signed.iter().map(lines).collect(), move |input| {
        let token = input
            .splitn(3, |byte| *byte == b'\n')
            .map(|part| URL_SAFE_NO_PAD.encode(part))
            .collect::<Vec<_>>()
            .join(".");
        let is_valid = runtime.block_on(tokens.verify(&token, 1_800_000_000)).is_ok();
        assert!(!is_valid || signed.contains(&token), "an altered token is valid");
        is_valid
    })
}
