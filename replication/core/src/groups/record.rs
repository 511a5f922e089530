//! Records: the events by which a group changes. They are binary, because there is one for each batch of
//! events that is handled.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};

use super::reason::first;
use super::stored::{get_dot, get_home, get_text, put_dot, put_home};
use super::{Reason, Settings, Update};
use crate::class::Home;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::Event;
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::stamp::Stamp;

/// Longest name of a group, in bytes.
pub const NAME_BYTES: usize = 100;

const PREFIX: &str = "$group-";
/// Bytes of the longest name of a stream.
const STREAM_BYTES: usize = 512;
const VERSION: u8 = 1;
/// Bytes that are enough for most encoded receipts.
const RECEIPT_BYTES: usize = 64;

/// Type of the event that creates or resets a group.
pub const STARTED: &str = "GroupStarted";
const DELETED: &str = "GroupDeleted";
pub(crate) const SETTLED: &str = "GroupSettled";
/// Type of the record that gives a group another home.
pub const HANDED_OVER: &str = "GroupHandedOver";
const REPLAYED: &str = "GroupReplayed";
const DROPPED: &str = "GroupDropped";
const UPDATED: &str = "GroupUpdated";
const GAP_FOUND: &str = "GroupGapFound";
const GAP_ACCEPTED: &str = "GroupGapAccepted";

const DONE: u8 = 0;
const RETRY: u8 = 1;
const PARK: u8 = 2;

/// Returns true if a group may have this name.
pub fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Returns the name of the group whose records a stream holds, if it holds any.
pub fn name_in(stream: &str) -> Option<&str> {
    stream.strip_prefix(PREFIX)?.split('/').next()
}

/// Returns the stream with all records of a group but its settlements.
pub fn stream_of(group: &str) -> String {
    format!("{PREFIX}{group}")
}

/// Right to settle one attempt to handle an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The event.
    pub dot: Dot,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// First number of the origin that is passed with the event. Those before the event are not for the
    /// group. So settled events leave no gaps between them.
    pub from: Seq,
    /// Hash of the event's stream and stamp (`groups::lane`).
    pub(super) lane: u64,
    /// Start of the group under which it was given. The number of the filter is XORed into it.
    pub(super) start: u64,
}

/// End of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The event is handled, or need not be.
    Done,
    /// The event comes again after a pause, and its stream waits. After the last attempt it is parked.
    Retry(Reason),
    /// The event is put aside, and its stream continues.
    Park(Reason),
}

/// Change that an operator or a leader makes to a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Another region becomes the home.
    HandOver {
        /// Next home.
        home: Home,
        /// True if the next home writes this, without the present one.
        is_forced: bool,
    },
    /// These parked events are handed out again.
    Replay(BTreeSet<Dot>),
    /// These parked events are forgotten.
    Drop(BTreeSet<Dot>),
    /// The settings change.
    Update(Update),
    /// Retention has deleted an event that the group had not handled.
    Gap {
        /// Time of the deletion.
        deleted: Stamp,
        /// Stream of the event.
        stream: String,
    },
    /// The gaps so far are no longer reported.
    AcceptGap,
}

/// Event in a stream of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The group is created or reset.
    Started {
        /// Number among the starts and deletions under this name.
        number: u32,
        /// Settings.
        settings: Settings,
        /// First home.
        home: RegionName,
        /// Events that the group leaves out.
        after: Context,
    },
    /// The group is deleted.
    Deleted {
        /// Number among the starts and deletions under this name.
        number: u32,
    },
    /// An operator changes the group.
    Changed {
        /// Start of the group that is meant.
        start: u64,
        /// The change.
        change: Change,
    },
    /// Attempts end.
    Settled(Vec<(Receipt, Outcome)>),
}

impl Receipt {
    /// Returns the bytes that a member gets.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(RECEIPT_BYTES);
        self.put(&mut out);
        out.into()
    }

    /// Encodes many receipts, which then share one buffer.
    pub fn encode_all(receipts: &[Self]) -> impl Iterator<Item = Bytes> + use<> {
        let mut out = Vec::with_capacity(receipts.len() * RECEIPT_BYTES);
        let put = |receipt: &Self| {
            let start = out.len();
            receipt.put(&mut out);
            out.len() - start
        };
        let lengths: Vec<_> = receipts.iter().map(put).collect();
        let mut out = Bytes::from(out);
        lengths.into_iter().map(move |length| out.split_to(length))
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Shared::of(&bytes)?.receipt(bytes)
    }

    /// Decodes many receipts. The part that neighbours share is read once.
    pub fn decode_all(all: Vec<Bytes>) -> Result<Vec<Self>, DecodeError> {
        let mut receipts = Vec::with_capacity(all.len());
        let mut last: Option<Shared> = None;
        for bytes in all {
            let shared = match &last {
                Some(shared) if bytes.starts_with(&shared.bytes) => shared,
                _ => last.insert(Shared::of(&bytes)?),
            };
            receipts.push(shared.receipt(bytes)?);
        }
        Ok(receipts)
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.put_byte(VERSION);
        self.put_shared(out);
        self.put_own(out);
    }

    /// Writes the part that neighbours in a record mostly share.
    fn put_shared(&self, out: &mut Vec<u8>) {
        out.put_u64(self.start);
        self.dot.origin.encode(out);
    }

    fn put_own(&self, out: &mut Vec<u8>) {
        out.put_varint(self.dot.seq.0);
        out.put_varint(self.dot.seq.0 - self.from.0);
        out.put_varint(self.attempt.into());
        out.put_u64(self.lane);
    }

    fn get_own(start: u64, origin: Origin, reader: &mut Reader) -> Result<Self, DecodeError> {
        let seq = reader.varint("number")?;
        let before = reader.varint("events before")?;
        if before >= seq {
            return Err(DecodeError::Invalid { what: "events before", value: before });
        }
        let attempt = reader.varint("attempt")?.try_into().unwrap_or(u32::MAX);
        let dot = Dot { origin, seq: Seq(seq) };
        Ok(Self { dot, attempt, from: Seq(seq - before), lane: reader.u64("lane")?, start })
    }
}

/// Beginning of an encoded receipt, which its neighbours mostly share.
struct Shared {
    bytes: Bytes,
    start: u64,
    origin: Origin,
}

impl Shared {
    fn of(receipt: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = versioned(receipt.clone())?;
        let start = reader.u64("start")?;
        let origin = Origin::decode(&mut reader)?;
        Ok(Self { bytes: receipt.slice(..receipt.len() - reader.remaining()), start, origin })
    }

    /// Reads a receipt that begins with these bytes.
    fn receipt(&self, mut bytes: Bytes) -> Result<Receipt, DecodeError> {
        bytes.advance(self.bytes.len());
        let mut reader = Reader::new(bytes);
        let receipt = Receipt::get_own(self.start, self.origin.clone(), &mut reader)?;
        reader.finish("receipt").map(|()| receipt)
    }
}

impl Record {
    /// Returns the event that records this for a group.
    pub fn event(&self, group: &str) -> Event {
        let stream = self.stream(group);
        let mut payload = vec![VERSION];
        let kind = self.put(&mut payload).to_owned();
        Event { stream, id: None, kind, metadata: BTreeMap::new(), payload: payload.into() }
    }

    /// Returns the settings that the record gives its group, if it has any.
    pub fn settings(&self) -> Option<&Settings> {
        match self {
            Self::Started { settings, .. }
            | Self::Changed { change: Change::Update(Update { settings, .. }), .. } => {
                Some(settings)
            }
            _ => None,
        }
    }

    /// Returns the stream that the record belongs in.
    pub(crate) fn stream(&self, group: &str) -> String {
        let mut stream = stream_of(group);
        // All regions settle for a regional group at once. In one stream, that would count as conflicts.
        if let Self::Settled(settled) = self
            && let Some((first, _)) = settled.first()
        {
            stream += &format!("/{}", first.dot.origin.region);
        }
        stream
    }

    /// Writes the payload, and returns the type of the event.
    fn put(&self, out: &mut Vec<u8>) -> &'static str {
        match self {
            Self::Started { number, settings, home, after } => {
                out.put_u32(*number);
                settings.encode(out);
                home.encode(out);
                after.encode(out);
                STARTED
            }
            Self::Deleted { number } => {
                out.put_u32(*number);
                DELETED
            }
            Self::Changed { start, change: Change::HandOver { home, is_forced } } => {
                out.put_u64(*start);
                put_home(home, out);
                out.put_byte((*is_forced).into());
                HANDED_OVER
            }
            Self::Changed {
                start,
                change: change @ (Change::Replay(which) | Change::Drop(which)),
            } => {
                out.put_u64(*start);
                out.put_varint(which.len() as u64);
                which.iter().for_each(|dot| put_dot(dot, out));
                if matches!(change, Change::Drop(_)) { DROPPED } else { REPLAYED }
            }
            Self::Changed { start, change: Change::Update(update) } => {
                out.put_u64(*start);
                out.put_u32(update.number);
                update.settings.encode(out);
                out.put_byte(update.edition);
                update.again_after.iter().for_each(|after| after.encode(out));
                UPDATED
            }
            Self::Changed { start, change: Change::Gap { deleted, stream } } => {
                out.put_u64(*start);
                out.put_u64(deleted.0);
                out.put_slice_with_len(stream.as_bytes());
                GAP_FOUND
            }
            Self::Changed { start, change: Change::AcceptGap } => {
                out.put_u64(*start);
                GAP_ACCEPTED
            }
            Self::Settled(settled) => {
                put_settled(settled, out);
                SETTLED
            }
        }
    }

    /// Reads an event in a stream of a group.
    ///
    /// # Errors
    /// If the event changes nothing. That is so in every region.
    pub fn read(kind: &str, payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = versioned(Bytes::copy_from_slice(payload))?;
        let record = match kind {
            STARTED => Self::Started {
                number: reader.u32("number")?,
                settings: Settings::decode(&mut reader)?,
                home: RegionName::decode(&mut reader)?,
                after: Context::decode(&mut reader)?,
            },
            DELETED => Self::Deleted { number: reader.u32("number")? },
            SETTLED => Self::Settled(get_settled(&mut reader)?),
            _ => Self::Changed {
                start: reader.u64("start")?,
                change: get_change(kind, &mut reader)?,
            },
        };
        reader.finish("record of a group").map(|()| record)
    }
}

fn versioned(bytes: Bytes) -> Result<Reader, DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.byte("version")? {
        VERSION => Ok(reader),
        other => Err(DecodeError::Invalid { what: "version", value: other.into() }),
    }
}

fn get_change(kind: &str, reader: &mut Reader) -> Result<Change, DecodeError> {
    let dots = |reader: &mut Reader| -> Result<BTreeSet<Dot>, DecodeError> {
        match reader.count("events", Origin::ENCODED_MIN)? {
            count @ ..=super::PARKED_MAX => (0..count).map(|_| get_dot(reader)).collect(),
            count => Err(DecodeError::Invalid { what: "number of events", value: count as u64 }),
        }
    };
    match kind {
        HANDED_OVER => {
            Ok(Change::HandOver { home: get_home(reader)?, is_forced: reader.byte("force")? > 0 })
        }
        REPLAYED => dots(reader).map(Change::Replay),
        DROPPED => dots(reader).map(Change::Drop),
        UPDATED => Ok(Change::Update(Update {
            number: reader.u32("number")?,
            settings: Settings::decode(reader)?,
            edition: reader.byte("edition")?,
            again_after: (!reader.is_empty()).then(|| Context::decode(reader)).transpose()?,
        })),
        GAP_FOUND => Ok(Change::Gap {
            deleted: Stamp(reader.u64("stamp")?),
            stream: first(&get_text(reader)?, STREAM_BYTES).to_owned(),
        }),
        GAP_ACCEPTED => Ok(Change::AcceptGap),
        _ => Err(DecodeError::Text { what: "type of a record" }),
    }
}

fn put_settled(settled: &[(Receipt, Outcome)], out: &mut Vec<u8>) {
    for run in settled.chunk_by(|(one, _), (next, _)| {
        (one.start, &one.dot.origin) == (next.start, &next.dot.origin)
    }) {
        run[0].0.put_shared(out);
        out.put_varint(run.len() as u64);
        for (receipt, outcome) in run {
            receipt.put_own(out);
            let (kind, reason) = match outcome {
                Outcome::Done => (DONE, None),
                Outcome::Retry(reason) => (RETRY, Some(reason)),
                Outcome::Park(reason) => (PARK, Some(reason)),
            };
            out.put_byte(kind);
            if let Some(reason) = reason {
                out.put_slice_with_len(reason.text().as_bytes());
            }
        }
    }
}

fn get_settled(reader: &mut Reader) -> Result<Vec<(Receipt, Outcome)>, DecodeError> {
    let reason = |reader: &mut Reader| get_text(reader).map(|text| Reason::stored(&text));
    let mut settled = Vec::new();
    while !reader.is_empty() {
        let start = reader.u64("start")?;
        let origin = Origin::decode(reader)?;
        let count = reader.count("receipts", 12)?;
        settled.reserve(count);
        for _ in 0..count {
            let receipt = Receipt::get_own(start, origin.clone(), reader)?;
            let outcome = match reader.byte("outcome")? {
                DONE => Outcome::Done,
                RETRY => Outcome::Retry(reason(reader)?),
                PARK => Outcome::Park(reason(reader)?),
                other => return Err(DecodeError::Invalid { what: "outcome", value: other.into() }),
            };
            settled.push((receipt, outcome));
        }
    }
    Ok(settled)
}
