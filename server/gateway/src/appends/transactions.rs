//! Transactions, as callers name them. A ticket is the dot of the prepare.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::{Rule, Streams, Verb};
use anabranch_core::{Dot, RegionName, SessionToken, prepared};
use anabranch_proto::convert::{invalid, refusal_status, required};
use anabranch_proto::{Message, internal, v1};
use anabranch_shard::Shard;
use bytes::Bytes;
use tonic::{Code, Status};

use crate::refusal::of_read;
use crate::route::decoded;
use crate::{Appends, Call, Decided, Decision, Failed, Pass, Prepare, wire};

/// Number of names that are looked at for one page.
const PAGE: usize = 1_000;
/// Path of the call by which a decision reaches the region that holds its events.
pub(crate) const DECIDE: &str = "/anabranch.v1.Transactions/Decide";
/// Time that such a region has for the decision.
const DECIDE_WITHIN: Duration = Duration::from_secs(2);

impl Appends {
    /// Stores events until a decision about them.
    #[anabranch_base::boxed]
    pub async fn prepare(
        &self,
        call: Call,
        request: v1::PrepareTransactionRequest,
    ) -> Result<v1::PrepareTransactionResponse, Status> {
        let v1::PrepareTransactionRequest {
            name,
            events,
            id,
            session_token,
            first_sent_ms_ago,
            regions,
        } = request;
        let events = wire::read_events(events).map_err(Failed::from)?;
        let attempt = wire::read_attempt(&id, first_sent_ms_ago).map_err(Failed::from)?;
        let shard =
            self.gateway.shards().of_stream(events.first().map_or("", |event| &event.stream));
        let seen = self.gateway.await_session(shard, session_token, 0).await?;
        let prepare = Prepare { name, events, attempt, seen, regions };
        let appended = self.submit_prepare(shard, call, prepare).await?;
        Ok(v1::PrepareTransactionResponse {
            ticket: ticket_of(&appended.first),
            session_token: appended.token.encode(),
            regions: appended.regions,
        })
    }

    /// Commits or aborts prepared events.
    #[anabranch_base::boxed]
    pub async fn decide(
        &self,
        call: Call,
        asked: v1::DecideTransactionRequest,
    ) -> Result<v1::DecideTransactionResponse, Status> {
        let v1::DecideTransactionRequest { ticket, commit, session_token } = asked.clone();
        let decision = if required("commit", commit)? { Decision::Commit } else { Decision::Abort };
        let ticket = v1::Dot::decode(ticket)
            .ok()
            .and_then(|dot| Dot::try_from(dot).ok())
            .filter(|dot| dot.seq.0 > 0);
        let ticket = ticket.ok_or_else(|| invalid("ticket", "is not a transaction id"))?;
        let mut seen = wire::read_token(session_token).map_err(Failed::from)?;
        seen.context.advance(&ticket.origin, ticket.seq);
        let shard = self.gateway.shards().get(ticket.origin.shard)?;
        let seen = self.gateway.await_session(shard, seen.encode(), 0).await?;
        let pass = Arc::clone(&call.pass);
        Ok(match self.submit_decision(shard, call, ticket, decision, seen).await? {
            Decided::Made(context) => {
                v1::DecideTransactionResponse { session_token: SessionToken { context }.encode() }
            }
            Decided::Ask(region) => self.decide_in(&region, pass, &asked).await?,
        })
    }

    /// Lists the transactions without a decision.
    #[anabranch_base::boxed]
    pub async fn in_doubt(
        &self,
        Call { pass, .. }: Call,
        request: v1::InDoubtRequest,
    ) -> Result<v1::InDoubtResponse, Status> {
        if !pass.may(&Rule::OPERATE) {
            pass.check_some(&Verb::Append.on(Streams::ALL)).map_err(refusal_status)?;
        }
        let v1::InDoubtRequest { prefix, after, session_token } = request;
        let shards: Vec<_> = self.gateway.shards().iter().cloned().collect();
        self.gateway.await_session_in_all(session_token).await?;
        let caller = Arc::clone(&pass);
        pass.account.long_work(move |_| in_doubt(&caller, &shards, &prefix, &after)).await
    }

    /// Passes a decision on. It has no payload, and may arrive twice.
    async fn decide_in(
        &self,
        region: &RegionName,
        pass: Arc<Pass>,
        asked: &v1::DecideTransactionRequest,
    ) -> Result<v1::DecideTransactionResponse, Status> {
        let call = internal::Call {
            method: DECIDE.to_owned(),
            message: asked.encode_to_vec().into(),
            user: pass.on_behalf(),
            ..Default::default()
        };
        let answer =
            self.gateway.ask(region, pass, call, self.gateway.way_to(region, DECIDE_WITHIN)).await;
        decoded(answer.map_err(|status| match status.code() {
            // The details could send the client to a node of that region.
            Code::Unavailable => Status::unavailable(status.message()),
            _ => status,
        })?)
    }
}

fn ticket_of(prepare: &Dot) -> Bytes {
    v1::Dot::from(prepare).encode_to_vec().into()
}

fn in_doubt(
    pass: &Pass,
    shards: &[Shard],
    prefix: &str,
    after: &str,
) -> Result<v1::InDoubtResponse, Status> {
    let streams = [prepared::PREFIX, plain(prefix)].concat();
    let page =
        |shard: &Shard| shard.region(|region| region.listing()).streams(&streams, after, PAGE);
    let pages: Vec<_> = shards.iter().map(page).collect();
    // All pages end where the shortest one does.
    let next = pages
        .iter()
        .filter(|page| page.more)
        .filter_map(|page| Some(&page.listed.last()?.name))
        .min();
    let listed = shards
        .iter()
        .zip(&pages)
        .flat_map(|(shard, page)| page.listed.iter().map(move |stream| (stream, shard)));
    let mut open: Vec<_> = listed
        .filter(|(stream, _)| {
            prepared::is_in_doubt(stream.events) && next.is_none_or(|next| stream.name <= *next)
        })
        .collect();
    open.sort_by_key(|(stream, _)| &stream.name);
    let mut transactions = Vec::new();
    for (stream, shard) in open {
        let Some((name, region)) = prepared::parts(&stream.name) else { continue };
        let last = shard
            .state()
            .store()
            .read_revision(&stream.name, stream.events - 1)
            .map_err(of_read)?;
        if let Some(prepare) = last
            && pass.sees_transaction(shard, name, &prepare).map_err(refusal_status)?
        {
            transactions.push(v1::Transaction {
                name: name.to_owned(),
                ticket: ticket_of(&prepare.dot()),
                region: region.to_string(),
                unix_ms: prepare.stamp().unix_ms(),
            });
        }
    }
    if !prefix.contains('@') {
        shorten_names(pass, &mut transactions);
    }
    transactions.retain(|one| format!("{}/{}", one.name, one.region).starts_with(prefix));
    Ok(v1::InDoubtResponse { transactions, next: next.cloned().unwrap_or_default() })
}

/// Leaves the user out of the caller's own names, and of each name that no other user has in the list.
fn shorten_names(pass: &Pass, transactions: &mut [v1::Transaction]) {
    let stored: Vec<_> = transactions.iter().map(|one| one.name.clone()).collect();
    for one in transactions {
        let name = plain(&one.name);
        if pass.transaction_name(name) == one.name
            || stored.iter().all(|other| *other == one.name || plain(other) != name)
        {
            one.name = name.to_owned();
        }
    }
}

/// Returns a name without its user and its region.
fn plain(name: &str) -> &str {
    name.split_once(['@', '/']).map_or(name, |(plain, _)| plain)
}
