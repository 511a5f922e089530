//! Meaning of a failed attempt: refused or not, by whom, and perhaps written all the same.

use std::io;
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::refusal::{Inactive, Unconfirmed};
use anabranch_core::{Context, Refusal};
use anabranch_proto::convert::{never_sent, read_refusal, refusal_of, sources};
use anabranch_proto::v1::refusal::Reason;
use tonic::{Code, ConnectError, Status};

use crate::append::{Appended, RetryKey};
use crate::error::{AppendError, ReadError};
use crate::plain::SPEAKS_TLS;

/// Failure of one attempt to append.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Asking again, or asking somebody else, gives the same answer.
    Final(AppendError),
    /// Nothing was written by this attempt; the same may succeed later.
    Later { error: AppendError, after: Duration },
    /// Nothing was written by this attempt: the home of the stream moves, or cannot be asked from this
    /// region. The region itself works.
    Homeless { error: AppendError },
    /// Nothing was written by this attempt: the region accepts no appends at all.
    Inactive { error: AppendError },
    /// Nothing was written by this attempt: the region does not hold what the session has seen.
    Behind { error: AppendError },
    /// Nothing was written by this attempt: a fallback region may not hold the payloads.
    Excluded(AppendError),
    /// Nothing was written by this attempt: the node does not lead.
    NotLeader { leader: String },
    /// Nothing was written by this attempt: the node cannot serve now, and says why. Another one may.
    Unable { why: String },
    /// The attempt never left: no connection.
    NotSent(Status),
    /// Nothing was written, and asking this node again gives the same: it and we are not set up for
    /// each other, or it has left its region.
    Misfit(Status),
    /// It may have been written.
    NoAnswer(Status),
    /// It may have been written, and no node of the region answers.
    Silent(Status),
}

/// Failure of one attempt to read.
#[derive(Debug)]
pub(crate) enum ReadFailure {
    /// Asking again gives the same answer.
    Final(ReadError),
    /// The node does not hold what the session holds.
    NotCaughtUp { missing: Context },
    /// A fallback region does not hold a payload that the call needs.
    Excluded(ReadError),
    /// The home of a stream or a group moves. The region itself works.
    Homeless(Status),
    /// The node asks for some time.
    Later { status: Status, after: Duration },
    /// The attempt never left: no connection.
    NotSent(Status),
    /// Asking this node again gives the same: it and we are not set up for each other, or it has left its
    /// region.
    Misfit(Status),
    /// Asking this node again gives the same: what it holds of this is damaged.
    Damaged(Status),
    /// The node went away.
    Broken(Status),
    /// No node of the region answers.
    Silent(Status),
}

/// Alerts by which a node says that it does not like our certificate, or that it wants one. It says
/// so before it reads anything else.
const CERTIFICATE_ALERTS: [&str; 8] = [
    "AccessDenied",
    "BadCertificate",
    "CertificateExpired",
    "CertificateRequired",
    "CertificateRevoked",
    "CertificateUnknown",
    "UnknownCA",
    "UnsupportedCertificate",
];

/// True if the node and we do not speak the same, or do not trust each other: nothing was read by it,
/// and a second attempt ends the same way.
///
/// TLS reports what it does not understand or believe as invalid data; so does our own look at the
/// first bytes of a connection without TLS. Words that are not known here count as doubt.
fn is_misfit(status: &Status) -> bool {
    let connecting = sources(status).any(|error| error.is::<ConnectError>());
    sources(status).filter_map(|error| error.downcast_ref::<io::Error>()).any(|error| {
        let text = error.to_string();
        let refused = text.strip_prefix("received fatal alert: ");
        error.kind() == io::ErrorKind::InvalidData
            && (connecting
                || text == SPEAKS_TLS
                || refused.is_some_and(|alert| CERTIFICATE_ALERTS.contains(&alert)))
    })
}

/// Codes that the transport and proxies also make, also after the server has acted.
///
/// RESOURCE_EXHAUSTED is among them: without a detail it may be HTTP/2's "enhance your calm".
fn from_transport(code: Code) -> bool {
    use Code::{
        Aborted, Cancelled, DataLoss, DeadlineExceeded, Internal, Ok, OutOfRange,
        ResourceExhausted, Unavailable, Unknown,
    };
    matches!(
        code,
        Ok | Cancelled
            | Unknown
            | DeadlineExceeded
            | ResourceExhausted
            | Aborted
            | OutOfRange
            | Internal
            | Unavailable
            | DataLoss
    )
}

/// Returns true if the request may have been carried out all the same.
pub(crate) fn is_in_doubt(status: &Status) -> bool {
    match refusal_of(status).and_then(|refusal| refusal.reason) {
        Some(reason) => matches!(reason, Reason::Unknown(_) | Reason::RegionsShort(_)),
        None => from_transport(status.code()) && !is_misfit(status) && !never_sent(status),
    }
}

fn ms(millis: u32) -> Duration {
    Duration::from_millis(millis.into())
}

fn rejected(status: &Status) -> AppendError {
    AppendError::Rejected { code: status.code(), message: status.message().to_owned() }
}

impl Failure {
    /// Returns the meaning of this failure in a fallback region. Residency is final only in the own region.
    pub(crate) fn in_fallback(self) -> Self {
        match self {
            Self::Final(error) if error.withheld().is_some() => Self::Excluded(error),
            other => other,
        }
    }

    /// Returns true if only the region's leader gives this answer.
    pub(crate) fn is_of_the_leader(&self) -> bool {
        use Failure::{Behind, Final, Homeless, Inactive, Later};
        matches!(self, Final(_) | Later { .. } | Homeless { .. } | Inactive { .. } | Behind { .. })
    }

    /// Returns true if a region that works also fails this way, when the stream's home does not.
    pub(crate) fn may_be_of_the_home(&self) -> bool {
        matches!(self, Self::NoAnswer(_) | Self::Unable { .. })
    }

    /// Reads what the server answered. `retry_key` names the append, for results that carry one.
    pub(crate) fn of(status: Status, retry_key: &RetryKey) -> Self {
        let Some(reason) = refusal_of(&status).and_then(|refusal| refusal.reason) else {
            return Self::without_detail(status);
        };
        match reason {
            Reason::Unknown(_) => Self::NoAnswer(status),
            Reason::Forgotten(forgotten) => {
                let until_unix_ms = forgotten.until_unix_ms;
                Self::Final(AppendError::Forgotten { until_unix_ms })
            }
            Reason::RegionsShort(short) => {
                let appended = short.appended.ok_or(()).and_then(|wire| {
                    Appended::from_wire(wire, retry_key.clone()).map(Box::new).map_err(|_| ())
                });
                let (wanted, reached, missing) = (short.wanted, short.reached, short.missing);
                match appended {
                    Ok(appended) => Self::Final(AppendError::RegionsShort {
                        wanted,
                        reached,
                        missing,
                        appended,
                    }),
                    // It was written, but where is not told: the retry's answer tells.
                    Err(()) => Self::NoAnswer(status),
                }
            }
            reason => match read_refusal(&status, reason) {
                Some(refusal) => Self::refused(refusal, status, retry_key),
                None => Self::without_detail(status),
            },
        }
    }

    /// Decides whether a refused append is worth another attempt, and where.
    fn refused(refusal: Refusal, status: Status, retry_key: &RetryKey) -> Self {
        match refusal {
            Refusal::NotLeader { leader } => Self::NotLeader { leader },
            Refusal::NoLeader { why } => Self::Unable { why: why.into_owned() },
            Refusal::NotMember { .. } => Self::Misfit(status),
            Refusal::NotCaughtUp { missing, waited } => {
                let region = retry_key.region.clone();
                Self::Behind { error: AppendError::NotCaughtUp { region, missing, waited } }
            }
            Refusal::NotHome { .. } | Refusal::HomeUnreachable { .. } => {
                Self::Homeless { error: refusal.into() }
            }
            Refusal::Inactive { .. } => Self::Inactive { error: refusal.into() },
            // A leader whose clock is wrong does not propose; another one may be elected.
            Refusal::HomeUnconfirmed { .. } | Refusal::ClockWrong { .. } => {
                Self::Later { error: refusal.into(), after: Duration::ZERO }
            }
            refusal => match refusal.retry_after() {
                Some(after) => Self::Later { error: refusal.into(), after },
                None => Self::Final(refusal.into()),
            },
        }
    }

    fn without_detail(status: Status) -> Self {
        if is_misfit(&status) {
            Self::Misfit(status)
        } else if never_sent(&status) {
            Self::NotSent(status)
        } else if from_transport(status.code()) && !planted::is(Bug::SilenceIsRefusal) {
            Self::NoAnswer(status)
        } else {
            Self::Final(rejected(&status))
        }
    }
}

impl ReadFailure {
    /// Does as [`Failure::in_fallback`].
    pub(crate) fn in_fallback(self) -> Self {
        match self {
            Self::Final(error) if error.withheld().is_some() => Self::Excluded(error),
            other => other,
        }
    }

    /// Reads what the server answered.
    pub(crate) fn of(status: Status) -> Self {
        match refusal_of(&status).and_then(|refusal| refusal.reason) {
            Some(Reason::Invalid(wrong)) => Self::Final(match wrong.read_withheld() {
                Some(withheld) => ReadError::Withheld(withheld),
                None => ReadError::Invalid { field: wrong.field, problem: wrong.problem },
            }),
            Some(Reason::NotCaughtUp(behind)) => {
                let missing = Context::try_from(behind.missing.unwrap_or_default());
                Self::NotCaughtUp { missing: missing.unwrap_or_default() }
            }
            Some(Reason::Overload(overload)) => {
                Self::Later { status, after: ms(overload.retry_after_ms) }
            }
            Some(Reason::NotHome(_) | Reason::HomeUnconfirmed(_)) => Self::Homeless(status),
            Some(Reason::NotMember(_)) => Self::Misfit(status),
            Some(Reason::RegionsShort(short)) if !short.missing.is_empty() => {
                let (wanted, reached, missing) = (short.wanted, short.reached, short.missing);
                Self::Final(ReadError::Unconfirmed(Unconfirmed { wanted, reached, missing }))
            }
            // Another node of the region says the same, and the region will for a while.
            Some(
                Reason::HomeUnreachable(_)
                | Reason::NotLoggedIn(_)
                | Reason::Denied(_)
                | Reason::Forgotten(_),
            ) => {
                let code = status.code();
                let message = status.message().to_owned();
                Self::Final(ReadError::Refused { code, message })
            }
            Some(reason) => match read_refusal(&status, reason) {
                Some(Refusal::WriteLost(lost)) => Self::Final(lost.into()),
                Some(Refusal::Group(refused)) => Self::Final(refused.into()),
                Some(Refusal::Inactive { why: Inactive::Sealed, .. }) => Self::Misfit(status),
                _ => Self::Broken(status),
            },
            None if is_misfit(&status) => Self::Misfit(status),
            None if status.code() == Code::DataLoss => Self::Damaged(status),
            None if never_sent(&status) => Self::NotSent(status),
            // The transport answers a message that is too large the same way each time.
            None if from_transport(status.code()) && status.code() != Code::OutOfRange => {
                Self::Broken(status)
            }
            None => {
                let code = status.code();
                let message = status.message().to_owned();
                Self::Final(ReadError::Refused { code, message })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_core::ProducerId;
    use anabranch_core::event::ProducerTag;
    use anabranch_proto::convert;
    use anabranch_proto::v1::refusal;
    use anabranch_proto::v1::refusal::producer_fault::Kind;

    fn read(status: Status) -> Failure {
        let tag = ProducerTag { id: ProducerId([1; 16]), epoch: 1, sequence: 5 };
        Failure::of(status, &RetryKey { region: "us".into(), tag, first_sent: None })
    }

    #[test]
    fn a_status_without_a_detail_is_a_refusal_only_if_no_transport_makes_it() {
        for code in 1..=16 {
            let code = Code::from_i32(code);
            let refused = matches!(read(Status::new(code, "")), Failure::Final(_));
            let certain = [
                Code::InvalidArgument,
                Code::NotFound,
                Code::AlreadyExists,
                Code::PermissionDenied,
                Code::FailedPrecondition,
                Code::Unimplemented,
                Code::Unauthenticated,
            ];
            assert_eq!(refused, certain.contains(&code), "{code:?}");
        }
    }

    #[test]
    fn details_decide_whatever_the_code() {
        let with = |reason| read(convert::refused(Code::Unavailable, "", reason));
        let led = |leader: &str| Reason::NotLeader(refusal::NotLeader { leader: leader.into() });
        assert!(matches!(with(led("")), Failure::Unable { .. }));
        assert!(matches!(with(led("b:1")), Failure::NotLeader { .. }));
        let left = Reason::NotMember(refusal::NotMember { node: 3 });
        assert!(matches!(with(left), Failure::Misfit(_)), "another node is asked");
        let unknown = Reason::Unknown(refusal::Unknown { waited_ms: 5 });
        assert!(matches!(with(unknown), Failure::NoAnswer(_)));
        let busy = refusal::Overload { what: "log".into(), retry_after_ms: 40, is_queue: false };
        let after = Duration::from_millis(40);
        assert!(
            matches!(with(Reason::Overload(busy)), Failure::Later { after: a, .. } if a == after)
        );
        let forgotten = with(Reason::Forgotten(refusal::Forgotten { until_unix_ms: 7 }));
        let Failure::Final(AppendError::Forgotten { until_unix_ms: 7 }) = forgotten else {
            panic!("{forgotten:?}");
        };
        let kind = Kind::Fenced as i32;
        let fenced = with(Reason::Producer(refusal::ProducerFault { kind, epoch: 3 }));
        let Failure::Final(AppendError::Refused(Refusal::Fenced { epoch: 3 })) = fenced else {
            panic!("{fenced:?}");
        };
        let clock = Reason::Clock(refusal::ClockFault { ahead_ms: 900, allowed_ms: 500 });
        assert!(matches!(with(clock), Failure::Later { .. }));
        let stream = "bed-1".into();
        let home = "us".into();
        let region = "eu".into();
        let away = refusal::HomeUnreachable { stream, home, epoch: 1, region };
        let away = with(Reason::HomeUnreachable(away));
        let Failure::Homeless { error } = away else { panic!("{away:?}") };
        let Some(Refusal::HomeUnreachable { home, region, .. }) = error.refusal() else {
            panic!("{error:?}");
        };
        assert_eq!((home.region.as_str(), region.as_str()), ("us", "eu"));
        // Durable but not described: not an error to believe, and never a refusal.
        let short = refusal::RegionsShort { wanted: 2, reached: 1, ..Default::default() };
        assert!(matches!(with(Reason::RegionsShort(short)), Failure::NoAnswer(_)));
    }
}
