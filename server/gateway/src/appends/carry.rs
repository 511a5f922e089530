//! Carries appends to the region that is their streams' home, and answers those that other regions carry
//! here.
//!
//! The leader of a shard has gossip sessions with all regions, so the leader carries. Any node of the home
//! may get the append. It treats the append like one of its own clients: it checks it against its own
//! limits, admits it, and passes it on to its region's leader. The outcome goes back unchanged. If the
//! answer is lost on the way, the outcome is as unknown as that of an append that was passed on within a
//! region ([`forward`]).

mod fence;
mod relay;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_core::atlas::access;
use anabranch_core::class::Home;
use anabranch_core::event::category;
use anabranch_core::refusal::Invalid;
use anabranch_core::{Refusal, RegionName, ShardId};
use anabranch_gossip::{Answer, AskError, BoxFuture, NotReady, Refusal as NotTaken};
use anabranch_proto::carried::{self, Carried, CarriedAppend};
use anabranch_proto::{internal, v1};
use anabranch_shard::{Shard, founders_as_answer};
use bytes::Bytes;
pub(crate) use fence::Fence;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::residency::check_receiver;
#[cfg(doc)]
use crate::forward;
use crate::{Append, AppendError, Appended, Appends, Call, Failed, Gateway, WeakGateway, wire};

/// Function that answers a call of the public API that the named region has passed to this one. The gateway
/// itself knows no calls.
pub type AnswerCall =
    fn(Gateway, RegionName, internal::Call, Duration) -> BoxFuture<'static, Result<Bytes, Status>>;

/// Largest number of regions that an append is carried to: the home, and the next home if the stream has
/// moved by then. The limit ends a loop between two regions that each take the other for the home.
pub const HOPS_MAX: u32 = 2;

/// Number of characters of a stream's name in a message.
const NAME_TOLD: usize = 80;

/// Time to wait before the next attempt while too many appends are under way to the home.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// One step of an append towards its home.
struct Leg<'a> {
    to: &'a RegionName,
    /// Number of regions that the append was carried to before.
    hops: u32,
}

/// Refuses because the home of `stream` cannot be asked from region `own`. Nothing was written.
fn unreachable(stream: &str, home: &Home, own: &RegionName, why: impl Display) -> Refusal {
    let why = format!(
        "{stream:.NAME_TOLD$} is homed in {}, epoch {}, which cannot be asked from {own}: {why}; ask a \
         region that sees {}, or here when this one does",
        home.region, home.epoch, home.region
    );
    let stream = stream.to_owned();
    Refusal::HomeUnreachable { stream, home: home.clone(), region: own.clone(), why }
}

impl Appends {
    /// Appends in the home of `stream`, through the session that this node has with it because it leads
    /// `shard`. The append was carried to `hops` regions before. It is written after everything that this
    /// region holds, as it would be here.
    ///
    /// The answer is the home's, but it names this region's leader: that is where this region's clients go
    /// next time.
    /// # Errors
    /// The home's own; or one that says that the append was never sent, or that its outcome is unknown.
    #[anabranch_base::boxed]
    pub async fn append_in_region(
        &self,
        shard: &Shard,
        stream: &str,
        home: &Home,
        append: Append,
        hops: u32,
        deadline: Instant,
    ) -> Result<Appended, Failed> {
        let leg = Leg { to: &home.region, hops };
        let result = self.carry(shard, stream, home, append, leg, deadline).await;
        self.gateway.carried().count_to(&home.region, result.is_ok());
        if let Err(error) = &result {
            tracing::debug!(home = %home.region, %error, "not appended at home");
        }
        Ok(result?)
    }

    async fn carry(
        &self,
        shard: &Shard,
        stream: &str,
        home: &Home,
        mut append: Append,
        Leg { to, hops }: Leg<'_>,
        deadline: Instant,
    ) -> Result<Appended, AppendError> {
        let own = self.gateway.identity().region();
        check_receiver(shard, &append, &home.region)?;
        let Some(gossip) = self.gateway.gossip() else {
            return Err(Refusal::no_leader("this node is starting").into());
        };
        let began = Instant::now();
        let within = deadline.saturating_duration_since(began);
        append.seen.merge(&shard.state().frontier());
        append.seen_within = Some(within);
        let question = CarriedAppend { hops: hops + 1, request: wire::append(append) }.encode();
        let answer = gossip.ask(to, shard.id(), question, within).await;
        let answer = answer.map_err(|error| of_ask(&error, stream, home, own, began.elapsed()))?;
        let leader = self.gateway.leader_of(shard).unwrap_or_default();
        outcome(answer, stream, home, own, &leader, began.elapsed())
    }

    /// Returns what answers the appends and questions that other regions carry here. Once the gateway is
    /// gone, or stops, the answer is that it is not ready. Calls of the public API go to `answer_call`.
    pub fn answerer(&self, answer_call: AnswerCall) -> Arc<dyn Answer> {
        Arc::new(Answerer { gateway: self.gateway.downgrade(), answer_call })
    }

    /// Appends what another region carries here, like an append of this region's own clients.
    async fn handle_carried(
        &self,
        from: &RegionName,
        shard: &Shard,
        carried: CarriedAppend,
        within: Duration,
    ) -> Result<v1::AppendResponse, Failed> {
        let CarriedAppend { hops, request } = carried;
        if hops > HOPS_MAX {
            return Err(too_far(hops).into());
        }
        self.gateway.carried().count_from(from);
        tracing::trace!(%from, hops, events = request.events.len(), "carried here");
        if request
            .events
            .iter()
            .any(|event| [access::STREAM, access::AUDIT].contains(&category(&event.stream)))
        {
            return Err(Invalid::of(
                "events.stream",
                "each region writes access and audit in its own name",
            )
            .into());
        }
        // The region that the client has called has checked and recorded it.
        let pass = self.gateway.access().pass_of_node(Caller::Region(from.clone()), "");
        let call = Call { hops, ..Call::new(pass, Some(within)).checked().to(shard) };
        let appended = self.submit(call, wire::read_append(request)?).await?;
        Ok(wire::appended(appended))
    }
}

/// Numbers of appends that were carried since this node started, by region.
#[derive(Debug, Default)]
pub struct Tally(Mutex<BTreeMap<String, Counts>>);

/// Numbers of appends that were carried to and from a region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Appends carried there, because that region is the home.
    pub to: u64,
    /// Appends carried there that were not acknowledged.
    pub failed: u64,
    /// Appends carried here from there.
    pub from: u64,
}

impl Tally {
    pub fn of(&self, region: &str) -> Counts {
        self.0.lock().get(region).copied().unwrap_or_default()
    }

    fn count_to(&self, region: &RegionName, acknowledged: bool) {
        self.count(region, |carried| {
            carried.to += 1;
            carried.failed += u64::from(!acknowledged);
        });
    }
    fn count_from(&self, region: &RegionName) {
        self.count(region, |carried| carried.from += 1);
    }
    // Only members are homes, and only regions with a certificate ask, so the map stays small.
    fn count(&self, region: &RegionName, change: impl FnOnce(&mut Counts)) {
        change(self.0.lock().entry(region.to_string()).or_default());
    }
}

/// Answers for a gateway without keeping it: gossip has this, and the gateway has gossip.
struct Answerer {
    gateway: WeakGateway,
    answer_call: AnswerCall,
}

impl Answer for Answerer {
    fn answer<'a>(
        &'a self,
        from: &'a RegionName,
        shard: ShardId,
        question: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<Bytes, NotReady>> {
        Box::pin(async move {
            let gateway = self.gateway.upgrade().ok_or(NotReady)?;
            if gateway.is_stopping() {
                return Err(NotReady);
            }
            let shard = gateway.shards().get(shard);
            Ok(match (Carried::decode(question), shard) {
                (Err(error), _) => {
                    let unreadable = Invalid::of("request", error.to_string());
                    carried::appended(Err(Failed::from(unreadable).into()))
                }
                (Ok(_), Err(_)) => return Err(NotReady),
                // Guests and sealed regions only read. A new member may know of its admission before this node.
                (Ok(Carried::Append(_) | Carried::HandOver(_) | Carried::Rights(_)), Ok(shard))
                    if !shard.region(|region| region.regions().contains(from)) =>
                {
                    return Err(NotReady);
                }
                (Ok(Carried::Append(append)), Ok(shard)) => {
                    let appended = gateway
                        .appends()
                        .gateway
                        .appends()
                        .handle_carried(from, shard, append, within)
                        .await;
                    carried::appended(appended.map_err(Into::into))
                }
                (Ok(Carried::Call(call)), Ok(_)) => {
                    let answer = self.answer_call;
                    carried::answered(answer(gateway.clone(), from.clone(), call, within).await)
                }
                (Ok(Carried::Keys(names)), Ok(shard)) => {
                    carried::answered(shard.keys_for(from, &names))
                }
                (Ok(Carried::Testimony), Ok(shard)) => carried::answered(Ok(shard.testimony())),
                (Ok(Carried::Confirm(bundles)), Ok(shard)) => {
                    carried::answered(shard.confirm(bundles).await)
                }
                (Ok(Carried::Snapshot(asked)), Ok(shard)) => {
                    carried::answered(shard.give_snapshot(from, asked).await)
                }
                (Ok(Carried::Payloads(asked)), Ok(shard)) => {
                    carried::answered(shard.give_payloads(from, asked).await)
                }
                (Ok(Carried::Founders), Ok(shard)) => {
                    shard.region(|region| founders_as_answer(region.founders()))
                }
                (Ok(Carried::HandOver(token)), Ok(shard)) => carried::answered(
                    gateway.admin().hand_over(from, shard, token, within).await.map_err(Into::into),
                ),
                (Ok(Carried::Rights(asked)), Ok(shard)) => {
                    let passed = gateway.appends().handle_asked(from, shard, asked, within).await;
                    carried::rights_passed(passed.map_err(Into::into))
                }
            })
        })
    }
}

/// Reads what the home answered after `waited`, for clients of region `own`, whose leader is at `leader`.
fn outcome(
    answer: Bytes,
    stream: &str,
    home: &Home,
    own: &RegionName,
    leader: &str,
    waited: Duration,
) -> Result<Appended, AppendError> {
    match carried::read_appended(answer) {
        Ok(Ok(response)) => {
            let appended = wire::read_appended(response)?;
            Ok(Appended { leader: leader.to_owned(), ..appended })
        }
        Ok(Err(status)) => {
            Err(from_home(*wire::read_failed(&status).error, stream, home, own, leader))
        }
        // The append may have been written.
        Err(error) => {
            let why = format!("the answer of home region {} {error}", home.region);
            Err(AppendError::lost(why, waited))
        }
    }
}

/// Returns why the home has not acknowledged an append, without the addresses of its nodes. Clients of
/// another region cannot use those.
fn from_home(
    error: AppendError,
    stream: &str,
    home: &Home,
    own: &RegionName,
    leader: &str,
) -> AppendError {
    let refusal = match error {
        AppendError::Refused(refusal) => refusal,
        AppendError::RegionsShort { wanted, reached, mut appended } => {
            leader.clone_into(&mut appended.leader);
            return AppendError::RegionsShort { wanted, reached, appended };
        }
        error => return error,
    };
    AppendError::Refused(match refusal {
        Refusal::NotLeader { .. } | Refusal::NoLeader { .. } => {
            Refusal::no_leader(format!("home region {}: {refusal}", home.region))
        }
        Refusal::NotCaughtUp { .. } | Refusal::Inactive { .. } | Refusal::WriteLost(_) => {
            unreachable(stream, home, own, refusal)
        }
        // These two speak of "this region". An operator must not apply their remedy to the region that the client called.
        Refusal::Forgetful { why, .. } => {
            unreachable(stream, home, own, format!("the home answers {why:?}"))
        }
        Refusal::ClockWrong { off, allowed, why } => {
            Refusal::ClockWrong { off, allowed, why: format!("home region {}: {why}", home.region) }
        }
        // A client is told the region that it asked.
        Refusal::HomeUnreachable { stream, home, why, .. } => {
            Refusal::HomeUnreachable { stream, home, region: own.clone(), why }
        }
        refusal => refusal,
    })
}

/// Refuses an append that was carried to too many regions.
fn too_far(hops: u32) -> Refusal {
    Refusal::no_leader(format!(
        "the home of the stream moves: the append was forwarded to {hops} regions, at most {HOPS_MAX} are \
         allowed"
    ))
}

/// Returns why the home has not answered after `waited`: it could not be asked from region `own`, or the
/// answer was lost.
fn of_ask(
    error: &AskError,
    stream: &str,
    home: &Home,
    own: &RegionName,
    waited: Duration,
) -> AppendError {
    let refusal = match error {
        AskError::TooLong { bytes, limit } => too_long(error, *limit, *bytes),
        AskError::Refused { reason: NotTaken::TooLong { limit }, .. } => {
            too_long(error, *limit as usize, 0)
        }
        AskError::TooMany { region, .. } | AskError::Refused { region, reason: NotTaken::Busy } => {
            Refusal::queue_full(&format!("under way to home region {region}"), RETRY_AFTER)
        }
        AskError::NoSession { .. }
        | AskError::OutOfTime { .. }
        | AskError::NotSent { .. }
        | AskError::Refused { reason: NotTaken::NotReady | NotTaken::Late, .. } => {
            unreachable(stream, home, own, error)
        }
        AskError::NoAnswer { .. } => {
            return AppendError::late(format!("the home: {error}"), waited);
        }
        AskError::Lost { .. } | AskError::Answer { .. } => {
            return AppendError::lost(format!("the home: {error}"), waited);
        }
    };
    refusal.into()
}

fn too_long(error: &AskError, limit: usize, actual: usize) -> Refusal {
    Invalid::new("events", error.to_string(), limit as u64, actual as u64).into()
}

#[cfg(test)]
mod tests {
    use anabranch_core::Context;
    use anabranch_proto::convert;
    use anabranch_proto::v1::refusal::{HomeUnreachable, Reason};
    use tonic::Code;

    use super::*;

    const STREAM: &str = "bed-1";

    fn us() -> RegionName {
        RegionName::new("us").unwrap()
    }

    fn eu() -> RegionName {
        RegionName::new("eu").unwrap()
    }

    fn home() -> Home {
        Home { region: us(), epoch: 3 }
    }

    fn reason(status: &Status) -> Reason {
        convert::refusal_of(status).and_then(|refusal| refusal.reason).expect("it says why")
    }

    #[test]
    fn only_what_may_have_been_begun_is_unknown_and_the_rest_may_be_tried_again() {
        let region = us;
        let within = Duration::from_secs(1);
        let broken = || Box::new(std::io::Error::other("broken"));
        let refused = |reason| AskError::Refused { region: region(), reason };
        let undecodable = anabranch_core::DecodeError::Invalid { what: "kind of reply", value: 9 };
        let not_sent = |reason: &Reason| {
            let of = HomeUnreachable {
                stream: "bed-1".into(),
                home: "us".into(),
                epoch: 3,
                region: "eu".into(),
            };
            *reason == Reason::HomeUnreachable(of)
        };
        let busy = |reason: &Reason| matches!(reason, Reason::Overload(o) if o.retry_after_ms > 0);
        let invalid = |reason: &Reason| matches!(reason, Reason::Invalid(i) if i.limit == 5);
        let unknown = |reason: &Reason| matches!(reason, Reason::Unknown(u) if u.waited_ms == 7);
        type Says<'a> = &'a dyn Fn(&Reason) -> bool;
        let cases: Vec<(AskError, Code, Says<'_>)> = vec![
            (AskError::NoSession { region: region() }, Code::Unavailable, &not_sent),
            (AskError::OutOfTime { region: region(), within }, Code::Unavailable, &not_sent),
            (
                AskError::NotSent { region: region(), source: broken() },
                Code::Unavailable,
                &not_sent,
            ),
            (refused(NotTaken::NotReady), Code::Unavailable, &not_sent),
            (refused(NotTaken::Late), Code::Unavailable, &not_sent),
            (AskError::TooMany { region: region(), limit: 5 }, Code::ResourceExhausted, &busy),
            (refused(NotTaken::Busy), Code::ResourceExhausted, &busy),
            (AskError::TooLong { bytes: 6, limit: 5 }, Code::InvalidArgument, &invalid),
            (refused(NotTaken::TooLong { limit: 5 }), Code::InvalidArgument, &invalid),
            (AskError::NoAnswer { region: region(), within }, Code::DeadlineExceeded, &unknown),
            (AskError::Lost { region: region(), source: broken() }, Code::Unavailable, &unknown),
            (
                AskError::Answer { region: region(), source: undecodable },
                Code::Unavailable,
                &unknown,
            ),
        ];
        for (error, code, says) in cases {
            let begun = error.may_have_been_begun();
            let told = error.to_string();
            let failed = of_ask(&error, STREAM, &home(), &eu(), Duration::from_millis(7));
            assert_eq!(matches!(failed, AppendError::Unknown { .. }), begun, "{told}");
            let status = Status::from(failed);
            assert_eq!(status.code(), code, "{told}: {status:?}");
            assert!(says(&reason(&status)), "{told}: {status:?}");
        }
    }

    #[test]
    fn a_homes_answer_names_no_node_of_the_home() {
        let told =
            |answer| outcome(answer, STREAM, &home(), &eu(), "eu-1:1", Duration::from_millis(7));
        let refused = |refusal: Refusal| {
            let answer = carried::appended(Err(Failed::from(refusal).into()));
            match told(answer).unwrap_err() {
                AppendError::Refused(refusal) => refusal,
                other => panic!("{other:?}"),
            }
        };
        let origin = anabranch_core::Origin {
            region: us(),
            incarnation: anabranch_core::Incarnation(1),
            shard: ShardId(0),
        };
        let first = anabranch_core::Dot { origin, seq: anabranch_core::Seq(4) };
        let response = v1::AppendResponse {
            first: Some((&first).into()),
            events: 2,
            leader: "us-1:1".into(),
            ..Default::default()
        };
        let appended = told(carried::appended(Ok(response.clone()))).unwrap();
        assert_eq!((appended.events, &appended.first, &*appended.leader), (2, &first, "eu-1:1"));

        let refusal = refused(Refusal::NotLeader { leader: "us-2:1".into() });
        let Refusal::NoLeader { why } = refusal else { panic!("{refusal:?}") };
        assert!(why.starts_with("home region us: this node is not the leader"), "{why}");

        let asia = Home { region: RegionName::new("asia").unwrap(), epoch: 4 };
        let far = refused(unreachable(STREAM, &asia, &us(), "there is no session"));
        let Refusal::HomeUnreachable { home, region, .. } = far else { panic!("{far:?}") };
        assert_eq!((home.region.as_str(), region.as_str()), ("asia", "eu"));

        let missing = Context::new();
        let behind = refused(Refusal::NotCaughtUp { missing, waited: RETRY_AFTER });
        let Refusal::HomeUnreachable { home, region, .. } = behind else { panic!("{behind:?}") };
        assert_eq!((home.region.as_str(), region.as_str()), ("us", "eu"));

        let appended = Box::new(appended);
        let short = AppendError::RegionsShort { wanted: 3, reached: 2, appended };
        let of_home = AppendError::RegionsShort {
            wanted: 3,
            reached: 2,
            appended: Box::new(wire::read_appended(response).unwrap()),
        };
        assert_eq!(told(carried::appended(Err(of_home.into()))).unwrap_err(), short);

        let full = Refusal::too_many("bytes", RETRY_AFTER);
        assert_eq!(refused(full.clone()), full);

        let lost = told(Bytes::new()).unwrap_err();
        let AppendError::Unknown { waited, .. } = lost else { panic!("{lost:?}") };
        assert_eq!(waited, Duration::from_millis(7));
    }

    #[test]
    fn trouble_in_the_home_is_not_reported_as_that_of_the_callers_region() {
        let told = |refusal: Refusal| {
            let AppendError::Refused(told) = from_home(refusal.into(), STREAM, &home(), &eu(), "")
            else {
                panic!("a refusal must stay a refusal")
            };
            told
        };
        let why = "this region's disks were rolled back".to_owned();
        let rolled_back = told(Refusal::Forgetful { region: eu(), theirs: 9, ours: 7, why });
        assert!(
            matches!(&rolled_back, Refusal::HomeUnreachable { home: of, region, .. } if *of == home() && *region == eu()),
            "{rolled_back:?}"
        );
        assert!(rolled_back.to_string().contains("the home answers \"this region's disks"));

        let (off, allowed) = (Duration::from_secs(9), Duration::from_secs(1));
        let clock = |why: &str| Refusal::ClockWrong { off, allowed, why: why.to_owned() };
        assert_eq!(told(clock("it is behind")), clock("home region us: it is behind"));
    }

    #[test]
    fn the_longest_append_there_is_can_be_carried() {
        let longest = anabranch_core::Limits::DEFAULT.message_bytes();
        let request = v1::AppendRequest::default();
        let head = CarriedAppend { hops: u32::MAX, request }.encode().len();
        // The length of what is inside takes up to four bytes more.
        assert!(longest + head + 4 <= anabranch_gossip::Tuning::DEFAULT.question_bytes);
    }
}
