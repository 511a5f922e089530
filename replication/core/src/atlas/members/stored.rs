//! Members in checkpoints.

use super::{Ballot, Decided, Members, Vote};
use crate::codec::{DecodeError, Put, Reader};
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::stamp::Stamp;

impl Members {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.decided.len() as u64);
        for (change, decided) in (1..).zip(&self.decided) {
            let Decided { what, by, stamp, alone, agreed, voters: _ } = decided;
            let ballot = Ballot { round: 1, region: by.origin.region.clone() };
            let what = what.clone();
            let vote = match alone.clone() {
                Some(why) => Vote::Alone { change, ballot, what, why },
                None => Vote::Proposed { change, ballot, what },
            };
            encode_vote(&vote, by, *stamp, out);
            out.put_varint(agreed.len() as u64);
            for ((ballot, _), dot) in agreed {
                let vote = Vote::Agreed { change, ballot: ballot.clone() };
                encode_vote(&vote, dot, Stamp::ZERO, out);
            }
        }
        out.put_varint(self.votes.len() as u64);
        for (dot, (stamp, vote)) in &self.votes {
            encode_vote(vote, dot, *stamp, out);
        }
    }

    /// Reads what [`encode`](Self::encode) wrote, for an installation with these founders.
    pub(crate) fn decode(
        founders: Vec<RegionName>,
        reader: &mut Reader,
    ) -> Result<Self, DecodeError> {
        let mut members = Self::new(founders);
        for _ in 0..reader.count("changes of members", Origin::ENCODED_MIN)? {
            let (by, stamp, vote) = decode_vote(reader)?;
            let decided = members.to_decide(&by, stamp, &vote);
            let mut decided = decided.ok_or(DecodeError::Text { what: "change of members" })?;
            for _ in 0..reader.count("votes", Origin::ENCODED_MIN)? {
                let (dot, _, vote) = decode_vote(reader)?;
                decided.agree(vote.ballot(), &dot);
            }
            members.decide(decided);
        }
        for _ in 0..reader.count("votes", Origin::ENCODED_MIN)? {
            let (dot, stamp, vote) = decode_vote(reader)?;
            members.votes.insert(dot, (stamp, vote));
        }
        Ok(members)
    }
}

fn encode_vote(vote: &Vote, dot: &Dot, stamp: Stamp, out: &mut Vec<u8>) {
    dot.origin.encode(out);
    out.put_varint(dot.seq.0);
    out.put_u64(stamp.0);
    let (kind, payload) = vote.to_json();
    out.put_slice_with_len(kind.as_bytes());
    out.put_slice_with_len(payload.to_string().as_bytes());
}

fn decode_vote(reader: &mut Reader) -> Result<(Dot, Stamp, Vote), DecodeError> {
    let origin = Origin::decode(reader)?;
    let dot = Dot { origin, seq: Seq(reader.varint("seq of a vote")?) };
    let stamp = Stamp(reader.u64("stamp of a vote")?);
    let kind = reader.text("type of a vote")?;
    let payload = reader.slice("vote")?;
    let vote = Vote::read(&kind, &payload, stamp);
    Ok((dot, stamp, vote.map_err(|_| DecodeError::Text { what: "vote" })?))
}
