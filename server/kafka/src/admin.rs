//! Creating log topics, adding partitions, and the settings that tools ask for.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::Verb;
use anabranch_core::class::Change;
use anabranch_core::kafka::kind::{declaring_stream, homed_for_topic, is_part, log_partitions};
use anabranch_core::kafka::{Code, add_partitions, category_of};
use anabranch_core::retention::Scope;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Refusal};
use anabranch_engine::gateway::{Append, AppendError, Call};
use tokio::time::{Instant, sleep};

use super::connection::Session;
use super::wire::{Fault, In, Out, Read};

/// Longest wait until all regions have confirmed a home, and the pause between two looks.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Kind of resource whose settings are asked for.
const TOPIC: i8 = 2;
/// Source of a setting: the topic.
const OF_TOPIC: i8 = 1;

pub(super) async fn create_topics(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let topics = from.structs(|from| {
        let name = from.text()?;
        let partitions = from.i32()?;
        let _replicas = from.i16()?;
        let placed = from.structs(|from| Ok((from.i32()?, from.list(In::i32)?)))?.len();
        let configs = from.structs(|from| Ok((from.text()?, from.text()?)))?;
        let partitions =
            if partitions == -1 { placed.max(1) as u32 } else { partitions.max(0).cast_unsigned() };
        Ok((name, partitions, configs))
    })?;
    let _timeout_ms = from.i32()?;
    let only_checks = from.since(1, In::bool)?.unwrap_or_default();
    let mut created = Vec::new();
    for (name, partitions, configs) in topics {
        created.push((session.create(&name, partitions, &configs, only_checks).await, name));
    }
    out.throttle(2)
        .structs(created, |out, (result, name)| out.text(&name).fault(1, result.as_ref().err()));
    Ok(true)
}

pub(super) async fn create_partitions(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let topics = from.structs(|from| {
        let wanted = (from.text()?, from.i32()?.max(0).cast_unsigned());
        from.structs(|from| from.list(In::i32)).map(|_placed| wanted)
    })?;
    let _timeout_ms = from.i32()?;
    let only_checks = from.bool()?;
    let mut grown = Vec::new();
    for (name, partitions) in topics {
        grown.push((session.grow(&name, partitions, only_checks).await, name));
    }
    out.throttle(0)
        .structs(grown, |out, (result, name)| out.text(&name).fault(0, result.as_ref().err()));
    Ok(true)
}

pub(super) async fn describe_configs(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let asked =
        from.structs(|from| Ok((from.i8()?, from.text()?, from.optional_list(In::text)?)))?;
    let counted = session.kafka.await_counted().await;
    out.throttle(0).length(asked.len());
    for (kind, name, keys) in asked {
        let mut settings = Vec::new();
        let mut fault = None;
        if kind == TOPIC {
            let (kafka, pass, topic) =
                (Arc::clone(&session.kafka), Arc::clone(&session.pass), name.clone());
            fault = blocking(move || kafka.partitions(&pass, &topic, counted))
                .await
                .err()
                .map(Fault::from);
            settings.extend(session.settings_of(&name).into_iter().filter(|_| fault.is_none()));
        }
        settings.retain(|(key, _)| {
            keys.as_ref().is_none_or(|keys| keys.iter().any(|asked| asked == key))
        });
        out.fault(0, fault.as_ref()).i8(kind).text(&name).structs(settings, |out, (key, value)| {
            // It cannot be changed here, is not a secret, and has no synonyms.
            out.text(key).text(&value).bool(true);
            if out.version == 0 { out.bool(false) } else { out.i8(OF_TOPIC) }
                .bool(false)
                .since(1, |out| out.length(0))
        });
    }
    Ok(true)
}

impl Session {
    fn settings_of(&self, topic: &str) -> [(&'static str, String); 3] {
        let scope = Scope::Category(category_of(topic).unwrap_or_default());
        let rule = self.kafka.state().region(|region| region.retention().rule(&scope));
        [
            ("cleanup.policy", "delete".to_owned()),
            ("retention.ms", rule.max_age_ms.map_or("-1".to_owned(), |age| age.to_string())),
            ("max.message.bytes", self.gateway().settings().limits.payload_bytes.to_string()),
        ]
    }

    fn category_to_change(&self, topic: &str) -> Result<String, Fault> {
        category_of(topic).map_err(|invalid| Fault::new(Code::InvalidTopic, invalid))?;
        super::topics::permitted(&self.pass, &[Verb::Append], topic)?;
        Ok(super::topics::permitted(&self.pass, &[Verb::Declare], topic)?)
    }

    async fn create(
        &self,
        topic: &str,
        partitions: u32,
        configs: &[(String, String)],
        only_checks: bool,
    ) -> Result<(), Fault> {
        let name = self.category_to_change(topic)?;
        if let Some((key, _)) =
            configs.iter().find(|(key, value)| key.starts_with("retention.") && value != "-1")
        {
            return Err(Fault::new(
                Code::InvalidConfig,
                format!("{key} is not served; set a rule for {name} with `anabranch retention`"),
            ));
        }
        let mut added = add_partitions(&name, 0, partitions)
            .map_err(|invalid| Fault::new(Code::InvalidPartitions, invalid))?;
        let (is_declared, is_homed, epoch) = self.kafka.state().region(|region| {
            (
                region.stream(&declaring_stream(&name)).is_some(),
                region.homes().of_category(&name).is_some(),
                region.homes().next_epoch(&name),
            )
        });
        if is_declared || self.has_stream(&name, |_| true).await {
            return Err(Fault::new(Code::TopicAlreadyExists, format!("the topic {topic} exists")));
        }
        // A refusal after the declaration would leave the home behind.
        let gateway = self.gateway();
        let fits = self.pass.check_streams(
            gateway.shards(),
            gateway.shard_of_access(),
            &added.request.events,
        );
        if let Err(refusal @ Refusal::NotNow(_)) = fits.await {
            return Err(Fault::new(Code::PolicyViolation, refusal));
        }
        if only_checks {
            return Ok(());
        }
        let mut seen = Context::new();
        if !is_homed {
            let home = self.gateway().identity().region().clone();
            seen = self
                .change(
                    Change::Declared { category: name.clone(), home, epoch }.event().into(),
                    seen,
                )
                .await?;
            added.request.events.push(homed_for_topic(&name));
        }
        self.change(added, seen).await?;
        // Events can have been appended while the regions confirmed the home.
        if self.has_stream(&name, move |stream| !is_part(stream, partitions)).await {
            let deadline = Instant::now() + CONFIRMED_WITHIN;
            let converted = self.gateway().convert_topic(&name, partitions, deadline).await;
            return Err(match converted {
                Ok(_) | Err(AppendError::Refused(Refusal::WrongRevision { .. })) => {
                    Fault::new(Code::TopicAlreadyExists, format!("the topic {topic} exists"))
                }
                Err(error) => Fault::new(Code::RequestTimedOut, error),
            });
        }
        Ok(())
    }

    /// Returns true if a category has such a stream.
    async fn has_stream(
        &self,
        name: &str,
        is_such: impl Fn(&str) -> bool + Send + 'static,
    ) -> bool {
        let listing = self.kafka.state().region(|region| region.listing());
        let name = name.to_owned();
        self.pass
            .account
            .long_work(move |_| listing.of_category(&name, 0).any(|(stream, _)| is_such(&stream)))
            .await
    }

    async fn grow(&self, topic: &str, partitions: u32, only_checks: bool) -> Result<(), Fault> {
        let name = self.category_to_change(topic)?;
        let known = self.kafka.state().region(|region| log_partitions(region, &name));
        let known = known.ok_or_else(|| {
            Fault::new(Code::UnknownTopicOrPartition, format!("{topic} is not a log topic"))
        })?;
        let added = add_partitions(&name, known, partitions)
            .map_err(|invalid| Fault::new(Code::InvalidPartitions, invalid))?;
        if only_checks { Ok(()) } else { self.change(added, Context::new()).await.map(drop) }
    }

    /// Appends, and waits until this node holds the result.
    async fn change(&self, submission: Submission, seen: Context) -> Result<Context, Fault> {
        let deadline = Instant::now() + CONFIRMED_WITHIN;
        loop {
            let append = Append { seen: seen.clone(), ..submission.clone().into() };
            let error = match self
                .gateway()
                .append(Call::new(Arc::clone(&self.pass), None), append)
                .await
            {
                Ok(appended) => {
                    // The change is made, even if this node is slow to show it.
                    let _ =
                        self.kafka.state().await_context(&appended.token.context, deadline).await;
                    return Ok(appended.token.context);
                }
                Err(failed) => *failed.error,
            };
            let code = match &error {
                AppendError::Refused(
                    Refusal::HomeUnconfirmed { .. }
                    | Refusal::Overloaded { .. }
                    | Refusal::NoLeader { .. }
                    | Refusal::NotLeader { .. },
                ) if Instant::now() < deadline => {
                    sleep(LOOK_EVERY).await;
                    continue;
                }
                AppendError::Refused(Refusal::WrongRevision { .. }) => Code::TopicAlreadyExists,
                AppendError::Refused(Refusal::Denied(_)) => Code::TopicAuthorizationFailed,
                AppendError::Refused(Refusal::Class(_) | Refusal::Invalid(_)) => {
                    Code::InvalidRequest
                }
                AppendError::Refused(Refusal::NotNow(_)) => Code::PolicyViolation,
                _ => Code::RequestTimedOut,
            };
            return Err(Fault::new(code, error));
        }
    }
}
