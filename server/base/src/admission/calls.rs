//! Counts of calls of the API, by method and outcome. Metrics read them.

use std::time::Duration;

use anabranch_core::Durations;

/// Start of the path of every counted method. Service and method follow.
const PATH: &str = "/anabranch.v1.";

/// Ends of the paths of KurrentDB's calls, and the methods that they count as.
const KURRENTDB: [(&str, &str); 14] = [
    ("Streams/Append", "Events/Append"),
    ("Streams/Read", "Events/Read"),
    ("Streams/BatchAppend", "Events/AppendMany"),
    ("Streams/Delete", "Retention/Truncate"),
    ("Streams/Tombstone", "Retention/Truncate"),
    ("StreamsService/AppendSession", "Events/Append"),
    ("StreamsService/AppendRecords", "Events/Append"),
    ("PersistentSubscriptions/Read", "Groups/Fetch"),
    ("PersistentSubscriptions/Create", "Groups/Create"),
    ("PersistentSubscriptions/Update", "Groups/Change"),
    ("PersistentSubscriptions/Delete", "Groups/Change"),
    ("PersistentSubscriptions/ReplayParked", "Groups/Change"),
    ("PersistentSubscriptions/GetInfo", "Groups/Describe"),
    ("PersistentSubscriptions/List", "Groups/List"),
];

/// All methods with their services, the most frequent ones first.
const METHODS: [(&str, &str); 63] = [
    ("Events", "Append"),
    ("Events", "AppendMany"),
    ("Events", "Read"),
    ("Events", "ListStreams"),
    ("Groups", "Fetch"),
    ("Groups", "Settle"),
    ("Aggregates", "Operate"),
    ("Groups", "Claim"),
    ("Events", "Includes"),
    ("Workers", "Report"),
    ("Workers", "List"),
    ("Events", "GiveUp"),
    ("Groups", "Create"),
    ("Groups", "Change"),
    ("Groups", "List"),
    ("Groups", "Describe"),
    ("Groups", "ListKafka"),
    ("Groups", "Savepoint"),
    ("Transactions", "Prepare"),
    ("Transactions", "Decide"),
    ("Transactions", "InDoubt"),
    ("Timers", "List"),
    ("Aggregates", "Get"),
    ("Aggregates", "OperateMany"),
    ("Aggregates", "Prepare"),
    ("Aggregates", "Query"),
    ("Aggregates", "Watch"),
    ("Aggregates", "Changes"),
    ("Aggregates", "Define"),
    ("Aggregates", "Definitions"),
    ("Retention", "Truncate"),
    ("Retention", "SetRule"),
    ("Retention", "ListRules"),
    ("Retention", "Erasure"),
    ("Retention", "DeletedIds"),
    ("Residency", "Set"),
    ("Residency", "Remove"),
    ("Residency", "List"),
    ("Residency", "Waive"),
    ("Classes", "Get"),
    ("Classes", "List"),
    ("Classes", "Declare"),
    ("Classes", "HandOver"),
    ("Classes", "End"),
    ("Conflicts", "List"),
    ("Conflicts", "Subscribe"),
    ("Conflicts", "Resolve"),
    ("Conflicts", "Policies"),
    ("Conflicts", "SetPolicy"),
    ("Access", "Change"),
    ("Access", "List"),
    ("Access", "Explain"),
    ("Cluster", "Status"),
    ("Cluster", "Fingerprint"),
    ("Cluster", "ChangeMembership"),
    ("Cluster", "ChangeRegion"),
    ("Cluster", "Upgrade"),
    ("Cluster", "ConfirmClock"),
    // Only Kafka's clients call these.
    ("Events", "Fetch"),
    ("Kafka", "Metadata"),
    ("Kafka", "Groups"),
    ("Kafka", "Transactions"),
    ("Kafka", "Admin"),
];

/// A method of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Method(usize);

impl Method {
    /// `Events.Append`, for those that come without a path.
    pub const APPEND: Self = Self(0);
    /// `Groups.Fetch`, likewise.
    pub const FETCH: Self = Self(4);
    /// `Groups.Settle`, likewise.
    pub const SETTLE: Self = Self(5);
    /// `Aggregates.Operate`, likewise.
    pub const OPERATE: Self = Self(6);

    /// Returns the method with this path; `None` for services that are not ours, such as health checks.
    pub fn at(path: &str) -> Option<Self> {
        let of_kurrentdb = || {
            let (_, end) = path.rsplit_once('.')?;
            KURRENTDB.iter().find(|(known, _)| *known == end).map(|(_, ours)| *ours)
        };
        Self::named(path.strip_prefix(PATH).or_else(of_kurrentdb)?)
    }

    /// Returns the method with a name such as `Events/Append`.
    pub fn named(name: &str) -> Option<Self> {
        let (service, name) = name.split_once('/')?;
        METHODS.iter().position(|known| *known == (service, name)).map(Self)
    }

    /// Returns the name of the service, such as `Events`.
    pub fn service(self) -> &'static str {
        METHODS[self.0].0
    }

    /// Returns the name within the service, such as `Append`.
    pub fn name(self) -> &'static str {
        METHODS[self.0].1
    }
}

/// Outcome of a call, as seen by those who promise that the service is available. A greater one is worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// It succeeded.
    Ok,
    /// It was refused, and the caller has to change something.
    Refused,
    /// It was refused, because this node or its region could not serve it.
    Unavailable,
    /// It may have succeeded or not: there was no answer in time.
    Unknown,
}

impl Outcome {
    const ALL: [Self; 4] = [Self::Ok, Self::Refused, Self::Unavailable, Self::Unknown];

    /// Returns the name, as metrics show it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Refused => "refused",
            Self::Unavailable => "unavailable",
            Self::Unknown => "unknown",
        }
    }
}

/// Durations of all calls, by method and outcome.
#[derive(Debug)]
pub struct Calls([[Durations; Outcome::ALL.len()]; METHODS.len()]);

impl Default for Calls {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Default::default()))
    }
}

impl Calls {
    /// Counts a call that has ended.
    pub fn count(&self, method: Method, outcome: Outcome, took: Duration) {
        self.0[method.0][outcome as usize].count(took);
    }

    /// Returns the durations of all methods that were ever called, with every outcome.
    pub fn all(&self) -> impl Iterator<Item = (Method, Outcome, &Durations)> {
        let called = self
            .0
            .iter()
            .enumerate()
            .filter(|(_, outcomes)| outcomes.iter().any(|durations| durations.total() > 0));
        called.flat_map(|(nth, outcomes)| {
            let of = move |(outcome, durations)| (Method(nth), outcome, durations);
            Outcome::ALL.into_iter().zip(outcomes).map(of)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_method_of_the_api_is_counted() {
        let mut wanted = BTreeSet::new();
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/anabranch/v1");
        for file in std::fs::read_dir(folder).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let mut service = "";
            for line in text.lines() {
                if let Some(rest) = line.strip_prefix("service ") {
                    service = rest.trim_end_matches(" {");
                } else if let Some(rest) = line.strip_prefix("  rpc ") {
                    let name = rest.split('(').next().unwrap();
                    wanted.insert((service.to_owned(), name.to_owned()));
                    let method = Method::at(&format!("/anabranch.v1.{service}/{name}"));
                    let method = method.unwrap_or_else(|| panic!("{service}.{name} is missing"));
                    assert_eq!((method.service(), method.name()), (service, name));
                }
            }
        }
        let first_of_kafka = Method::named("Events/Fetch").unwrap();
        assert_eq!(first_of_kafka.0, wanted.len(), "a method was removed");
        assert_eq!(Method::at("/grpc.health.v1.Health/Check"), None);
        assert_eq!((Method::APPEND.service(), Method::APPEND.name()), ("Events", "Append"));
        assert_eq!(Method::named("Aggregates/Operate"), Some(Method::OPERATE));
    }

    #[test]
    fn a_method_that_was_called_shows_every_outcome() {
        let calls = Calls::default();
        assert_eq!(calls.all().count(), 0);
        calls.count(Method::APPEND, Outcome::Unavailable, Duration::from_millis(3));
        let shown: Vec<_> = calls.all().map(|(_, outcome, all)| (outcome, all.total())).collect();
        let [ok, refused, unavailable, unknown] = Outcome::ALL;
        assert_eq!(shown, [(ok, 0), (refused, 0), (unavailable, 1), (unknown, 0)]);
    }
}
