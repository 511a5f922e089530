//! The regions in which an aggregate may be shown.
//!
//! This follows from the labels of the events in the aggregate, not from the present rule. A fold passes over a withheld
//! event, so that other streams go on. The aggregate is then incomplete until that event is deleted.

use anabranch_core::aggregate::{Definition, Origins, State};
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::refusal::Withheld;
use anabranch_core::residency::Holders;
use anabranch_core::{Context, EventView, RegionName};

use super::cache::Foldable;
use super::losers::History;

/// First byte of a stored state with resident events. Their holders follow. No state has these versions.
const HELD: u8 = 0xfe;
const WITHHELD: u8 = 0xff;
/// First byte of a stored state with a [`History`], which follows. It comes before the holders.
const HISTORY: u8 = 0xfd;

/// Regions that may see an aggregate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Residence {
    /// None of its events is resident.
    #[default]
    Anywhere,
    /// Only these regions may hold all of its payloads.
    Held(Holders),
    /// It lacks a payload of these holders, so no one may see it.
    Withheld(Holders),
}

impl Residence {
    /// Refuses an aggregate that is incomplete, or that one of the regions on its `way` to the caller may not hold.
    pub fn check(&self, stream: &str, way: &[RegionName]) -> Result<(), Withheld> {
        match self {
            Self::Anywhere => Ok(()),
            Self::Held(holders) if way.iter().all(|region| holders.contains(region)) => Ok(()),
            Self::Held(holders) | Self::Withheld(holders) => {
                Err(Withheld { stream: stream.to_owned(), holders: holders.clone() })
            }
        }
    }

    /// Notes an event that counts in the aggregate.
    pub(super) fn take(&mut self, event: &EventView) {
        let Some(holders) = event.holders() else { return };
        let common = match self {
            Self::Anywhere => Some(holders.clone()),
            Self::Held(known) | Self::Withheld(known) => known.intersection(&holders),
        };
        *self = match (&*self, common) {
            (Self::Withheld(_), None) => return,
            (Self::Anywhere | Self::Held(_), Some(common)) if !event.is_withheld() => {
                Self::Held(common)
            }
            (_, common) => Self::Withheld(common.unwrap_or(holders)),
        };
    }
}

/// The merged fields of a stream, with their residence.
pub(super) struct Merged {
    pub(super) state: State,
    pub(super) residence: Residence,
    /// Kept only if the definition has a list, or ignores losers.
    pub(super) history: History,
}

impl Foldable for Merged {
    fn blank(definition: &Definition) -> Self {
        Self {
            state: State::new(definition),
            residence: Residence::Anywhere,
            history: History::default(),
        }
    }
    fn hollow(&self, definition: &Definition) -> Self {
        let mut hollow = Self { residence: self.residence.clone(), ..Self::blank(definition) };
        hollow.state.skip(self.state.events());
        hollow
    }
    fn memory(&self) -> usize {
        self.state.memory()
    }
    fn settle(&mut self, definition: &Definition, stable: &Context) {
        self.state.settle(definition, stable);
    }
    fn encode(&self, out: &mut Vec<u8>) {
        if !self.history.latest.is_empty() {
            out.put(&[HISTORY, self.history.has_conflict.into()]);
            self.history.latest.encode(out);
        }
        if let Residence::Held(holders) | Residence::Withheld(holders) = &self.residence {
            out.put_byte(if matches!(self.residence, Residence::Held(_)) {
                HELD
            } else {
                WITHHELD
            });
            holders.encode(out);
        }
        self.state.encode(out);
    }
    fn decode(
        definition: &Definition,
        mut reader: Reader,
        origins: &mut Origins,
    ) -> Result<Self, DecodeError> {
        let mut history = History::default();
        if reader.clone().byte("version of a state")? == HISTORY {
            let [_, has_conflict] = reader.array("history of a state")?;
            history.has_conflict = has_conflict != 0;
            history.latest = Context::decode(&mut reader)?;
        }
        let mut rest = reader.clone();
        let (residence, rest) = match rest.byte("version of a state")? {
            HELD => (Residence::Held(Holders::decode(&mut rest)?), rest),
            WITHHELD => (Residence::Withheld(Holders::decode(&mut rest)?), rest),
            _ => (Residence::Anywhere, reader),
        };
        Ok(Self { state: State::decode(definition, rest, origins)?, residence, history })
    }
}
