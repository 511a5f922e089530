//! The keys of the configuration file and their defaults, from the types that read the file.

use std::fmt::Display;

use anabranch_server::config::{self, Config};
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, Visitor, value};

use super::Row;

/// Returns the defaults that are plain values. The others depend on the node, and are described in words.
pub(super) fn defaults() -> Vec<Row> {
    let file: Config = toml::from_str("archive.to = '/a'\nbackup.to = '/b'").unwrap();
    let (archive, backup) = (file.archive.unwrap(), file.backup.unwrap());
    let defaults: &[(&str, &dyn Display)] = &[
        ("data-dir", &file.data_dir.display()),
        ("shards", &file.shards),
        ("join", &file.join),
        ("membership-on-api", &file.membership_on_api),
        ("raft.heartbeat", &file.raft.heartbeat),
        ("raft.election-min", &file.raft.election_min),
        ("raft.election-max", &file.raft.election_max),
        ("learner", &file.guest),
        ("clock.max-drift", &file.clock.max_drift),
        ("console-appends", &file.console_appends),
        ("kurrentdb-short-positions", &file.kurrentdb_short_positions),
        ("tls.api", &file.tls.api),
        ("tls.client-certificates", &file.tls.client_certificates),
        ("access.enabled", &file.access.enabled),
        ("access.cut-off-limit", &file.access.cut_off_limit),
        ("log.segment-size", &file.log.segment_size),
        ("log.reserve-size", &file.log.reserve_size),
        ("log.compress", &file.log.compress),
        ("log.compact-every", &file.log.compact_every),
        ("log.purge", &file.log.purge),
        ("log.purge-after", &file.log.purge_after),
        ("log.scrub-every", &file.log.scrub_every),
        ("archive.after", &archive.after),
        ("archive.cache-size", &archive.cache_size),
        ("backup.every", &backup.every),
        ("backup.keep", &backup.keep),
        ("limits.payload-size", &file.limits.payload_size),
        ("limits.name-size", &file.limits.name_size),
        ("limits.metadata-size", &file.limits.metadata_size),
        ("limits.metadata-entries", &file.limits.metadata_entries),
        ("limits.append-events", &file.limits.append_events),
        ("limits.append-size", &file.limits.append_size),
        ("limits.append-streams", &file.limits.append_streams),
        ("log-level", &file.log_level),
        ("log-format", &serde_json::to_string(&file.log_format).unwrap().replace('"', "")),
    ];
    defaults.iter().map(|(key, value)| (format!("`{key}`"), format!("`{value}`"))).collect()
}

/// Returns every key that a node accepts, with its aliases.
pub(super) fn keys() -> Vec<String> {
    let sections = [
        ("", fields::<Config>()),
        ("listen.", fields::<config::Listen>()),
        ("advertise.", fields::<config::Advertise>()),
        ("tls.", fields::<config::Tls>()),
        ("access.", fields::<config::Access>()),
        ("access.issuers.NAME.", fields::<config::Issuer>()),
        ("raft.", fields::<config::Raft>()),
        ("clock.", fields::<config::Clock>()),
        ("log.", fields::<config::Log>()),
        ("archive.", fields::<config::Archive>()),
        ("backup.", fields::<config::Backup>()),
        ("limits.", fields::<config::RequestLimits>()),
        ("admission.", fields::<config::Admission>()),
        ("nodes[].", fields::<config::Member>()),
        ("regions[].", fields::<config::Peer>()),
        ("routes[].", fields::<config::Route>()),
    ];
    let names = sections.map(|(prefix, _)| {
        prefix.trim_end_matches('.').trim_end_matches("[]").trim_end_matches(".NAME")
    });
    let keys = sections
        .iter()
        .flat_map(|(prefix, fields)| fields.iter().map(move |field| format!("{prefix}{field}")));
    keys.filter(|key| !names.contains(&key.as_str())).collect()
}

fn fields<'de, T: Deserialize<'de>>() -> &'static [&'static str] {
    let mut found = None;
    assert!(T::deserialize(Fields(&mut found)).is_err());
    found.unwrap()
}

/// Notes the fields that a struct asks for, and then fails.
struct Fields<'a>(&'a mut Option<&'static [&'static str]>);

impl<'de> Deserializer<'de> for Fields<'_> {
    type Error = value::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = Some(fields);
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(value::Error::custom("there are no values"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
