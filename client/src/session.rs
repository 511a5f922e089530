//! Sessions: everything that a client has written and seen.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::refusal::WriteLost;
use anabranch_core::{Context, DecodeError, Origin, Seq, SessionToken};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Session of a client. Every region that the client uses first catches up with everything that the
/// client has written and seen.
///
/// So reads include these events, and new appends come after them in every region. A revision that an
/// append expects means the events that the client has read.
///
/// The client updates the session from every answer, and sends it with every request. As a token, it
/// means the same in every region. So you can pass it on with a user's next request: take the
/// [`token`](Self::token) after the last call, and [`merge`](Self::merge) it into the client that serves
/// the next request. Clones share one session.
///
/// If a region is lost, its last events may not have reached any other region. A session that was given
/// such events gets [`NotCaughtUp`](crate::AppendError::NotCaughtUp) in other regions until the lost
/// region is back. Once that region is sealed, it gets [`WriteLost`] instead, which names the events.
/// [`Client::give_up`](crate::Client::give_up) continues without them.
#[derive(Debug, Clone, Default)]
pub struct Session {
    token: Arc<Mutex<SessionToken>>,
    /// Last event of each origin that was given up, with the time of that.
    given_up: Arc<Mutex<BTreeMap<Origin, (Seq, Instant)>>>,
}

/// Error for bytes that are not a session token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("these bytes are not a session token")]
pub struct BadToken {
    /// Description of the problem.
    #[from]
    source: DecodeError,
}

impl Session {
    /// Returns an empty session.
    pub fn new() -> Self {
        Self::default()
    }
    /// Returns the session as bytes, to store or to pass on.
    pub fn token(&self) -> Bytes {
        self.token.lock().encode()
    }
    /// Adds everything that another session has seen.
    ///
    /// # Errors
    /// [`BadToken`]; the session is then unchanged.
    pub fn merge(&self, token: &[u8]) -> Result<(), BadToken> {
        let other = SessionToken::decode(Bytes::copy_from_slice(token))?;
        self.token.lock().context.merge(&other.context);
        Ok(())
    }
    /// Replaces the session with `token`. An empty token gives an empty session.
    ///
    /// # Errors
    /// [`BadToken`]; the session is then unchanged.
    pub fn replace(&self, token: &[u8]) -> Result<(), BadToken> {
        let token = match token {
            [] => SessionToken::default(),
            bytes => SessionToken::decode(Bytes::copy_from_slice(bytes))?,
        };
        *self.token.lock() = token;
        Ok(())
    }
    /// Removes events that are lost, and keeps everything else that the session has seen.
    pub fn give_up(&self, lost: &WriteLost) {
        let mut token = self.token.lock();
        let seen = token.context.seq(&lost.first.origin);
        if seen >= lost.first.seq {
            self.given_up.lock().insert(lost.first.origin.clone(), (seen, Instant::now()));
        }
        lost.remove_from(&mut token.context);
    }

    /// Returns the events that were given up after `since`, or ever.
    pub(crate) fn given_up_after(&self, since: Option<Instant>) -> Context {
        let given_up = self.given_up.lock();
        let later = given_up.iter().filter(|(_, (_, at))| Some(*at) > since);
        later.map(|(origin, (seq, _))| (origin.clone(), *seq)).collect()
    }
    /// Returns the token for a request that was decided at `decided`. It includes the events that were given up since.
    pub(crate) fn to_send_as_of(&self, decided: Option<Instant>) -> Bytes {
        let mut context = self.seen();
        context.merge(&self.given_up_after(decided));
        if context.is_empty() { Bytes::new() } else { SessionToken { context }.encode() }
    }
    pub(crate) fn seen(&self) -> Context {
        self.token.lock().context.clone()
    }
    /// Returns the token for a request, which has no bytes if the session is empty.
    pub(crate) fn to_send(&self) -> Bytes {
        let token = self.token.lock();
        if token.context.is_empty() { Bytes::new() } else { token.encode() }
    }
    /// Adds the token of an answer. An empty token adds nothing.
    pub(crate) fn merge_answer(&self, token: &Bytes) -> Result<(), DecodeError> {
        if token.is_empty() {
            return Ok(());
        }
        let other = SessionToken::decode(token.clone())?;
        self.token.lock().context.merge(&other.context);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_core::{Dot, Incarnation, RegionName, ShardId};
    use std::time::Duration;

    fn token(region: &str, seq: u64) -> Bytes {
        let region = RegionName::new(region).unwrap();
        let origin = Origin { region, incarnation: Incarnation(1), shard: ShardId(0) };
        SessionToken { context: [(origin, Seq(seq))].into_iter().collect() }.encode()
    }

    #[test]
    fn a_session_only_grows_unless_it_is_replaced() {
        let session = Session::new();
        assert!(session.to_send().is_empty(), "an empty session has nothing to wait for");
        session.merge(&token("eu", 5)).unwrap();
        session.clone().merge(&token("eu", 3)).unwrap();
        assert_eq!(session.token(), token("eu", 5), "clones share it, and it never goes back");
        session.replace(&token("us", 1)).unwrap();
        assert_eq!(session.token(), token("us", 1));
        assert!(session.merge(b"junk").is_err());
        assert_eq!(session.token(), token("us", 1));
        session.replace(b"").unwrap();
        assert!(session.to_send().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_earlier_decision_needs_the_events_that_were_given_up() {
        let session = Session::new();
        session.merge(&token("eu", 5)).unwrap();
        let origin = session.seen().iter().next().unwrap().0.clone();
        let lost = |first| WriteLost {
            first: Dot { origin: origin.clone(), seq: Seq(first) },
            last: Seq(9),
        };
        let before = Some(Instant::now());
        tokio::time::advance(Duration::from_secs(1)).await;
        session.give_up(&lost(6));
        assert!(session.given_up_after(before).is_empty(), "the session has not seen these");
        session.give_up(&lost(4));
        assert_eq!(session.to_send_as_of(before), token("eu", 5));
        assert_eq!(session.to_send_as_of(None), token("eu", 5));
        assert_eq!(session.to_send_as_of(Some(Instant::now())), token("eu", 3));
    }
}
