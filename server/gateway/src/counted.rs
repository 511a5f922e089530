//! Counts the calls of every protocol, with their outcomes.

use std::error::Error;

use anabranch_base::admission::{Admission, Calls, Method, Outcome};
use anabranch_core::atlas::access::Limit;
use anabranch_proto::convert::refusal_of;
use anabranch_proto::v1::refusal::Reason;
use tokio::time::Instant;
use tonic::{Code, Status};

/// A call that counts when it is dropped. If its caller gives up first, its outcome is unknown.
pub struct Counted {
    method: Method,
    began: Instant,
    outcome: Outcome,
    admission: Admission,
}

impl Counted {
    /// Begins to measure a call.
    pub fn begin(admission: &Admission, method: Method) -> Self {
        Self {
            method,
            began: Instant::now(),
            outcome: Outcome::Unknown,
            admission: admission.clone(),
        }
    }

    /// Ends a call that has succeeded, or failed with a status.
    pub fn end(self, failure: Option<&Status>) {
        self.end_as(failure.map_or(Outcome::Ok, outcome_of));
    }

    /// Ends a call with this outcome.
    pub fn end_as(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let calls: &Calls = self.admission.calls();
        calls.count(self.method, self.outcome, self.began.elapsed());
    }
}

/// Returns the outcome that a status stands for. The reason in it says more than its code.
pub fn outcome_of(status: &Status) -> Outcome {
    // A status in the words of another protocol has ours as its source.
    if let Some(ours) = status.source().and_then(|source| source.downcast_ref::<Status>()) {
        return outcome_of(ours);
    }
    match (refusal_of(status).and_then(|refusal| refusal.reason), status.code()) {
        (Some(Reason::Unknown(_) | Reason::RegionsShort(_)), _) => Outcome::Unknown,
        (Some(Reason::Forgetful(_)), _) => Outcome::Unavailable,
        // A quota that is used up says nothing about the service.
        (Some(Reason::Overload(full)), _) if full.what.parse::<Limit>().is_ok() => Outcome::Refused,
        (_, Code::Ok) => Outcome::Ok,
        (_, Code::DeadlineExceeded | Code::Unknown | Code::Cancelled) => Outcome::Unknown,
        (_, Code::Unavailable | Code::ResourceExhausted | Code::Internal | Code::DataLoss) => {
            Outcome::Unavailable
        }
        _ => Outcome::Refused,
    }
}

#[cfg(test)]
mod tests {
    use anabranch_proto::convert::refused;
    use anabranch_proto::v1::refusal;

    use super::*;

    #[test]
    fn only_mistakes_of_the_caller_count_as_refused() {
        let with = |code, reason| refused(code, "no", reason);
        let leader = String::new();
        let busy =
            refusal::Overload { what: "commands".to_owned(), retry_after_ms: 100, is_queue: false };
        let unknown = || Reason::Unknown(refusal::Unknown { waited_ms: 100 });
        let forgetful = refusal::Forgetful::default();
        for (status, outcome) in [
            (Status::invalid_argument("a name is too long"), Outcome::Refused),
            (Status::failed_precondition("another revision"), Outcome::Refused),
            (with(Code::FailedPrecondition, Reason::Forgetful(forgetful)), Outcome::Unavailable),
            (
                with(Code::Unavailable, Reason::NotLeader(refusal::NotLeader { leader })),
                Outcome::Unavailable,
            ),
            (with(Code::ResourceExhausted, Reason::Overload(busy)), Outcome::Unavailable),
            (with(Code::DeadlineExceeded, unknown()), Outcome::Unknown),
            (with(Code::Unavailable, unknown()), Outcome::Unknown),
        ] {
            assert_eq!(outcome_of(&status), outcome, "{status}");
        }
    }
}
