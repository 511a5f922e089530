//! System streams: those whose name begins with `$`.
//!
//! Admission, apply, permissions, sharding, import and the replay of lost events each match [`SystemStream`] without a `_` arm. So a new kind
//! does not compile until all of them have decided about it.

/// Type of the event that deletes the earlier events of its stream.
pub const DELETED: &str = "$stream-deleted";
/// Type of the event that also closes its stream for good.
pub const TOMBSTONED: &str = "$stream-tombstoned";

/// Returns true if events of this type delete the earlier ones of their stream.
pub fn is_marker(kind: &str) -> bool {
    kind == DELETED || kind == TOMBSTONED
}

/// Kind of a system stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemStream<'a> {
    /// Votes about the member regions.
    Regions,
    /// Users, roles and quotas.
    Access,
    /// The audit log.
    Audit,
    /// Signs of life of a region.
    Heartbeat,
    /// Aggregate definitions of this category.
    Definition(&'a str),
    /// Conflict policies of this category.
    Policy(&'a str),
    /// Homes of this category.
    Home(&'a str),
    /// Residency rules of this category.
    Residency(&'a str),
    /// Schemas of this category.
    Schema(&'a str),
    /// The kind of Kafka topic that this category is, and its state.
    Topic(&'a str),
    /// The number of partitions of a log topic, as an export carries it.
    Partitions,
    /// Retention rules and deletions.
    Retention,
    /// Metadata of another stream.
    Metadata,
    /// A subject that was forgotten.
    Forgotten,
    /// Records of the consumer group with this name.
    Group(&'a str),
    /// A savepoint of consumer groups.
    Savepoint,
    /// A two-phase append.
    Prepared,
    /// A scheduled event.
    Timer,
    /// Holds on all timers.
    TimerHolds,
    /// Groups and transactions of Kafka's and KurrentDB's clients, and claims to new groups and transactional ids.
    ProtocolState,
    /// A name that has no meaning to the store.
    Unknown,
}

impl<'a> SystemStream<'a> {
    /// Returns the kind of a stream, or `None` for a user's stream.
    #[inline]
    pub fn of(stream: &'a str) -> Option<Self> {
        stream.starts_with('$').then(|| Self::parse(stream))
    }

    fn parse(stream: &'a str) -> Self {
        match stream.split_once('-').map_or((stream, None), |(category, id)| (category, Some(id))) {
            ("$regions", None) => Self::Regions,
            ("$access", None) => Self::Access,
            ("$audit", _) => Self::Audit,
            ("$heartbeat", _) => Self::Heartbeat,
            ("$definition", Some(category)) => Self::Definition(category),
            ("$conflicts", Some(category)) => Self::Policy(category),
            ("$class", Some(category)) => Self::Home(category),
            ("$residency", Some(category)) => Self::Residency(category),
            ("$schema", Some(category)) => Self::Schema(category),
            ("$kafka.category" | "$kafka.homed" | "$kafka.topic", Some(category)) => {
                Self::Topic(category)
            }
            ("$kafka.partitions", Some(_)) => Self::Partitions,
            ("$retention", Some(_)) => Self::Retention,
            ("$forgotten", Some(_)) => Self::Forgotten,
            ("$group", Some(id)) => Self::Group(id.split_once('/').map_or(id, |(name, _)| name)),
            ("$savepoint", Some(_)) => Self::Savepoint,
            ("$prepared", Some(_)) => Self::Prepared,
            ("$timer", Some(_)) => Self::Timer,
            ("$timers", None) => Self::TimerHolds,
            (
                "$kafka.group" | "$kafka.home" | "$kafka.transaction" | "$kafka.staged"
                | "$kafka.commit" | "$kafka.promised" | "$subscription" | "$owner.claim",
                _,
            ) => Self::ProtocolState,
            _ if stream.starts_with("$$") => Self::Metadata,
            _ => Self::Unknown,
        }
    }

    /// Returns the category that the stream declares something for. Each user of that category may read the stream.
    pub fn declares(self) -> Option<&'a str> {
        use SystemStream::*;
        match self {
            Definition(of) | Policy(of) | Home(of) | Residency(of) | Schema(of) | Topic(of) => {
                Some(of)
            }
            Regions | Access | Audit | Heartbeat | Retention | Metadata | Forgotten | Group(_)
            | Savepoint | Prepared | Timer | TimerHolds | ProtocolState | Partitions | Unknown => {
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SystemStream::{self, *};
    use crate::atlas::{access, members};
    use crate::declared::Declare;
    use crate::{aggregate, class, conflict, groups, kafka, prepared, retention, subject};

    #[test]
    fn knows_the_streams_that_each_feature_writes() {
        for (first, rest, kind) in [
            (members::STREAM, "", Regions),
            (access::STREAM, "", Access),
            (access::AUDIT, "-eu", Audit),
            (access::HEARTBEAT, "-eu", Heartbeat),
            (aggregate::Definition::CATEGORY, "-cart", Definition("cart")),
            (conflict::Declaration::CATEGORY, "-cart", Policy("cart")),
            (class::CATEGORY, "-cart", Home("cart")),
            (crate::residency::PREFIX, "cart", Residency("cart")),
            ("$schema", "-cart", Schema("cart")),
            (kafka::kind::DECLARED, "-cart", Topic("cart")),
            (kafka::kind::HOMED, "-cart", Topic("cart")),
            (crate::topic::PREFIX, "cart", Topic("cart")),
            ("$kafka.partitions", "-cart", Partitions),
            (retention::PREFIX, "cart", Retention),
            (retention::SETTINGS_PREFIX, "cart-1", Metadata),
            (subject::STREAM_PREFIX, "p1", Forgotten),
            ("$group", "-night-shift/7", Group("night-shift")),
            (groups::SAVEPOINT_PREFIX, "a", Savepoint),
            (prepared::PREFIX, "a/eu", Prepared),
            (crate::timer::PREFIX, "cart-1/a", Timer),
            (crate::timer::holds::STREAM, "", TimerHolds),
            (kafka::GROUP_PREFIX, "a/eu", ProtocolState),
            (kafka::TRANSACTION_PREFIX, "a/eu", ProtocolState),
            (kafka::PROMISED_PREFIX, "a-0/eu", ProtocolState),
        ] {
            assert_eq!(SystemStream::of(&[first, rest].concat()), Some(kind));
        }
    }

    #[test]
    fn a_similar_name_has_no_meaning() {
        for stream in ["$", "$access-1", "$regions-eu", "$class", "$classes-a", "$group"] {
            assert_eq!(SystemStream::of(stream), Some(Unknown), "{stream}");
        }
        assert_eq!(SystemStream::of("group-$1"), None);
    }
}
