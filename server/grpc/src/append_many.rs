//! AppendMany and OperateMany: many appends in one call, so that none pays for a call of its own.

use std::sync::Arc;

use anabranch_base::admission::Method;
use anabranch_gateway::{Call, Counted, Pass, wire};
use anabranch_proto::convert::{refusal_status, required};
use anabranch_proto::v1;
use anabranch_proto::v1::append_many_response::Outcome;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered, unfold};
use futures_util::{FutureExt, StreamExt};
use tonic::{Request, Status, Streaming};

use super::Api;
use super::malformed::in_words_of_ours;
use super::retried::{Keyed, Retry, in_doubt};

/// Answers on their way to a caller.
pub(super) type Answers = BoxStream<'static, Result<v1::AppendManyResponse, Status>>;

/// One request of a call.
pub(super) trait Numbered: Send + 'static {
    /// Method that it is counted as.
    const METHOD: Method;
    fn number(&self) -> u64;
    fn message(&mut self) -> Option<&mut impl Keyed>;
    fn append(
        self,
        api: &Api,
        pass: Arc<Pass>,
    ) -> impl Future<Output = Result<v1::AppendResponse, Status>> + Send;
}

impl Numbered for v1::AppendManyRequest {
    const METHOD: Method = Method::APPEND;
    fn number(&self) -> u64 {
        self.number
    }
    fn message(&mut self) -> Option<&mut impl Keyed> {
        self.append.as_mut()
    }
    async fn append(self, api: &Api, pass: Arc<Pass>) -> Result<v1::AppendResponse, Status> {
        let call = Call::new(pass, wire::duration(self.within_ms.into()));
        Ok(api.gateway.appends().append(call, required("append", self.append)?).await?)
    }
}

impl Numbered for v1::OperateManyRequest {
    const METHOD: Method = Method::OPERATE;
    fn number(&self) -> u64 {
        self.number
    }
    fn message(&mut self) -> Option<&mut impl Keyed> {
        self.operate.as_mut()
    }
    async fn append(self, api: &Api, pass: Arc<Pass>) -> Result<v1::AppendResponse, Status> {
        let call = Call::new(pass, wire::duration(self.within_ms.into()));
        api.gateway.aggregates().operate_shared(call, required("operate", self.operate)?).await
    }
}

/// One call.
struct Many<T> {
    api: Api,
    pass: Arc<Pass>,
    /// Set if gRPC has begun the call again. Any of its requests may then have been sent before.
    retry: Option<Retry>,
    /// Requests of the caller; `None` once no more are taken.
    asked: Option<Streaming<T>>,
    working: FuturesUnordered<BoxFuture<'static, v1::AppendManyResponse>>,
    /// Ends once the call has to take no more requests.
    over: BoxFuture<'static, Status>,
}

impl Api {
    pub(super) fn handle_many(&self, request: Request<Streaming<impl Numbered>>) -> Answers {
        let pass = self.gateway.pass_in(request.extensions());
        let over = self.gateway.clone().ended().boxed();
        let api = self.clone();
        let working = FuturesUnordered::new();
        let retry = Retry::of(request.metadata());
        let many = Many { api, pass, retry, asked: Some(request.into_inner()), working, over };
        unfold(many, |mut many| async {
            let answer = many.next().await?;
            Some((answer, many))
        })
        .boxed()
    }

    async fn append_one<T: Numbered>(
        self,
        pass: Arc<Pass>,
        retry: Option<Retry>,
        mut asked: T,
    ) -> v1::AppendManyResponse {
        let counted = Counted::begin(self.gateway.admission(), T::METHOD);
        let number = asked.number();
        let admitted = retry.zip(asked.message()).map(|(retry, message)| retry.admit(message));
        let result = match admitted {
            Some(Err(status)) => Err(status),
            _ => asked.append(&self, pass).await,
        };
        let result = if retry.is_some() { result.map_err(in_doubt) } else { result };
        counted.end(result.as_ref().err());
        let outcome = match result {
            Ok(response) => Outcome::Appended(response),
            Err(status) => Outcome::Failed((&status).into()),
        };
        v1::AppendManyResponse { number, outcome: Some(outcome) }
    }
}

impl<T: Numbered> Many<T> {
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
                        if let Err(over) = self.api.gateway.access().renew(&mut self.pass) {
                            self.asked = None;
                            let over = refusal_status(over);
                            let over = if self.retry.is_some() { in_doubt(over) } else { over };
                            let outcome = Some(Outcome::Failed((&over).into()));
                            return Some(Ok(v1::AppendManyResponse { number: asked.number(), outcome }));
                        }
                        let pass = Arc::clone(&self.pass);
                        self.working.push(self.api.clone().append_one(pass, self.retry, asked).boxed());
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

async fn next<T>(asked: &mut Option<Streaming<T>>) -> Result<Option<T>, Status> {
    match asked {
        Some(asked) => asked.message().await,
        None => Ok(None),
    }
}
