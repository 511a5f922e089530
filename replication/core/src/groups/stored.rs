//! Groups in checkpoints, and the parts that records share with them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Dots, Failed, Former, Gaps, Group, Groups, Settings, Start, Updates};
use crate::class::Home;
use crate::codec::{DecodeError, Put, Reader};
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Flag of settings that end with the facts of another protocol.
const IS_FOREIGN: u8 = 2;
const IS_PAUSED: u8 = 4;
/// Mark of a group that ends with its updates and gaps. Any other group has 1.
const IS_CHANGED: u8 = 2;
/// Flags of a failed event. A delayed one ends with its delay.
const IS_PARKED: u8 = 1;
const IS_DELAYED: u8 = 2;

impl Groups {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.starts.len() as u64);
        for (name, start) in &self.starts {
            out.put_slice_with_len(name.as_bytes());
            out.put_u32(start.number);
            out.put_u64(start.stamp.0);
            out.put_u64(start.id);
            let group = self.groups.get(name);
            let changed = group.filter(|group| {
                group.updates != Updates::default() || group.gaps != Gaps::default()
            });
            out.put_byte(if changed.is_some() { IS_CHANGED } else { group.is_some().into() });
            group.iter().for_each(|group| group.encode(out));
            changed.iter().for_each(|group| group.encode_changes(out));
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut groups = Self::default();
        for _ in 0..reader.count("groups", 22)? {
            let name = get_text(reader)?;
            let start = Start {
                number: reader.u32("number")?,
                stamp: Stamp(reader.u64("stamp")?),
                id: reader.u64("start")?,
            };
            let mark = reader.byte("group")?;
            if mark > 0 {
                let mut group = Group::decode(start, reader)?;
                if mark == IS_CHANGED {
                    group.decode_changes(reader)?;
                }
                groups.groups.insert(name.clone(), group);
            }
            groups.starts.insert(name, start);
        }
        Ok(groups)
    }
}

impl Group {
    fn encode(&self, out: &mut Vec<u8>) {
        self.settings.encode(out);
        put_home(&self.home, out);
        self.passed.encode(out);
        out.put_varint(self.version);
        out.put_varint(self.replays);
        out.put_varint(self.failed.len() as u64);
        for (dot, failed) in &self.failed {
            put_dot(dot, out);
            out.put_u64(failed.lane);
            out.put_u32(failed.attempts);
            let is_delayed = !failed.delay.is_zero();
            out.put_byte(
                if failed.is_parked { IS_PARKED } else { 0 }
                    | if is_delayed { IS_DELAYED } else { 0 },
            );
            out.put_slice_with_len(failed.reason.text().as_bytes());
            out.put_u64(failed.stamp.0);
            if is_delayed {
                out.put_u32(failed.delay.as_millis().try_into().unwrap_or(u32::MAX));
            }
        }
    }

    fn encode_changes(&self, out: &mut Vec<u8>) {
        let Updates { last: (number, stamp), first_attempts, former } = &self.updates;
        out.put_u32(*number);
        out.put_u64(stamp.0);
        out.put_u32(first_attempts.unwrap_or(0));
        out.put_varint(former.len() as u64);
        for Former { settings, passed, is_continued } in former {
            settings.encode(out);
            passed.encode(out);
            out.put_byte((*is_continued).into());
        }
        let Gaps { newest: (deleted, stream), accepted } = &self.gaps;
        out.put_u64(deleted.0);
        out.put_slice_with_len(stream.as_bytes());
        out.put_u64(accepted.0);
    }

    fn decode_changes(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let last = (reader.u32("number")?, Stamp(reader.u64("stamp")?));
        let first_attempts = Some(reader.u32("attempts")?).filter(|_| last != Default::default());
        let former = (0..reader.count("former filters", 14)?).map(|_| {
            let (settings, passed) = (Settings::decode(reader)?, Dots::decode(reader)?);
            Ok(Former { settings, passed, is_continued: reader.byte("progress")? > 0 })
        });
        let former = former.collect::<Result<_, DecodeError>>()?;
        self.updates = Updates { last, first_attempts, former };
        let newest = (Stamp(reader.u64("stamp")?), get_text(reader)?);
        self.gaps = Gaps { newest, accepted: Stamp(reader.u64("stamp")?) };
        Ok(())
    }

    fn decode(start: Start, reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut group = Self {
            start: start.id,
            started: start.stamp,
            updates: Updates::default(),
            gaps: Gaps::default(),
            settings: Settings::decode(reader)?,
            home: get_home(reader)?,
            passed: Dots::decode(reader)?,
            version: reader.varint("version")?,
            replays: reader.varint("replays")?,
            failed: BTreeMap::new(),
        };
        for _ in 0..reader.count("failed events", Origin::ENCODED_MIN)? {
            let dot = get_dot(reader)?;
            let lane = reader.u64("lane")?;
            let attempts = reader.u32("attempts")?;
            let flags = reader.byte("parked")?;
            let reason = super::Reason::stored(&get_text(reader)?);
            let stamp = Stamp(reader.u64("stamp")?);
            let delay_ms = if flags & IS_DELAYED == 0 { 0 } else { reader.u32("delay")? };
            let delay = Duration::from_millis(delay_ms.into());
            let is_parked = flags & IS_PARKED > 0;
            let failed = Failed { lane, attempts, is_parked, reason, stamp, delay };
            if !(failed.is_parked && planted::is(Bug::ParkedNotInCheckpoint)) {
                group.failed.insert(dot, failed);
            }
        }
        Ok(group)
    }
}

impl Settings {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice_with_len(self.category.as_bytes());
        for list in [&self.types, &self.stream_prefixes] {
            out.put_varint(list.len() as u64);
            list.iter().for_each(|text| out.put_slice_with_len(text.as_bytes()));
        }
        out.put_byte(
            u8::from(self.is_regional)
                | if self.foreign.is_empty() { 0 } else { IS_FOREIGN }
                | if self.is_paused { IS_PAUSED } else { 0 },
        );
        out.put_u32(self.timeout.as_millis().try_into().unwrap_or(u32::MAX));
        out.put_u32(self.attempts);
        if !self.foreign.is_empty() {
            out.put_slice_with_len(self.foreign.as_bytes());
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let list = |reader: &mut Reader| -> Result<Vec<String>, DecodeError> {
            (0..reader.count("filter", 1)?).map(|_| get_text(reader)).collect()
        };
        let category = get_text(reader)?;
        let types = list(reader)?;
        let stream_prefixes = list(reader)?;
        let flags = reader.byte("scope")?;
        Ok(Self {
            category,
            types,
            stream_prefixes,
            is_regional: flags & !(IS_FOREIGN | IS_PAUSED) > 0,
            is_paused: flags & IS_PAUSED > 0,
            timeout: Duration::from_millis(reader.u32("time-out")?.into()),
            attempts: reader.u32("attempts")?,
            foreign: if flags & IS_FOREIGN == 0 { String::new() } else { get_text(reader)? },
        })
    }
}

pub(super) fn get_text(reader: &mut Reader) -> Result<String, DecodeError> {
    Ok(reader.text("text of a group")?.as_str().to_owned())
}

pub(super) fn put_dot(dot: &Dot, out: &mut Vec<u8>) {
    dot.origin.encode(out);
    out.put_varint(dot.seq.0);
}

pub(super) fn get_dot(reader: &mut Reader) -> Result<Dot, DecodeError> {
    Ok(Dot { origin: Origin::decode(reader)?, seq: Seq(reader.varint("number")?) })
}

pub(super) fn put_home(home: &Home, out: &mut Vec<u8>) {
    home.region.encode(out);
    out.put_u32(home.epoch);
}

pub(super) fn get_home(reader: &mut Reader) -> Result<Home, DecodeError> {
    Ok(Home { region: RegionName::decode(reader)?, epoch: reader.u32("epoch")? })
}
