//! The aggregates that a session has read, for `--observed`.
//!
//! The session's own token cannot tell that. After any write, it covers all earlier events of the region, also those that
//! the session has never read. So the tokens of the reads are kept in a second file.

use std::path::PathBuf;

use anabranch_client::{Aggregate, AppendError, Appended, Session};
use anabranch_core::SessionToken;
use anabranch_server::hex::{from_hex, to_hex};
use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::commands::kept::{self, KeptSession};

/// Number of streams that are remembered.
const STREAMS_MAX: usize = 1000;

/// Aggregates that a session has read, the oldest first.
pub struct Observed {
    file: Option<PathBuf>,
    reads: Vec<Read>,
}

#[derive(Serialize, Deserialize)]
struct Read {
    stream: String,
    /// Token of the read and of the session's writes since, in hexadecimal digits.
    token: String,
    /// Number of the stream's events in the token. `None` once the session has written after an event that it has not read.
    events: Option<u64>,
}

impl Observed {
    /// Loads the reads of an open session. Leaves out those of an earlier session with the same file.
    pub fn of(kept: &KeptSession, session: &Session) -> Result<Self> {
        let file = kept.file().map(|file| file.with_added_extension("read"));
        let load =
            |file| kept::load(file, "list of reads", |json| Ok(serde_json::from_slice(json)?));
        let mut reads: Vec<Read> =
            file.as_deref().map(load).transpose()?.flatten().unwrap_or_default();
        let seen = SessionToken::decode(session.token())?.context;
        reads.retain(|read| read.token().is_some_and(|token| seen.covers(&token.context)));
        Ok(Self { file, reads })
    }

    /// Notes an aggregate that was shown.
    pub fn read(&mut self, Aggregate { stream, session_token, events, .. }: &Aggregate) {
        if self.file.is_some() {
            self.reads.retain(|read| read.stream != *stream);
            self.reads.drain(..self.reads.len().saturating_sub(STREAMS_MAX - 1));
            let (stream, token) = (stream.clone(), to_hex(session_token));
            self.reads.push(Read { stream, token, events: Some(*events) });
        }
    }

    /// Notes the event that the session has written, if it has, and saves the reads.
    pub fn wrote(mut self, stream: &str, outcome: &Result<Appended, AppendError>) {
        let read = self.reads.iter_mut().find(|read| read.stream == stream);
        let (Some(read), Ok(appended)) = (read, outcome) else { return };
        let mut token = read.token().unwrap_or_default();
        if !token.context.covers_dot(&appended.first) {
            token.context.advance(&appended.first.origin, appended.first.seq);
            read.token = to_hex(&token.encode());
            let follows = |events: &u64| appended.revision_of(stream) == Some(*events);
            read.events = read.events.filter(follows).map(|events| events + 1);
        }
        if let Err(error) = self.save() {
            eprintln!("error: the session's reads were not updated: {error:#}");
        }
    }

    /// Returns the token of what the session has seen of a stream. An index needs a list that the session has read.
    pub fn token(&self, stream: &str, session: &Session, has_index: bool) -> Result<Bytes> {
        match self.reads.iter().find(|read| read.stream == stream) {
            Some(Read { events: None, .. }) => bail!(
                "nothing was written: others changed {} before the session's last write to it; run `aggregate get` with \
                 the session again, or name elements by their ids",
                crate::commands::print::clean(stream)
            ),
            Some(read) => Ok(read.token().unwrap_or_default().encode()),
            None => {
                ensure!(
                    session.token() != Session::new().token(),
                    "nothing was written: the session has seen nothing; run `aggregate get` with it first"
                );
                ensure!(
                    !has_index,
                    "nothing was written: the session has not read the aggregate of {}; run `aggregate get` with it \
                     first, or name elements by their ids",
                    crate::commands::print::clean(stream)
                );
                Ok(session.token())
            }
        }
    }

    /// Saves the reads beside the session's file.
    pub fn save(&self) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        kept::replace(file, &serde_json::to_vec(&self.reads)?)
    }
}

impl Read {
    fn token(&self) -> Option<SessionToken> {
        SessionToken::decode(from_hex(&self.token)?).ok()
    }
}
