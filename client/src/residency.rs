//! Payloads that stay in some regions: docs/manage-data/data-residency.md.

use std::future::IntoFuture;

use anabranch_core::refusal::Withheld;
use anabranch_core::residency::WITHHELD;
use anabranch_proto::v1;
use anabranch_proto::v1::residency_client::ResidencyClient;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::{AppendError, ReadError};
use crate::event::Event;
use crate::setting::Changed;

/// Rule that keeps the payloads of a category in some regions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResidencyRule {
    /// Category, or a pattern that ends in `*`.
    pub category: String,
    /// The holders, sorted.
    pub regions: Vec<String>,
    /// Regions and shards that may still append without the rule.
    pub waits_for: Vec<String>,
}

impl ResidencyRule {
    /// Returns true if all regions follow the rule.
    pub fn is_confirmed(&self) -> bool {
        self.waits_for.is_empty()
    }
}

/// Facts about an event whose payload the region that was read does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placeholder {
    /// Original type of the event.
    pub kind: String,
    /// The holders of the payload, sorted.
    pub regions: Vec<String>,
}

/// Reasons why a change of residency was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum ResidencyError {
    /// Nothing was written, unless the error says that the rule is set and has come too late for a payload.
    #[error(transparent)]
    Refused(ReadError),
    /// The change may have been made, or is not in force yet. It is safe to repeat it.
    #[error("no acknowledgement: {0}")]
    Unknown(#[source] ReadError),
}

impl Changed for v1::ResidencyChanged {
    type Error = ResidencyError;
    const REFUSED: fn(ReadError) -> ResidencyError = ResidencyError::Refused;
    const UNKNOWN: fn(ReadError) -> ResidencyError = ResidencyError::Unknown;

    fn session_token(&self) -> &Bytes {
        &self.session_token
    }
}

/// Rule that is being prepared. `.await` sets it.
#[must_use = "a rule is not set until it is awaited"]
pub struct SetResidency {
    client: Client,
    request: v1::SetResidencyRequest,
}

impl SetResidency {
    /// Accepts that earlier payloads stay in the regions that the rule excludes. Otherwise such a rule is refused.
    pub fn keep_existing(mut self, keep_existing: bool) -> Self {
        self.request.keep_existing = keep_existing;
        self
    }

    async fn send(mut self) -> Result<(), ResidencyError> {
        self.request.session_token = self.client.session().to_send();
        let request = &self.request;
        let ask = |channel| async { ResidencyClient::new(channel).set(request.clone()).await };
        self.client.change_setting(ask).await.map(drop)
    }
}

impl IntoFuture for SetResidency {
    type Output = Result<(), ResidencyError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl Client {
    /// Keeps the payloads of new events of a category in these regions. It succeeds once all regions follow the
    /// rule. Otherwise it ends with [`ReadError::Unconfirmed`] in [`ResidencyError::Unknown`].
    pub fn set_residency<T: Into<String>>(
        &self,
        category: impl Into<String>,
        regions: impl IntoIterator<Item = T>,
    ) -> SetResidency {
        let request = v1::SetResidencyRequest {
            category: category.into(),
            regions: regions.into_iter().map(Into::into).collect(),
            ..Default::default()
        };
        SetResidency { client: self.clone(), request }
    }

    /// Removes the rule of a category. Earlier events keep their holders.
    pub async fn remove_residency(
        &self,
        category: impl Into<String>,
    ) -> Result<(), ResidencyError> {
        let session_token = self.session().to_send();
        let request = &v1::RemoveResidencyRequest { category: category.into(), session_token };
        let ask = |channel| async { ResidencyClient::new(channel).remove(request.clone()).await };
        self.change_setting(ask).await.map(drop)
    }

    /// Lets the client's own region go on without the payloads that only this silent holder can give.
    /// It does not fetch them later.
    pub async fn waive_holder(&self, region: impl Into<String>) -> Result<(), ResidencyError> {
        let session_token = self.session().to_send();
        let request = &v1::WaiveRequest { region: region.into(), session_token };
        let ask = |channel| async { ResidencyClient::new(channel).waive(request.clone()).await };
        self.change_setting(ask).await.map(drop)
    }

    /// Returns the residency rules, sorted by category.
    pub async fn residency(&self) -> Result<Vec<ResidencyRule>, ReadError> {
        let request = &v1::ListResidencyRequest { session_token: self.session().to_send() };
        let ask = |channel| async {
            ResidencyClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .list(request.clone())
                .await
        };
        let convert = |wire: v1::ResidencyRule| ResidencyRule {
            category: wire.category,
            regions: wire.regions,
            waits_for: wire.waits_for,
        };
        Ok(self.ask(self.asking(true), ask).await?.rules.into_iter().map(convert).collect())
    }
}

impl Event {
    /// Returns true if the event is a placeholder: the region that was read does not hold its payload.
    pub fn is_withheld(&self) -> bool {
        self.kind == WITHHELD && self.metadata.contains_key(WITHHELD)
    }

    /// Returns the original type and the holders, if the event is a placeholder.
    pub fn withheld(&self) -> Option<Placeholder> {
        if !self.is_withheld() {
            return None;
        }
        let facts: serde_json::Value = serde_json::from_slice(&self.payload).unwrap_or_default();
        Some(Placeholder {
            kind: facts["type"].as_str().unwrap_or_default().to_owned(),
            regions: self.metadata[WITHHELD].split(',').map(str::to_owned).collect(),
        })
    }
}

impl ReadError {
    /// Returns the holders, if the call needs a payload that the region does not hold.
    pub fn withheld(&self) -> Option<Vec<String>> {
        let Self::Withheld(withheld) = self else { return None };
        Some(holders(withheld))
    }
}

impl AppendError {
    /// Returns the holders, if the append was refused because the region may not hold its payloads.
    pub fn withheld(&self) -> Option<Vec<String>> {
        self.refusal()?.withheld().as_ref().map(holders)
    }
}

fn holders(withheld: &Withheld) -> Vec<String> {
    withheld.holders.names().map(str::to_owned).collect()
}
