//! Measures every call, once: on the node that the client called.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use anabranch_base::admission::{Admission, Method, Outcome};
use anabranch_gateway::Counted;
use anabranch_gateway::forward::FORWARDED;
use futures_util::FutureExt;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

/// Serves what `inner` serves, and counts how long each call takes until its answer begins. For a call with
/// one answer, this is the whole call.
#[derive(Clone)]
pub(super) struct Measured<S> {
    pub(super) inner: S,
    pub(super) admission: Admission,
}

impl<S> Service<Request<Body>> for Measured<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Unpin,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Answering<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = Method::at(request.uri().path());
        // The node that passed it on counts it.
        let method = method.filter(|_| !request.headers().contains_key(FORWARDED));
        let call = method.map(|method| Counted::begin(&self.admission, method));
        Answering { answer: self.inner.call(request), call }
    }
}

/// A call whose answer has not begun.
pub(super) struct Answering<F> {
    answer: F,
    call: Option<Counted>,
}

impl<F, E> Future for Answering<F>
where
    F: Future<Output = Result<Response<Body>, E>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let answer = ready!(self.answer.poll_unpin(cx));
        if let (Some(call), Ok(response)) = (self.call.take(), &answer) {
            let extensions = response.extensions();
            match (extensions.get::<Outcome>(), extensions.get::<Status>()) {
                // Another protocol may refuse in an ordinary answer.
                (Some(outcome), _) => call.end_as(*outcome),
                (_, Some(status)) => call.end(Some(status)),
                // A call that fails has its status in the headers. Any other call has begun to answer.
                _ => call.end(Status::from_header_map(response.headers()).as_ref()),
            }
        }
        Poll::Ready(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{pending, ready};

    use tower::service_fn;

    use super::*;

    fn request(path: &str) -> Request<Body> {
        Request::builder().uri(path).body(Body::empty()).unwrap()
    }

    fn counted(admission: &Admission) -> Vec<(&'static str, &'static str, u64)> {
        let all = admission.calls().all();
        let counted = all.filter(|(_, _, durations)| durations.total() > 0);
        counted.map(|(method, to, all)| (method.name(), to.name(), all.total())).collect()
    }

    #[tokio::test]
    async fn a_call_is_counted_once_with_its_outcome() {
        let admission = Admission::new(400);
        let refuses = service_fn(|request: Request<Body>| {
            let refused = request.uri().path().ends_with("Read");
            let status = Status::not_found("no such stream");
            let answer = if refused { status.into_http() } else { Response::new(Body::empty()) };
            ready(Ok::<_, Infallible>(answer))
        });
        let mut service = Measured { inner: refuses, admission: admission.clone() };
        for path in ["Append", "Append", "Read", "Nonsense"] {
            service.call(request(&format!("/anabranch.v1.Events/{path}"))).await.unwrap();
        }
        let mut forwarded = request("/anabranch.v1.Events/Append");
        forwarded.headers_mut().insert(FORWARDED, "1".parse().unwrap());
        service.call(forwarded).await.unwrap();
        assert_eq!(counted(&admission), [("Append", "ok", 2), ("Read", "refused", 1)]);
    }

    #[tokio::test]
    async fn a_call_whose_caller_gives_up_has_an_unknown_outcome() {
        let admission = Admission::new(400);
        let silent = service_fn(|_| pending::<Result<Response<Body>, Infallible>>().boxed());
        let mut service = Measured { inner: silent, admission: admission.clone() };
        drop(service.call(request("/anabranch.v1.Events/Append")));
        assert_eq!(counted(&admission), [("Append", "unknown", 1)]);
    }
}
