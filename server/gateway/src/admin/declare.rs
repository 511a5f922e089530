//! Declares something for a category, in the region that is asked.

use std::time::Duration;

use anabranch_core::declared::Declare;
use anabranch_proto::convert::refusal_of;
use anabranch_proto::v1;
use anabranch_proto::v1::expectation::{Expected, NoStream};
use anabranch_proto::v1::refusal::Reason;
use anabranch_shard::Shard;
use tokio::time::timeout;
use tonic::Status;

/// Number of times that a call decides again, because another declaration has come first.
const REPEATS_MAX: usize = 8;
/// Time that this node has to apply that other declaration.
const APPLIED_WITHIN: Duration = Duration::from_secs(2);

/// End of a stream of declarations, as it was before a call looked at them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct End(Option<u64>);

impl End {
    pub(crate) fn of<T: Declare>(shard: &Shard, category: &str) -> Self {
        let head = shard.region(|region| region.stream(&T::stream_of(category)));
        Self(head.map(|head| head.next_revision - 1))
    }

    /// Makes the append of a declaration. It is refused if the stream has grown.
    pub(crate) fn declaring<T: Declare>(self, declaration: &T) -> v1::AppendRequest {
        let stream = T::stream_of(declaration.category());
        let expected = self.0.map_or(Expected::NoStream(NoStream {}), Expected::Revision);
        v1::AppendRequest {
            expectations: vec![v1::Expectation {
                stream: stream.clone(),
                expected: Some(expected),
            }],
            events: vec![v1::NewEvent {
                stream,
                r#type: T::EVENT_TYPE.to_owned(),
                payload: declaration.to_json().to_string().into(),
                ..v1::NewEvent::default()
            }],
            ..v1::AppendRequest::default()
        }
    }
}

/// Runs `declare`, and runs it again if another declaration for the category comes between its look and its append. So
/// callers that declare the same at the same time all succeed.
pub(crate) async fn in_turn<T: Declare, R, F: Future<Output = Result<R, Status>>>(
    shard: &Shard,
    category: &str,
    declare: impl Fn(End) -> F,
) -> Result<R, Status> {
    let mut applied = shard.state().applied();
    for _ in 0..REPEATS_MAX {
        let end = End::of::<T>(shard, category);
        match declare(end).await {
            Err(status) if is_overtaken(&status) => {}
            outcome => return outcome,
        }
        let is_there = async {
            while End::of::<T>(shard, category) == end && applied.changed().await.is_ok() {}
        };
        let _ = timeout(APPLIED_WITHIN, is_there).await;
    }
    declare(End::of::<T>(shard, category)).await
}

fn is_overtaken(status: &Status) -> bool {
    matches!(refusal_of(status).and_then(|refusal| refusal.reason), Some(Reason::WrongRevisions(_)))
}
