//! Definitions of aggregates: declaring them, and reading their progress.

use anabranch_core::Dot;
use anabranch_proto::v1;
use bytes::Bytes;
use serde_json::Value as Json;

use super::{json, service};
use crate::client::Client;
use crate::error::{Malformed, ReadError};
use crate::setting::Changed;

/// Result of declaring a definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Defined {
    /// Category whose aggregates it defines.
    pub category: String,
    /// Version of the definition.
    pub version: u32,
    /// True if the same definition was declared before, so nothing was written.
    pub repeated: bool,
    /// Event that declares the definition, if it was written now.
    pub dot: Option<Dot>,
}

/// Reason why a declaration was not confirmed.
#[derive(Debug, thiserror::Error)]
pub enum DefineError {
    /// Nothing was declared.
    #[error(transparent)]
    Refused(ReadError),
    /// The definition may have been declared: an attempt was not answered. It is safe to declare the same
    /// definition again.
    #[error("no acknowledgement: {0}")]
    Unknown(#[source] ReadError),
}

impl Changed for v1::DefineResponse {
    type Error = DefineError;
    const REFUSED: fn(ReadError) -> DefineError = DefineError::Refused;
    const UNKNOWN: fn(ReadError) -> DefineError = DefineError::Unknown;

    fn session_token(&self) -> &Bytes {
        &self.session_token
    }
}

/// Definition that a node knows, with the progress of its aggregates.
#[derive(Debug, Clone, PartialEq)]
pub struct DefinitionStatus {
    /// Category whose aggregates it defines.
    pub category: String,
    /// Version of the definition.
    pub version: u32,
    /// The definition, as JSON.
    pub definition: Json,
    /// True if readers see these aggregates. False while the node is still computing them.
    pub serving: bool,
    /// Number of events in the log that the node has processed.
    pub position: u64,
    /// Number of events in the log when the node answered.
    pub of: u64,
    /// Number of processed events that belong to the category.
    pub events: u64,
    /// Number of these events that are bad.
    pub bad_events: u64,
    /// Last bad event, with the reason.
    pub last_bad_event: Option<String>,
    /// Progress of the ordered fields, if the definition has any.
    pub settled: Option<Settled>,
}

/// Status of a definition, with further counts.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct DefinitionReport {
    /// Definition and its progress.
    pub status: DefinitionStatus,
    /// Number of operations that were skipped, because this version lacks their fields.
    pub skipped_operations: u64,
    /// Statements that one region has declared, and that the merge with a concurrent declaration has left out.
    pub dropped_statements: Vec<String>,
}

/// Progress of ordered fields on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settled {
    /// Number of events in the global order that the node has processed.
    pub position: u64,
    /// Number of processed events that belong to the category.
    pub events: u64,
    /// Number of these events that are bad.
    pub bad_events: u64,
    /// Last bad event, with the reason.
    pub last_bad_event: Option<String>,
}

impl Client {
    /// Declares a definition, or a newer version of one, for all regions. The JSON has this form:
    /// `{"category": …, "version": …, "fields": {name: type}, "on": {event type: [statement]}}`.
    ///
    /// The nodes compute the new aggregates in the background, and serve those of the previous version
    /// until they are ready. The call retries until it has an answer or reaches its deadline. Repeating
    /// it is safe, also after a later version was declared. The answer then names that version.
    ///
    /// # Errors
    /// [`DefineError::Refused`] with [`ReadError::Invalid`] if the definition has a mistake, if there
    /// is a different definition with this version or a higher one, or if stored operations or events
    /// would stop counting.
    pub async fn define(&self, definition: impl Into<String>) -> Result<Defined, DefineError> {
        self.declare_definition(self.define_request(definition.into())).await
    }
    /// Does the same as [`define`](Self::define), even if stored operations or events stop counting.
    ///
    /// # Errors
    /// As [`define`](Self::define), for its other reasons.
    pub async fn define_forced(
        &self,
        definition: impl Into<String>,
    ) -> Result<Defined, DefineError> {
        let request = self.define_request(definition.into());
        self.declare_definition(v1::DefineRequest { force: true, ..request }).await
    }

    fn define_request(&self, definition: String) -> v1::DefineRequest {
        v1::DefineRequest {
            definition: definition.into(),
            session_token: self.session().to_send(),
            deadline_ms: self.session_wait_ms(),
            force: false,
        }
    }

    async fn declare_definition(&self, request: v1::DefineRequest) -> Result<Defined, DefineError> {
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).define(request).await }
        };
        let wire = self.change_setting(ask).await?;
        let dot = wire.dot.map(Dot::try_from).transpose();
        let dot = dot.map_err(|error| DefineError::Unknown(error.into()))?;
        let v1::DefineResponse { category, version, repeated, .. } = wire;
        Ok(Defined { category, version, repeated, dot })
    }

    /// Returns the definitions of `category` that a node of the own region knows, with their progress. An
    /// empty `category` means all categories.
    ///
    /// The definitions are sorted by category. If two versions of a category exist, the one that is being
    /// served comes first.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn definitions(
        &self,
        category: impl Into<String>,
    ) -> Result<Vec<DefinitionStatus>, ReadError> {
        let reports = self.definition_reports(category).await?;
        Ok(reports.into_iter().map(|report| report.status).collect())
    }
    /// Does the same as [`definitions`](Self::definitions), and also counts the skipped operations.
    ///
    /// # Errors
    /// As [`definitions`](Self::definitions).
    pub async fn definition_reports(
        &self,
        category: impl Into<String>,
    ) -> Result<Vec<DefinitionReport>, ReadError> {
        let request = v1::DefinitionsRequest { category: category.into() };
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).definitions(request).await }
        };
        let wire = self.ask(self.asking(false), ask).await?;
        let report = |status: v1::DefinitionStatus| {
            let skipped_operations = status.skipped_operations;
            let dropped_statements = status.dropped_statements.clone();
            let status = DefinitionStatus::from_wire(status, wire.position)?;
            Ok(DefinitionReport { status, skipped_operations, dropped_statements })
        };
        wire.definitions.into_iter().map(report).collect()
    }
}

impl DefinitionStatus {
    fn from_wire(wire: v1::DefinitionStatus, of: u64) -> Result<Self, ReadError> {
        let definition: Json = read(&wire.definition)?;
        let lacks = |name: &str| ReadError::Malformed {
            problem: Malformed::Json { field: "definition", problem: format!("lacks {name}") },
        };
        let category = definition["category"].as_str().ok_or_else(|| lacks("category"))?.to_owned();
        let version = definition["version"].as_u64().and_then(|version| version.try_into().ok());
        Ok(Self {
            category,
            version: version.ok_or_else(|| lacks("version"))?,
            definition,
            serving: wire.serving,
            position: wire.position,
            of,
            events: wire.events,
            bad_events: wire.bad_events,
            last_bad_event: said(wire.last_bad_event),
            settled: wire.settled.map(|settled| Settled {
                position: settled.position,
                events: settled.events,
                bad_events: settled.bad_events,
                last_bad_event: said(settled.last_bad_event),
            }),
        })
    }
}

fn said(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn read(bytes: &Bytes) -> Result<Json, ReadError> {
    serde_json::from_slice(bytes).map_err(|error| json("definition", &error))
}
