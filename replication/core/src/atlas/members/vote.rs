//! Votes: the events by which regions decide who is a member.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value as Json, json};

use crate::context::Context;
use crate::event::Event;
use crate::id::{Incarnation, Origin, RegionName, Seq, ShardId};
use crate::stamp::Stamp;

/// Stream that holds the votes.
pub const STREAM: &str = "$regions";
/// Type of the event that opens a ballot.
pub const CALLED: &str = "VoteCalled";
/// Type of the event that promises to ignore earlier ballots.
pub const PROMISED: &str = "VotePromised";
/// Type of the event that proposes a change.
pub const PROPOSED: &str = "VoteProposed";
/// Type of the event that agrees to a proposal.
pub const AGREED: &str = "VoteAgreed";
/// Type of the event by which one of two members decides without the other.
pub const ALONE: &str = "DecidedAlone";

/// Number of one attempt to decide a change. A later ballot replaces an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// Round, from 1.
    pub round: u32,
    /// Region that opened the ballot. It orders the ballots of one round.
    pub region: RegionName,
}

/// Change of the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The life no longer counts for the global order and for votes. Nothing of it is given up.
    Park {
        /// Life that is parked.
        life: Origin,
        /// Reason, for people. May be empty.
        why: String,
    },
    /// A parked life or a guest becomes a member. Events of absent lives that the members do not hold
    /// yet are *late*: they get a later place in the global order.
    Admit {
        /// Life that becomes a member.
        life: Origin,
        /// Place of the late events. `None`: the stamp of the event that proposes this change.
        at: Option<Stamp>,
        /// Events that the proposer held. Those of absent lives among them are not late.
        after: Context,
    },
    /// A new or sealed region becomes a guest: it may pull all events, and counts for nothing yet.
    Invite {
        /// Name of the region.
        region: RegionName,
        /// Addresses of its nodes. Empty if they stay as they were.
        gossip: Vec<String>,
    },
    /// The region is gone for good. A guest is simply no longer invited.
    Seal {
        /// Name of the region.
        region: RegionName,
        /// Region that may take over its homes and rights.
        heir: RegionName,
        /// Reason, for people. May be empty.
        why: String,
    },
    /// The member stops accepting appends.
    StandBy {
        /// Name of the region.
        region: RegionName,
    },
    /// The member on standby is about to be sealed, and writes only votes. Any later change of it ends that.
    Leave {
        /// Name of the region.
        region: RegionName,
    },
    /// The member accepts appends again.
    Promote {
        /// Name of the region.
        region: RegionName,
    },
    /// All regions were lost. A life that was made from a backup becomes the only member. All other regions
    /// are sealed, and it is their heir.
    Restore {
        /// Life that becomes the only member. It decides this alone, with its first event.
        life: Origin,
    },
}

impl Change {
    /// Returns the wish to admit a life. The region that proposes it fills in the rest.
    pub fn admit(life: Origin) -> Self {
        Self::Admit { life, at: None, after: Context::new() }
    }

    /// Returns the region that the change is about.
    pub fn region(&self) -> &RegionName {
        match self {
            Self::Park { life, .. } | Self::Admit { life, .. } | Self::Restore { life } => {
                &life.region
            }
            Self::Invite { region, .. }
            | Self::Seal { region, .. }
            | Self::StandBy { region }
            | Self::Leave { region }
            | Self::Promote { region } => region,
        }
    }

    /// Returns the reason that was given for the change. May be empty.
    pub fn why(&self) -> &str {
        match self {
            Self::Park { why, .. } | Self::Seal { why, .. } => why,
            _ => "",
        }
    }

    fn write_wish(&self, json: &mut Json) {
        if !self.why().is_empty() {
            json["reason"] = self.why().into();
        }
        match self {
            Self::Park { life, .. } => json["park"] = life_to_text(life).into(),
            Self::Admit { life, .. } => json["return"] = life_to_text(life).into(),
            Self::Invite { region, gossip } => {
                json["invite"] = region.as_str().into();
                json["gossip"] = gossip.clone().into();
            }
            Self::Seal { region, heir, .. } => {
                json["seal"] = region.as_str().into();
                json["heir"] = heir.as_str().into();
            }
            Self::StandBy { region } => json["standby"] = region.as_str().into(),
            // Version 0.3 counts the vote as one for standby.
            Self::Leave { region } => {
                json["standby"] = region.as_str().into();
                json["leaving"] = true.into();
            }
            Self::Restore { life } => json["restore"] = life_to_text(life).into(),
            Self::Promote { region } => json["promote"] = region.as_str().into(),
        }
    }

    fn write(&self, json: &mut Json) {
        self.write_wish(json);
        if let Self::Admit { at, after, .. } = self {
            let seqs = after.iter().map(|(life, seq)| (life_to_text(life), seq.0.into()));
            json["after"] = Json::Object(seqs.collect());
            if let Some(at) = at {
                // A stamp does not fit into the numbers of JavaScript.
                json["at"] = at.0.to_string().into();
            }
        }
    }

    fn read_wish(json: &Map<String, Json>) -> Result<Option<Self>, BadVote> {
        let life = |key| life_from_text(text(json, key)?);
        let why = || text(json, "reason").unwrap_or_default().to_owned();
        let mut wish = None;
        for key in json.keys() {
            let found = match key.as_str() {
                "park" => Self::Park { life: life(key)?, why: why() },
                "return" => Self::admit(life(key)?),
                "invite" => Self::Invite { region: name(json, key)?, gossip: addresses(json)? },
                "seal" => {
                    Self::Seal { region: name(json, key)?, heir: name(json, "heir")?, why: why() }
                }
                "standby" if json.contains_key("leaving") => {
                    Self::Leave { region: name(json, key)? }
                }
                "standby" => Self::StandBy { region: name(json, key)? },
                "promote" => Self::Promote { region: name(json, key)? },
                "restore" => Self::Restore { life: life(key)? },
                _ => continue,
            };
            if wish.replace(found).is_some() {
                return Err(bad("it names two changes"));
            }
        }
        Ok(wish)
    }

    fn read(json: &Map<String, Json>, stamp: Stamp) -> Result<Self, BadVote> {
        let wish = Self::read_wish(json)?.ok_or_else(|| bad("it proposes nothing"))?;
        let Self::Admit { life, .. } = wish else { return Ok(wish) };
        let at = match json.get("at") {
            Some(_) => Stamp(text(json, "at")?.parse().map_err(bad)?),
            None => stamp,
        };
        Ok(Self::Admit { life, at: Some(at), after: after(json)? })
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let region = self.region();
        match self {
            Self::Park { .. } => write!(f, "{region} is suspended"),
            Self::Admit { .. } => write!(f, "{region} is a member"),
            Self::Invite { gossip, .. } if gossip.is_empty() => write!(f, "{region} is a learner"),
            Self::Invite { gossip, .. } => {
                write!(f, "{region} is a learner, at {}", gossip.join(", "))
            }
            Self::Seal { heir, .. } => {
                write!(f, "{region} is removed, and {heir} is its successor")
            }
            Self::StandBy { .. } => write!(f, "{region} is on standby"),
            Self::Leave { .. } => write!(f, "{region} is leaving"),
            Self::Restore { .. } => write!(f, "{region} is restored, and is the only member"),
            Self::Promote { .. } => write!(f, "{region} accepts appends"),
        }
    }
}

/// Step of a vote. All of them are about the change with the number `change`, from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Vote {
    /// A region opens a ballot.
    Called {
        /// Number of the change.
        change: u32,
        /// Ballot that it opens.
        ballot: Ballot,
        /// Change that is wanted. `None`: only to finish what others began.
        wish: Option<Change>,
    },
    /// A region promises to agree to nothing in earlier ballots.
    Promised {
        /// Number of the change.
        change: u32,
        /// Ballot that it promises.
        ballot: Ballot,
    },
    /// The region that opened the ballot proposes a change. A majority has promised the ballot.
    Proposed {
        /// Number of the change.
        change: u32,
        /// Ballot of the proposal.
        ballot: Ballot,
        /// Proposed change.
        what: Change,
    },
    /// A region agrees to the proposal of the ballot. With a majority of these, it is decided.
    Agreed {
        /// Number of the change.
        change: u32,
        /// Ballot of the proposal.
        ballot: Ballot,
    },
    /// One of two members decides, because its operator says that the other one is lost. Also the vote for
    /// [`Change::Restore`].
    Alone {
        /// Number of the change.
        change: u32,
        /// Ballot that only this region takes part in.
        ballot: Ballot,
        /// Change that is decided.
        what: Change,
        /// Words of the operator: who decided, and why.
        why: String,
    },
}

/// Reason why an event in the stream of votes has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the event is not a vote about regions: {problem}")]
pub struct BadVote {
    /// Part that is wrong.
    pub problem: String,
}

fn bad(problem: impl fmt::Display) -> BadVote {
    BadVote { problem: problem.to_string() }
}

impl Vote {
    /// Returns the number of the change that the vote is about.
    pub fn change(&self) -> u32 {
        match self {
            Self::Called { change, .. }
            | Self::Promised { change, .. }
            | Self::Proposed { change, .. }
            | Self::Agreed { change, .. }
            | Self::Alone { change, .. } => *change,
        }
    }

    /// Returns the ballot of the vote.
    pub fn ballot(&self) -> &Ballot {
        match self {
            Self::Called { ballot, .. }
            | Self::Promised { ballot, .. }
            | Self::Proposed { ballot, .. }
            | Self::Agreed { ballot, .. }
            | Self::Alone { ballot, .. } => ballot,
        }
    }

    /// Returns the event that records the vote.
    pub fn event(&self) -> Event {
        let (kind, payload) = self.to_json();
        Event {
            stream: STREAM.to_owned(),
            id: None,
            kind: kind.to_owned(),
            metadata: BTreeMap::new(),
            payload: payload.to_string().into(),
        }
    }

    /// Returns the type and the payload of the event.
    pub(super) fn to_json(&self) -> (&'static str, Json) {
        let Ballot { round, region } = self.ballot();
        let mut json = json!({
            "change": self.change(), "round": round, "caller": region.as_str(),
        });
        let kind = match self {
            Self::Called { wish, .. } => {
                wish.iter().for_each(|wish| wish.write_wish(&mut json));
                CALLED
            }
            Self::Promised { .. } => PROMISED,
            Self::Proposed { what, .. } => {
                what.write(&mut json);
                PROPOSED
            }
            Self::Alone { what, why, .. } => {
                what.write(&mut json);
                json["why"] = why.as_str().into();
                ALONE
            }
            Self::Agreed { .. } => AGREED,
        };
        (kind, json)
    }

    /// Reads an event of the stream [`STREAM`] that is stamped `stamp`.
    ///
    /// # Errors
    /// [`BadVote`] if the event has no effect. That is so in every region.
    pub fn read(kind: &str, payload: &[u8], stamp: Stamp) -> Result<Self, BadVote> {
        let json: Json = serde_json::from_slice(payload).map_err(bad)?;
        let json = json.as_object().ok_or_else(|| bad("the payload is not an object"))?;
        let change = number(json, "change")?;
        let ballot = Ballot { round: number(json, "round")?, region: name(json, "caller")? };
        Ok(match kind {
            CALLED => Self::Called { change, ballot, wish: Change::read_wish(json)? },
            PROMISED => Self::Promised { change, ballot },
            AGREED => Self::Agreed { change, ballot },
            PROPOSED => Self::Proposed { change, ballot, what: Change::read(json, stamp)? },
            ALONE => {
                let why = text(json, "why")?.to_owned();
                Self::Alone { change, ballot, what: Change::read(json, stamp)?, why }
            }
            _ => return Err(bad(format_args!("its type is {kind:?}"))),
        })
    }
}

fn text<'a>(json: &'a Map<String, Json>, name: &str) -> Result<&'a str, BadVote> {
    json.get(name).and_then(Json::as_str).ok_or_else(|| bad(format_args!("{name} is not text")))
}

fn name(json: &Map<String, Json>, key: &str) -> Result<RegionName, BadVote> {
    RegionName::new(text(json, key)?).map_err(bad)
}

fn addresses(json: &Map<String, Json>) -> Result<Vec<String>, BadVote> {
    let list = json.get("gossip").and_then(Json::as_array);
    let texts = list.and_then(|list| list.iter().map(|at| Some(at.as_str()?.to_owned())).collect());
    texts.ok_or_else(|| bad("gossip is not a list of addresses"))
}

fn number(json: &Map<String, Json>, name: &str) -> Result<u32, BadVote> {
    let number = json.get(name).and_then(Json::as_u64).and_then(|number| number.try_into().ok());
    number
        .filter(|number| (1..u32::MAX).contains(number))
        .ok_or_else(|| bad(format_args!("{name} is not a number from 1")))
}

fn after(json: &Map<String, Json>) -> Result<Context, BadVote> {
    let seqs = json.get("after").and_then(Json::as_object);
    let seqs = seqs.ok_or_else(|| bad("after is not an object"))?;
    let one = |(life, seq): (&String, &Json)| {
        let seq = seq.as_u64().filter(|seq| *seq <= u64::MAX / 2);
        let seq = seq.ok_or_else(|| bad("after holds something that is not a number"))?;
        Ok((life_from_text(life)?, Seq(seq)))
    };
    seqs.iter().map(one).collect()
}

/// Returns region, incarnation and shard, with nothing shortened.
fn life_to_text(life: &Origin) -> String {
    format!("{}/{}/{}", life.region, life.incarnation, life.shard)
}

fn life_from_text(text: &str) -> Result<Origin, BadVote> {
    let wrong = || bad(format_args!("{text:?} does not name a life of a region"));
    let mut parts = text.split('/');
    let (Some(region), Some(incarnation), Some(shard), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(wrong());
    };
    Ok(Origin {
        region: RegionName::new(region).map_err(bad)?,
        incarnation: Incarnation(u128::from_str_radix(incarnation, 16).map_err(|_| wrong())?),
        shard: ShardId(shard.parse().map_err(|_| wrong())?),
    })
}
