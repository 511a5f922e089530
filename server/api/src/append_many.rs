//! AppendMany: many appends in one call, so that none pays for a call of its own.

use std::sync::Arc;

use anabranch_base::admission::Method;
use anabranch_engine::gateway::{Call, Counted, Pass, wire};
use anabranch_proto::convert::{refusal_status, required};
use anabranch_proto::v1;
use anabranch_proto::v1::append_many_response::Outcome;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered, unfold};
use futures_util::{FutureExt, StreamExt};
use tonic::{Status, Streaming};

use super::Api;
use super::malformed::in_words_of_ours;

/// Answers on their way to a caller.
pub(super) type Answers = BoxStream<'static, Result<v1::AppendManyResponse, Status>>;

/// One call.
struct Many {
    api: Api,
    pass: Arc<Pass>,
    /// Requests of the caller; `None` once no more are taken.
    asked: Option<Streaming<v1::AppendManyRequest>>,
    working: FuturesUnordered<BoxFuture<'static, v1::AppendManyResponse>>,
    /// Ends once the call has to take no more requests.
    over: BoxFuture<'static, Status>,
}

impl Api {
    pub(super) fn handle_append_many(
        &self,
        pass: Arc<Pass>,
        asked: Streaming<v1::AppendManyRequest>,
    ) -> Answers {
        let over = self.clone().over().boxed();
        let api = self.clone();
        let working = FuturesUnordered::new();
        let many = Many { api, pass, asked: Some(asked), working, over };
        unfold(many, |mut many| async {
            let answer = many.next().await?;
            Some((answer, many))
        })
        .boxed()
    }

    async fn append_one(
        self,
        pass: Arc<Pass>,
        asked: v1::AppendManyRequest,
    ) -> v1::AppendManyResponse {
        let counted = Counted::begin(self.admission(), Method::APPEND);
        let call = Call::new(pass, wire::duration(asked.within_ms.into()));
        let result = match required("append", asked.append) {
            Ok(message) => self.append(call, None, message).await.map_err(Status::from),
            Err(error) => Err(error.into()),
        };
        counted.end(result.as_ref().err());
        let outcome = match result {
            Ok(response) => Outcome::Appended(response),
            Err(status) => Outcome::Failed((&status).into()),
        };
        v1::AppendManyResponse { number: asked.number, outcome: Some(outcome) }
    }
}

impl Many {
    /// Returns the next answer, and `None` after the last one.
    async fn next(&mut self) -> Option<Result<v1::AppendManyResponse, Status>> {
        loop {
            let open = self.asked.is_some();
            // As many as calls of their own there could be; the next ones wait on the wire.
            let at_once = self.api.gateway.settings().streams_per_connection as usize;
            let takes = open && self.working.len() < at_once;
            tokio::select! {
                biased;
                _ = &mut self.over, if open => self.asked = None,
                Some(answer) = self.working.next() => return Some(Ok(answer)),
                asked = next(&mut self.asked), if takes => match asked {
                    Ok(Some(asked)) => {
                        if let Err(over) = self.api.gateway.renew(&mut self.pass) {
                            self.asked = None;
                            let outcome = Some(Outcome::Failed((&refusal_status(over)).into()));
                            return Some(Ok(v1::AppendManyResponse { number: asked.number, outcome }));
                        }
                        let pass = Arc::clone(&self.pass);
                        self.working.push(self.api.clone().append_one(pass, asked).boxed());
                    }
                    Ok(None) => self.asked = None,
                    Err(status) => {
                        // Work in progress is given up with the call: its caller is gone, or is not
                        // understood.
                        (self.asked, self.working) = (None, FuturesUnordered::new());
                        let bytes_max = self.api.gateway.settings().limits.message_bytes();
                        return Some(Err(in_words_of_ours(status, bytes_max)));
                    }
                },
                else => return None,
            }
        }
    }
}

async fn next(
    asked: &mut Option<Streaming<v1::AppendManyRequest>>,
) -> Result<Option<v1::AppendManyRequest>, Status> {
    match asked {
        Some(asked) => asked.message().await,
        None => Ok(None),
    }
}
