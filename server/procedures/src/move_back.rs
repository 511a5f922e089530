//! Gives a region the homes and consumer groups back that a successor has taken from it.
//!
//! Only the records of the hand-overs say whose they were. A home that was moved again since stays where it is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anabranch_client::wire::StatusResponse;
use anabranch_client::{Client, Filter, HandOver};
use anabranch_core::{ShardId, class, groups};
use anyhow::{Context, Result};

use crate::region::find;
use crate::steps::Planned;

/// Something that a successor has taken. Categories sort before their streams, and must move first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Taken {
    Category(String),
    Stream(String),
    Group(String),
}

impl fmt::Display for Taken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Category(name) => write!(f, "category {name}"),
            Self::Stream(name) => write!(f, "stream {name}"),
            Self::Group(name) => write!(f, "group {name}"),
        }
    }
}

impl Taken {
    /// Makes `region` its home.
    pub async fn give_to(&self, region: &str, client: &Client) -> Result<()> {
        let failed = || format!("move {self} to {region}");
        let hand_over = match self {
            Self::Category(name) => HandOver::category(name, region),
            Self::Stream(name) => HandOver::stream(name, region),
            Self::Group(name) => {
                return client.group(name).hand_over(region).await.with_context(failed);
            }
        };
        client.homes().hand_over(hand_over).await.map(drop).with_context(failed)
    }
}

/// Returns the step that moves the homes of a rebuilt region back, unless its successor has none at all.
pub fn offer(successor: &StatusResponse, region: &str) -> Option<Planned> {
    let own = find(successor, &successor.region)?;
    let purpose = format!("to give {region} its former homes and consumer groups back");
    (own.homes > 0 || !own.groups.is_empty())
        .then(|| Planned::command(&purpose, &own.region, format!("regions move-back {region}")))
}

/// Returns what was taken from a region, and has not moved since.
pub async fn taken_from(region: &str, client: &Client) -> Result<BTreeSet<Taken>> {
    let mut taken = homes_taken_from(region, client).await.context("read the changes of homes")?;
    taken.extend(groups_taken_from(region, client).await.context("read the moves of groups")?);
    Ok(taken)
}

async fn homes_taken_from(region: &str, client: &Client) -> Result<BTreeSet<Taken>> {
    // The newest epoch of each home, and true if it has begun with a takeover. Each shard has a copy of the records.
    let mut newest = BTreeMap::<Taken, (u32, bool)>::new();
    let mut ends = BTreeMap::<String, u32>::new();
    let types = Filter::new().types([class::RELEASED, class::ENDED]);
    let mut records = client.read_category(class::CATEGORY).filter(types).events();
    while let Some(record) = records.next().await.transpose()? {
        match class::Change::read(&record.stream, &record.kind, &record.payload) {
            Ok(class::Change::Released { category, stream, from, epoch, .. }) => {
                let home = stream.map_or(Taken::Category(category), Taken::Stream);
                let known = newest.entry(home).or_default();
                *known = (epoch, from.is_some_and(|from| from.as_str() == region)).max(*known);
            }
            Ok(class::Change::Ended { category, epoch }) => {
                let known = ends.entry(category).or_default();
                *known = epoch.max(*known);
            }
            _ => {}
        }
    }
    newest.retain(|home, (epoch, is_taken)| {
        let (Taken::Category(name) | Taken::Stream(name) | Taken::Group(name)) = home;
        let end = ends.get(name).or_else(|| ends.get(anabranch_core::event::category(name)));
        *is_taken && end.is_none_or(|end| *end < *epoch)
    });
    Ok(newest.into_keys().collect())
}

async fn groups_taken_from(region: &str, client: &Client) -> Result<BTreeSet<Taken>> {
    let (mut homed_there, mut taken) = (BTreeSet::new(), BTreeSet::new());
    let types = Filter::new().types([groups::STARTED, groups::HANDED_OVER]);
    let mut records = client.read_all().filter(types).events();
    while let Some(record) = records.next().await.transpose()? {
        // The other shards have copies.
        let name =
            groups::name_in(&record.stream).filter(|_| record.dot.origin.shard == ShardId(0));
        let Some(name) = name else { continue };
        let (home, is_forced) = match groups::Record::read(&record.kind, &record.payload) {
            Ok(groups::Record::Started { home, .. }) => (home, false),
            Ok(groups::Record::Changed {
                change: groups::Change::HandOver { home, is_forced },
                ..
            }) => (home.region, is_forced),
            _ => continue,
        };
        taken.remove(name);
        if home.as_str() == region {
            homed_there.insert(name.to_owned());
        } else if homed_there.remove(name) && is_forced {
            taken.insert(name.to_owned());
        }
    }
    let existing = client.groups().await?.into_iter().map(|summary| summary.group);
    Ok(existing.filter(|name| taken.contains(name)).map(Taken::Group).collect())
}
