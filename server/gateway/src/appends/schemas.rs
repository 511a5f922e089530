//! Checks appends against the schemas and the strict definitions of their categories, and a new schema against the one before it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_core::aggregate::Definition;
use anabranch_core::event::{Event, category};
use anabranch_core::happened::{ORIGIN_KEY, RECOVERED_KEY};
use anabranch_core::refusal::Invalid;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::subject::FORGOTTEN;
use anabranch_core::{Refusal, Stamp, timer};
use anabranch_schema::{EVENT_TYPE, STREAM_PREFIX, Schema};
use anabranch_shard::Shard;
use anabranch_views::schemas::Current;

use super::timers::is_firing;
use super::two_phases::is_commit;
use crate::Appends;

fn category_of(event: &Event) -> &str {
    category(timer::target_of(&event.stream))
}

/// Returns true if an import or a recovery brings the event back. A region may have accepted it before it had the definition.
pub(crate) fn was_stored(event: &Event) -> bool {
    [ORIGIN_KEY, RECOVERED_KEY].iter().any(|key| event.metadata.contains_key(*key))
}

/// Returns the definition of a category's aggregates.
pub(crate) async fn definition(
    shard: &Shard,
    category: &str,
) -> Result<Option<Arc<Definition>>, Refusal> {
    shard.aggregates().newest(category).await.map_err(|error| {
        let why = anabranch_core::errors::causes(&error);
        Refusal::no_leader(format!("this node cannot read the definition of {category}: {why}"))
    })
}

/// Returns the definitions of those of these categories that refuse bad events.
async fn strict_definitions(
    shard: &Shard,
    categories: &BTreeSet<&str>,
) -> Result<BTreeMap<String, Arc<Definition>>, Refusal> {
    let mut found = BTreeMap::new();
    for &category in categories {
        let strict = definition(shard, category)
            .await?
            .filter(|it| it.refuses_bad_events && !it.on.is_empty());
        found.extend(strict.map(|definition| (category.to_owned(), definition)));
    }
    Ok(found)
}

impl Appends {
    /// Returns the schemas of those of these categories that have one.
    ///
    /// # Errors
    /// This node cannot read its log.
    pub async fn schemas(
        &self,
        shard: &Shard,
        categories: BTreeSet<&str>,
    ) -> Result<BTreeMap<String, Arc<Schema>>, Refusal> {
        let mut found = BTreeMap::new();
        for category in categories {
            found.extend(
                self.schema(shard, category)
                    .await?
                    .schema
                    .map(|schema| (category.to_owned(), schema)),
            );
        }
        Ok(found)
    }

    async fn schema(&self, shard: &Shard, category: &str) -> Result<Current, Refusal> {
        let current = self.gateway.inner.schemas.of(&**shard.state(), category).await;
        current.map_err(|error| {
            let why = anabranch_core::errors::causes(&error);
            Refusal::no_leader(format!("this node cannot read the schema of {category}: {why}"))
        })
    }

    /// Checks a submission at the leader. A commit, a firing and a retry pass: they were checked when an earlier schema applied.
    pub(crate) async fn check_schemas(
        &self,
        shard: &Shard,
        account: &Account,
        submission: &mut Submission,
    ) -> Result<(), Refusal> {
        let mut result = self.check_new_schema(shard, account, submission).await;
        let request = &submission.request;
        if result.is_ok() && !is_commit(&request.events) && !is_firing(&request.events) {
            result = self.check_payloads(shard, account, &request.events).await;
        }
        result.or_else(|refusal| {
            shard.region(|region| region.remembers(request)).then_some(()).ok_or(refusal)
        })
    }

    /// Checks the payloads of events, apart from the store's own. A scheduled event counts as if it were appended now.
    #[anabranch_base::boxed]
    pub async fn check_payloads(
        &self,
        shard: &Shard,
        account: &Account,
        events: &[Event],
    ) -> Result<(), Refusal> {
        let runs = events.chunk_by(|one, next| category_of(one) == category_of(next));
        let categories: BTreeSet<_> = runs.map(|run| category_of(&run[0])).collect();
        // Operations are the usual events of an aggregate, and no statement applies to them.
        let may_have_statements =
            |event: &Event| !event.is_of_the_store() || event.stream.starts_with(timer::PREFIX);
        let definitions = if events.iter().any(may_have_statements) {
            strict_definitions(shard, &categories).await?
        } else {
            BTreeMap::new()
        };
        let schemas = self.schemas(shard, categories).await?;
        if schemas.is_empty() && definitions.is_empty() {
            return Ok(());
        }
        let events = events.to_vec();
        let origin = shard.region(|region| region.origin().cloned());
        let now = Stamp::from_unix_ms(self.gateway.clock().unix_ms());
        account
            .append_work(move |awaited| {
                for (nth, event) in events.iter().enumerate().take_while(|_| awaited.still()) {
                    let scheduled = event.scheduled();
                    let event = scheduled.as_ref().unwrap_or(event);
                    let category = category(&event.stream);
                    // A forgotten event, as an import brings it, has no payload.
                    if event.is_of_the_store() || event.metadata.contains_key(FORGOTTEN) {
                        continue;
                    }
                    let refuse = |problem: String| {
                        let problem =
                            format!("{:.80} of category {category:.80} {problem}", event.kind);
                        Invalid::of(format!("events[{nth}].payload"), problem)
                    };
                    if let Some(schema) = schemas.get(category) {
                        let checked = schema.check(&event.kind, &event.payload);
                        checked.map_err(|broken| refuse(broken.to_string()))?;
                    }
                    if let Some((definition, origin)) =
                        definitions.get(category).zip(origin.as_ref())
                        && !was_stored(event)
                        && let Some(bad) = definition.misfit(event, origin, now)
                    {
                        return Err(refuse(format!("does not fit the definition: {bad}")).into());
                    }
                }
                Ok(())
            })
            .await
    }

    /// Checks the schema that a submission sets, if it sets one. The submission then expects that no other schema
    /// comes between.
    async fn check_new_schema(
        &self,
        shard: &Shard,
        account: &Account,
        submission: &mut Submission,
    ) -> Result<(), Refusal> {
        let events = &submission.request.events;
        let Some((category, event)) = events
            .iter()
            .find_map(|event| Some((event.stream.strip_prefix(STREAM_PREFIX)?, event)))
        else {
            return Ok(());
        };

        let invalid = |problem| Invalid::of("schema", problem);
        if events.len() > 1 || event.kind != EVENT_TYPE {
            return Err(invalid(format!(
                "must be the only event of its append, of type {EVENT_TYPE}"
            ))
            .into());
        }
        let Current { events, schema: old } = self.schema(shard, category).await?;
        let text = event.payload.clone();
        let checking = account.long_work(move |_| {
            let new = Schema::parse(&text)?;
            old.map_or(Ok(()), |old| new.follows(&old))
        });
        checking.await.map_err(|broken| invalid(broken.to_string()))?;
        let expectations = &mut submission.expectations;
        expectations.retain(|on| on.stream != event.stream || on.expected != Expected::Any);
        if expectations.iter().all(|on| on.stream != event.stream) {
            let expected = events.checked_sub(1).map_or(Expected::NoStream, Expected::Revision);
            expectations.push(Expectation { stream: event.stream.clone(), expected });
        }
        Ok(())
    }
}
