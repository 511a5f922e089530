//! Turns an empty log topic into a category topic, when the first event of its category is appended.

use anabranch_core::class::Change;
use anabranch_core::event::category;
use anabranch_core::kafka::{Shape, kind};
use anabranch_core::region::Region;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Refusal};
use anabranch_shard::Shard;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::{Append, AppendError, Appends, Call};

impl Appends {
    /// Converts the empty log topics that an append would be missing from.
    pub(crate) async fn decide_topics(
        &self,
        shard: &Shard,
        append: &mut Append,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let first = category(&append.submission.request.events[0].stream);
        if shard.region(|region| has_needless_home(region, first)) {
            self.end_home(first, deadline).await;
        }
        while let Some(shape) = shard.region(|region| kind::to_convert(region, &append.submission))
        {
            match self.convert_topic(&shape, deadline).await {
                Ok(written) => append.seen.merge(&written),
                // Another write was first. The home's sequencer knows what that has decided.
                Err(AppendError::Refused(Refusal::WrongRevision { .. })) => break,
                Err(AppendError::Refused(refusal)) => return Err(refusal),
                // Only the conversion is in doubt.
                Err(error) => {
                    let why = format!("make {} a category topic: {error}", shape.category);
                    return Err(Refusal::no_leader(why));
                }
            }
            self.await_seen(append, deadline).await?;
        }
        Ok(())
    }

    /// Makes an empty log topic a category topic, and ends a home that only served the log. Returns what was written.
    pub async fn convert_topic(
        &self,
        shape: &Shape,
        deadline: Instant,
    ) -> Result<Context, AppendError> {
        let mut written = self.append_for_topic(shape.conversion(), deadline).await?;
        written.merge(&self.end_home(&shape.category, deadline).await.unwrap_or_default());
        Ok(written)
    }

    async fn end_home(&self, category: &str, deadline: Instant) -> Option<Context> {
        let epoch = self.gateway.region(|region| {
            region.stream(&kind::homed_for_topic(category).stream)?;
            Some(region.homes().next_epoch(category))
        })?;
        let end = Change::Ended { category: category.to_owned(), epoch };
        let ended = self.append_for_topic(end.event().into(), deadline).await;
        ended.inspect_err(|error| tracing::debug!(category, %error, "cannot end the home yet")).ok()
    }

    /// Appends in the name of the region. The future is boxed, because it is a part of another append.
    fn append_for_topic(
        &self,
        submission: Submission,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Context, AppendError>> {
        let within = deadline.saturating_duration_since(Instant::now());
        let call = Call::new(self.gateway.access().own_pass(), Some(within)).checked();
        Box::pin(async move {
            let appended = self.submit(call, submission.into()).await;
            appended.map(|appended| appended.token.context).map_err(|failed| *failed.error)
        })
    }
}

/// Returns true if a conversion may have stopped before it ended the home that this region is. A home that was moved or
/// declared again is an operator's wish.
fn has_needless_home(region: &Region, category: &str) -> bool {
    let home = region.homes().of_category(category).map(|declared| &declared.home.region);
    home.is_some_and(|home| region.origin().is_some_and(|own| own.region == *home))
        && region.stream(&kind::declaring_stream(category)).is_some()
        && region.homes().next_epoch(category) == 2
}
