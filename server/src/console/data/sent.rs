//! Bodies of the requests that change something.

use anabranch_proto::v1::{Dot, Origin};
use bytes::Bytes;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};

use super::Failure;
use crate::hex::from_hex;

pub(super) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body)
        .map_err(|error| Failure::bad(format!("the request cannot be read: {error}")))
}

pub(super) fn hex<'de, D: Deserializer<'de>>(field: D) -> Result<Bytes, D::Error> {
    from_hex(&String::deserialize(field)?).ok_or_else(|| Error::custom("expected hexadecimal text"))
}

/// Dot in the form that the pages were given.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SentDot {
    region: String,
    #[serde(deserialize_with = "hex")]
    incarnation: Bytes,
    shard: u32,
    seq: u64,
}

impl From<SentDot> for Dot {
    fn from(SentDot { region, incarnation, shard, seq }: SentDot) -> Self {
        Self { origin: Some(Origin { region, incarnation, shard }), seq }
    }
}
