//! Groups as operators see them: in `anabranch groups`, the console and the metrics.

use std::ops::Range;
use std::sync::Arc;

use anabranch_core::atlas::access::{Rule, Verb};
use anabranch_core::kafka::Code;
use anabranch_core::kafka::group::Group;
use anabranch_proto::v1::{KafkaGroup, ListKafkaGroupsRequest, kafka_group};

use super::Topics;
use super::coordinator::{Known, current, group_names};
use super::groups::may_consume;
use super::metadata::Partition;
use crate::Pass;

/// Number of partitions of a group whose first waiting record is read. Those with the oldest commits are chosen.
const AGED_MAX: usize = 32;
/// Bytes of events in which that record is searched.
const SEARCH_BYTES: usize = 4096;

impl Topics {
    /// Returns up to `asked.limit` groups that the caller may see.
    #[anabranch_base::boxed]
    pub(crate) async fn list(
        self: Arc<Self>,
        pass: Arc<Pass>,
        asked: ListKafkaGroupsRequest,
    ) -> Vec<KafkaGroup> {
        let is_detailed = !asked.group.is_empty();
        let kafka = Arc::clone(&self);
        let caller = Arc::clone(&pass);
        let read = move |_: &_| {
            let gateway = kafka.gateway();
            let names = if is_detailed { [asked.group].into() } else { group_names(gateway) };
            names
                .into_iter()
                .filter(|name| *name > asked.after)
                .filter_map(|name| Known::read(gateway, name, None))
                .filter(|known| sees(&caller, &known.group))
                .take(asked.limit as usize)
                .map(|known| kafka.shown(known, is_detailed))
                .collect()
        };
        let mut groups: Vec<KafkaGroup> = pass.account.long_work(read).await;
        let active = groups.iter().filter(|shown| shown.member_count > 0);
        let names = active.map(|shown| shown.group.clone()).collect();
        let mut now = current(self.gateway(), names, |group| {
            sees(&pass, group).then(|| membership(group, is_detailed))
        })
        .await;
        for shown in &mut groups {
            if let Some(Some(now)) = now.remove(&shown.group) {
                shown.state = now.state;
                shown.member_count = now.member_count;
                shown.members = now.members;
            }
        }
        groups
    }

    /// Returns up to `limit` groups that have offsets, and whose home is this region. Waits for the disk.
    pub fn at_home(&self, limit: usize) -> Vec<KafkaGroup> {
        let gateway = self.gateway();
        group_names(gateway)
            .into_iter()
            .filter_map(|name| Known::read(gateway, name, Some(gateway.identity().region())))
            .filter(|known| !known.group.offsets().is_empty())
            .take(limit)
            .map(|known| self.shown(known, false))
            .collect()
    }
}

fn sees(pass: &Pass, group: &Group) -> bool {
    pass.may(&Rule::OPERATE) || may_consume(pass, group.topics())
}

/// Returns the state and the members of a group.
fn membership(group: &Group, is_detailed: bool) -> KafkaGroup {
    let members = group.members().iter().filter(|_| is_detailed);
    let members = members.map(|(_, member)| kafka_group::Member {
        client: member.client.clone(),
        host: member.host.trim_start_matches('/').to_owned(),
        instance: member.instance_name().unwrap_or_default().to_owned(),
    });
    KafkaGroup {
        state: group.state().to_owned(),
        member_count: group.members().len() as u32,
        members: members.collect(),
        ..KafkaGroup::default()
    }
}

impl Topics {
    /// Counts the lag of a group. Waits for the disk.
    fn shown(&self, Known { name, home, group }: Known, is_detailed: bool) -> KafkaGroup {
        let mut shown =
            KafkaGroup { group: name, home: home.to_string(), ..membership(&group, is_detailed) };
        let mut offsets = group.offsets().clone();
        self.drop_void(&mut offsets);
        shown.lag_is_partial = self.has_epochs(&offsets) && self.rewind(&mut offsets).is_err();
        let pass = self.gateway().access().own_pass();
        let mut waiting = Vec::new();
        for (topic, partitions) in offsets {
            for (partition, offset) in partitions {
                let Ok(committed) = u64::try_from(offset.next) else { continue };
                let Ok(place) = self.partition(&pass, &[Verb::Read], &topic, partition) else {
                    continue;
                };
                let Ok(end) = self.end(&place) else {
                    shown.lag_is_partial = true;
                    continue;
                };
                let jumps = self.jumps(&place);
                let open = jumps.revision(committed).max(self.first_known(&place))..end;
                let lag = end.saturating_sub(open.start);
                shown.lag_events += lag;
                if lag > 0 {
                    waiting.push((offset.asked_ms, place, open));
                }
                if is_detailed {
                    let (topic, end) = (topic.clone(), jumps.end(end));
                    let one = kafka_group::Partition { topic, partition, committed, end, lag };
                    shown.partitions.push(one);
                }
            }
        }
        waiting.sort_by_key(|(committed_ms, ..)| *committed_ms);
        for (_, place, open) in waiting.into_iter().take(AGED_MAX) {
            match self.age_ms(&place, open) {
                Ok(age_ms) => shown.lag_ms = shown.lag_ms.max(age_ms),
                Err(_) => shown.lag_is_partial = true,
            }
        }
        shown
    }

    /// Returns the time since the first record of `open` was appended. Its producer's timestamp can be anything.
    fn age_ms(&self, partition: &Partition, open: Range<u64>) -> Result<u64, Code> {
        let page = self.page(partition, open.clone(), SEARCH_BYTES)?;
        let record = page.events.iter().find(|(_, one)| self.is_record(one));
        // A deleted event stands in for a record that is farther on.
        let first = record.or(page.events.last().filter(|_| page.end < open.end));
        let now_ms = self.gateway().clock().unix_ms();
        Ok(first.map_or(0, |(_, one)| now_ms.saturating_sub(one.stamp().unix_ms())))
    }
}
