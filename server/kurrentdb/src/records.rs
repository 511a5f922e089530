//! The service that appends to several streams at once. Each of its calls is one append of ours.

use anabranch_core::Event;
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_gateway::appends::validate::{at_most, check_name};
use anabranch_gateway::kurrentdb::{Fault, State, Violation, Written};
use anabranch_proto::kurrentdb as wire;
use anabranch_proto::kurrentdb_v2::streams_service_server::StreamsService;
use anabranch_proto::well_known::Value;
use anabranch_proto::well_known::value::Kind;
use serde_json::{Map, Value as Json};
use tonic::{Code, Request, Response, Status, Streaming};

use super::KurrentDb;
use super::error::{missing, number_of, refused, rich};
use super::event::{BINARY, JSON, metadata_of, parse_id};
use super::gathered::Gathered;

/// Names of the formats of a record, by number.
const FORMATS: [&str; 5] = ["Unspecified", "Json", "Protobuf", "Avro", "Bytes"];

#[tonic::async_trait]
impl StreamsService for KurrentDb {
    async fn append_session(
        &self,
        mut request: Request<Streaming<wire::SessionRequest>>,
    ) -> Result<Response<wire::RecordsResponse>, Status> {
        let mut call = self.enter(&mut request).await?;
        let mut messages = request.into_inner();
        let mut gathered = self.gather(&call.pass);
        let mut checks: Vec<Expectation> = Vec::new();
        while let Some(wire::SessionRequest { stream, records, expected }) =
            messages.message().await?
        {
            let check = self.check_of(stream, expected.unwrap_or(-2), checks.len())?;
            if checks.iter().any(|known| known.stream == check.stream) {
                let message = format!("the append names {} twice", check.stream);
                return Err(rich(
                    Code::Aborted,
                    message,
                    "StreamAlreadyInAppendSession",
                    &wire::Text { text: check.stream },
                ));
            }
            records.into_iter().try_for_each(|record| {
                self.add_record(&mut gathered, check.stream.clone(), record)
            })?;
            checks.push(check);
        }
        self.gateway().access().renew(&mut call.pass).map_err(refused)?;
        answer(
            self.streams.append_events(&call, gathered.events, checks).await,
            |wrong| match wrong[0].actual {
                State::Tombstoned(_) => tombstoned(wrong[0].stream.clone()),
                _ => rich(
                    Code::FailedPrecondition,
                    words(&wrong[0]),
                    "StreamRevisionConflict",
                    &wrong_state(&wrong[0]),
                ),
            },
        )
    }

    async fn append_records(
        &self,
        mut request: Request<wire::RecordsRequest>,
    ) -> Result<Response<wire::RecordsResponse>, Status> {
        let call = self.enter(&mut request).await?;
        let wire::RecordsRequest { records, checks: asked } = request.into_inner();
        let mut gathered = self.gather(&call.pass);
        records
            .into_iter()
            .try_for_each(|record| self.add_record(&mut gathered, record.stream.clone(), record))?;
        let mut checks = Vec::new();
        for check in asked {
            let wire::StreamState { stream, state } =
                check.state.ok_or_else(|| missing("state in a check"))?;
            checks.push(self.check_of(stream, state, checks.len())?);
        }
        answer(self.streams.append_events(&call, gathered.events, checks.clone()).await, |wrong| {
            let violation = |one: &Violation| wire::violations::Violation {
                check: checks
                    .iter()
                    .position(|check| check.stream == one.stream)
                    .map_or(0, |nth| nth as i32),
                state: Some(wrong_state(one)),
            };
            let violations = wire::Violations {
                violations: wrong.iter().take(VIOLATIONS_TOLD).map(violation).collect(),
            };
            rich(
                Code::FailedPrecondition,
                words(&wrong[0]),
                "AppendConsistencyViolation",
                &violations,
            )
        })
    }
}

/// Largest number of violations in an error. Clients limit the size of its headers.
const VIOLATIONS_TOLD: usize = 10;

impl KurrentDb {
    /// Reads a check that has `before` others before it.
    fn check_of(&self, stream: String, state: i64, before: usize) -> Result<Expectation, Status> {
        let limits = &self.gateway().settings().limits;
        at_most("the append", "streams", limits.append_streams, before + 1).map_err(refused)?;
        let expected = match state {
            -1 => Expected::NoStream,
            -2 => Expected::Any,
            -4 => Expected::Exists,
            0.. => Expected::Revision(state.cast_unsigned()),
            _ => {
                return Err(Status::invalid_argument(format!(
                    "the expected state {state} is not known"
                )));
            }
        };
        Ok(Expectation { stream: check_name("stream", stream, limits).map_err(refused)?, expected })
    }

    fn add_record(
        &self,
        to: &mut Gathered,
        stream: String,
        record: wire::Record,
    ) -> Result<(), Status> {
        let limits = &self.gateway().settings().limits;
        let size = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX);
        let event = event_of(check_name("stream", stream, limits).map_err(refused)?, record)?;
        if event.payload.len() > limits.payload_bytes {
            let message = format!(
                "a record has {} bytes, at most {} are allowed",
                event.payload.len(),
                limits.payload_bytes
            );
            let id = event.id.map(|id| id.to_string()).unwrap_or_default();
            let facts = wire::RecordTooLarge {
                stream: event.stream,
                id,
                size: size(event.payload.len()),
                limit: size(limits.payload_bytes),
            };
            return Err(rich(Code::InvalidArgument, message, "AppendRecordSizeExceeded", &facts));
        }
        self.add(to, event)?;
        if to.is_too_large {
            let facts =
                wire::AppendTooLarge { size: size(to.bytes), limit: size(limits.append_bytes) };
            return Err(rich(
                Code::Aborted,
                super::error::too_large(limits).message().to_owned(),
                "AppendTransactionSizeExceeded",
                &facts,
            ));
        }
        Ok(())
    }
}

/// Reads a record. Readers get its properties and its schema as JSON metadata.
fn event_of(stream: String, record: wire::Record) -> Result<Event, Status> {
    let schema = record.schema.ok_or_else(|| missing("schema of a record"))?;
    let format =
        usize::try_from(schema.format).ok().and_then(|nth| FORMATS.get(nth)).unwrap_or(&FORMATS[0]);
    let mut properties: Map<_, _> =
        record.properties.into_iter().map(|(key, value)| (key, json(value))).collect();
    properties.insert("$schema.format".to_owned(), (*format).into());
    properties.insert("$schema.name".to_owned(), schema.name.clone().into());
    properties.extend(schema.id.map(|id| ("$schema.id".to_owned(), id.into())));
    let content_type = if *format == "Json" { JSON } else { BINARY };
    Ok(Event {
        stream,
        id: record.id.as_deref().map(parse_id).transpose()?,
        kind: schema.name,
        metadata: metadata_of(
            content_type.to_owned(),
            Json::Object(properties).to_string().as_bytes(),
        ),
        payload: record.data,
    })
}

fn json(value: Value) -> Json {
    match value.kind {
        None | Some(Kind::NullValue(_)) => Json::Null,
        // The cast would turn 2^63 into 2^63 - 1.
        Some(Kind::NumberValue(number))
            if number.fract() == 0.0 && number.abs() < i64::MAX as f64 =>
        {
            (number as i64).into()
        }
        Some(Kind::NumberValue(number)) => number.into(),
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::BoolValue(flag)) => flag.into(),
        Some(Kind::ListValue(list)) => list.values.into_iter().map(json).collect(),
        Some(Kind::StructValue(object)) => {
            object.fields.into_iter().map(|(key, value)| (key, json(value))).collect()
        }
    }
}

fn answer(
    result: Result<Written, Fault>,
    of_wrong: impl FnOnce(&[Violation]) -> Status,
) -> Result<Response<wire::RecordsResponse>, Status> {
    let written = result.map_err(|fault| match fault {
        Fault::Wrong(wrong) => of_wrong(&wrong),
        Fault::Tombstoned(stream) => tombstoned(stream),
        Fault::Other(status) => status,
    })?;
    let revision =
        |(stream, last): (String, u64)| wire::StreamState { stream, state: last.cast_signed() };
    Ok(Response::new(wire::RecordsResponse {
        revisions: written.revisions.into_iter().map(revision).collect(),
        position: written.position.map_or(-1, u64::cast_signed),
    }))
}

fn tombstoned(stream: String) -> Status {
    let message = format!("Stream '{stream}' has been tombstoned.");
    rich(Code::FailedPrecondition, message, "StreamTombstoned", &wire::Text { text: stream })
}

fn wrong_state(wrong: &Violation) -> wire::WrongState {
    let actual = match wrong.actual {
        State::Absent => -1,
        State::At(last) => last.cast_signed(),
        State::Deleted(_) => -5,
        State::Tombstoned(_) => -6,
    };
    wire::WrongState { stream: wrong.stream.clone(), expected: number_of(wrong.expected), actual }
}

fn words(wrong: &Violation) -> String {
    let wire::WrongState { stream, expected, actual } = wrong_state(wrong);
    format!(
        "Append failed due to a revision conflict on stream '{stream}'. Expected revision: {expected}. Actual revision: {actual}."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_property_beyond_64_bits_stays_a_double() {
        let of = |number| json(Value { kind: Some(Kind::NumberValue(number)) });
        assert_eq!(of(-3.0).to_string(), "-3");
        assert!(of(2_f64.powi(63)).is_f64());
    }
}
