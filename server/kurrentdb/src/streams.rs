//! The service `Streams`.

use anabranch_base::admission::Outcome;
use anabranch_base::grpc::encoded::respond;
use anabranch_core::sequencer::Expected;
use anabranch_gateway::kurrentdb::{Fault, Violation, Written};
use anabranch_proto::kurrentdb as wire;
use anabranch_proto::kurrentdb::Empty;
use anabranch_proto::kurrentdb::append_response::Wrong;
use anabranch_proto::kurrentdb::streams_server::Streams;
use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::KurrentDb;
use super::error::{deleted, missing, refused, too_large, wrong_version};
use super::event::{expectation_of, new_event};

#[tonic::async_trait]
impl Streams for KurrentDb {
    type ReadStream = BoxStream<'static, Result<wire::ReadResponse, Status>>;
    type BatchAppendStream = BoxStream<'static, Result<wire::BatchResponse, Status>>;

    async fn read(
        &self,
        mut request: Request<wire::ReadRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let call = self.enter(&mut request).await?;
        let options = request.into_inner().options.ok_or_else(|| missing("options"))?;
        self.handle_read(call.pass, options).await.map(respond)
    }

    async fn append(
        &self,
        mut request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<wire::AppendResponse>, Status> {
        let mut call = self.enter(&mut request).await?;
        let mut messages = request.into_inner();
        let check = expectation_of(messages.message().await?.and_then(|first| first.expectation))?;
        let mut gathered = self.gather(&call.pass);
        while let Some(message) = messages.message().await? {
            self.add(
                &mut gathered,
                new_event(&check.stream, message.event.ok_or_else(|| missing("event"))?)?,
            )?;
            if gathered.is_too_large {
                return Err(too_large(&self.gateway().settings().limits));
            }
        }
        self.gateway().access().renew(&mut call.pass).map_err(refused)?;
        let mut response = Response::new(
            match self.streams.append_events(&call, gathered.events, vec![check]).await {
                Ok(written) => {
                    wire::AppendResponse { appended: Some(appended(&written)), wrong: None }
                }
                Err(Fault::Wrong(wrong)) if !wrong[0].is_of_deleted() => {
                    wire::AppendResponse { appended: None, wrong: Some(wrong_of(&wrong[0])) }
                }
                Err(fault) => return Err(status_of(fault)),
            },
        );
        if response.get_ref().wrong.is_some() {
            response.extensions_mut().insert(Outcome::Refused);
        }
        Ok(response)
    }

    async fn batch_append(
        &self,
        mut request: Request<Streaming<wire::BatchRequest>>,
    ) -> Result<Response<Self::BatchAppendStream>, Status> {
        let call = self.enter(&mut request).await?;
        Ok(Response::new(self.handle_batches(call, request.into_inner())))
    }

    async fn delete(
        &self,
        mut request: Request<wire::DeleteRequest>,
    ) -> Result<Response<wire::DeleteResponse>, Status> {
        let call = self.enter(&mut request).await?;
        deletion(
            self.streams
                .delete_stream(&call, expectation_of(request.into_inner().expectation)?)
                .await,
        )
    }

    async fn tombstone(
        &self,
        mut request: Request<wire::DeleteRequest>,
    ) -> Result<Response<wire::DeleteResponse>, Status> {
        let call = self.enter(&mut request).await?;
        deletion(
            self.streams
                .tombstone_stream(&call, expectation_of(request.into_inner().expectation)?)
                .await,
        )
    }
}

/// Returns a field that says yes by being there.
pub(super) fn flag(is_set: bool) -> Option<Empty> {
    is_set.then_some(Empty {})
}

pub(super) fn revision_in(expected: Expected) -> Option<u64> {
    if let Expected::Revision(revision) = expected { Some(revision) } else { None }
}

pub(super) fn position(number: u64) -> wire::Position {
    wire::Position { commit: number, prepare: number }
}

pub(super) fn appended(written: &Written) -> wire::Appended {
    let revision = written.revisions.first().map(|(_, last)| *last);
    wire::Appended {
        revision,
        no_stream: flag(revision.is_none()),
        position: written.position.map(position),
        no_position: flag(written.position.is_none()),
    }
}

fn wrong_of(&Violation { expected, actual, .. }: &Violation) -> Wrong {
    let actual = actual.revision();
    let any = flag(expected == Expected::Any);
    let exists = flag(expected == Expected::Exists);
    Wrong {
        old_actual: actual,
        old_actual_none: flag(actual.is_none()),
        old_expected: revision_in(expected),
        old_any: any,
        old_exists: exists,
        actual,
        actual_none: flag(actual.is_none()),
        expected: revision_in(expected),
        any,
        exists,
        no_stream: flag(expected == Expected::NoStream),
    }
}

fn deletion(result: Result<Written, Fault>) -> Result<Response<wire::DeleteResponse>, Status> {
    Ok(Response::new(wire::DeleteResponse {
        position: result.map_err(status_of)?.position.map(position),
    }))
}

fn status_of(fault: Fault) -> Status {
    match fault {
        Fault::Wrong(wrong) if wrong[0].is_of_deleted() => deleted(&wrong[0].stream),
        Fault::Wrong(wrong) => wrong_version(&wrong[0]),
        Fault::Tombstoned(stream) => deleted(&stream),
        Fault::Other(status) => status,
    }
}
