//! Changes a rule in every shard, one after the other. That is not atomic, so each step first looks if it is done.
//! If a change stops half-way, the leaders complete it (`shard/lead/rules.rs`).

use std::time::Duration;

use anabranch_proto::v1;
use anabranch_shard::Shard;
use bytes::Bytes;
use tonic::Status;

use crate::refusal::unknown;
use crate::sessions::session_token;
use crate::{Admin, Call, in_some_shards};

/// Answer to a change of a rule.
pub(crate) trait Changed {
    /// Returns whether nothing was written, and the session token.
    fn outcome(&mut self) -> (&mut bool, &mut Bytes);
}

macro_rules! changed {
    ($($answer:ty),+) => {$(
        impl Changed for $answer {
            fn outcome(&mut self) -> (&mut bool, &mut Bytes) {
                (&mut self.repeated, &mut self.session_token)
            }
        }
    )+};
}
changed!(v1::DefineResponse, v1::SetPolicyResponse, v1::ChangeHomeResponse, v1::GroupChanged);

/// Makes a change in each of at least one shard. Answers as the first one did, with a token for all.
pub(crate) async fn in_each<'a, T: Changed, F: Future<Output = Result<T, Status>>>(
    shards: Vec<&'a Shard>,
    change: impl Fn(&'a Shard) -> F,
) -> Result<T, Status> {
    let mut answer = change(shards[0]).await?;
    let (repeated, token) = answer.outcome();
    for shard in &shards[1..] {
        let mut copy = match change(shard).await {
            // A refusal would mean that nothing was written.
            Err(failed) if !*repeated => {
                return Err(unknown(in_some_shards(shard.id(), failed.message()), Duration::ZERO));
            }
            copy => copy?,
        };
        let (was_so, seen) = copy.outcome();
        *repeated &= *was_so;
        if !seen.is_empty() {
            let mut both = session_token(token.clone())?;
            both.context.merge(&session_token(seen.clone())?.context);
            *token = both.encode();
        }
    }
    Ok(answer)
}

impl Admin {
    /// Returns the shards that get a copy of a rule.
    pub(crate) fn shards_of_rules(&self) -> Vec<&Shard> {
        self.gateway.shards().of_rules().collect()
    }

    /// Appends a rule to one shard, for the caller.
    pub(crate) async fn append_rule(
        &self,
        shard: &Shard,
        call: &Call,
        rule: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, Status> {
        Ok(self.gateway.appends().append(call.clone().to(shard), rule).await?)
    }
}
