//! Lists of groups, from this node's log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::kafka::GROUP_PREFIX;
use anabranch_core::kafka::group::{Answer, Group, Request};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::ask_group;
use super::ledger::{Head, Ledger};
use crate::Gateway;

/// Largest number of groups in a list.
const LISTED_MAX: usize = 16_384;
/// Longest wait for the coordinators of a list, and the number of them that are asked at once.
const CURRENT_WITHIN: Duration = Duration::from_secs(1);
const AT_ONCE: usize = 16;

/// Group as it was last stored.
pub(in crate::topics) struct Known {
    pub(in crate::topics) name: String,
    pub(in crate::topics) home: RegionName,
    pub(in crate::topics) group: Group,
}

impl Known {
    /// Reads a group if it exists, and has the home that `only` names. Waits for the disk.
    pub(in crate::topics) fn read(
        gateway: &Gateway,
        name: String,
        only: Option<&RegionName>,
    ) -> Option<Self> {
        let log = gateway.first_shard().state();
        let ledger = format!("{GROUP_PREFIX}{name}");
        let head = Head::of(log, &ledger).ok()??;
        let home =
            log.region(|region| region.membership().heir(&head.home).unwrap_or(&head.home).clone());
        if only.is_some_and(|only| *only != home) {
            return None;
        }
        let group: Group = Ledger::load(gateway, &ledger, Some(head)).ok()?.state;
        group.exists().then_some(Self { name, home, group })
    }
}

/// Returns the names of all groups, also of deleted ones. Waits for the disk.
pub(in crate::topics) fn group_names(gateway: &Gateway) -> BTreeSet<String> {
    let listing = gateway.region(|region| region.listing());
    let names = listing.within(GROUP_PREFIX).filter_map(|(stream, _)| {
        Some(stream.strip_prefix(GROUP_PREFIX)?.rsplit_once('/')?.0.to_owned())
    });
    names.take(LISTED_MAX).collect()
}

/// Looks at those of these groups whose coordinators answer soon. The log has silent members until a request removes them.
pub(in crate::topics) async fn current<T>(
    gateway: &Gateway,
    mut names: Vec<String>,
    look: impl Fn(&Group) -> T,
) -> BTreeMap<String, T> {
    let deadline = Instant::now() + CURRENT_WITHIN;
    let mut asked = FuturesUnordered::new();
    let mut found = BTreeMap::new();
    loop {
        while asked.len() < AT_ONCE
            && let Some(name) = names.pop()
        {
            asked.push(async move {
                (ask_group(gateway, String::new(), &name, Request::Describe).await, name)
            });
        }
        let Ok(Some((answer, name))) = timeout_at(deadline, asked.next()).await else {
            return found;
        };
        if let Ok(Answer::Described(group)) = answer {
            found.insert(name, look(&group));
        }
    }
}
