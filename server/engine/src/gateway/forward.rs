//! Passes requests on to the shard's leader.
//!
//! A request is passed on once. The node that gets it with [`FORWARDED`] set answers it or refuses it.
//! Otherwise two nodes that each take the other for the leader would pass it back and forth.

mod shown;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Dialled, Net, dial_api};
use anabranch_core::{Refusal, ShardId};
use anabranch_proto::convert::{cause, never_sent, refusal_status, sources};
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_raft::{Leadership, Node};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use super::{Append, AppendError, Appended, Call, Failed, Gateway, Tls, wire};
use crate::shard::Shard;
pub(super) use shown::once_shown;

/// Key of the request metadata that counts the regions that a request was carried to.
pub const HOPS: &str = "anabranch-hops";
/// Key of the request metadata that marks a request as passed on.
pub const FORWARDED: &str = "anabranch-forwarded";
/// Key of the request metadata with the shard that a request is passed on for.
const SHARD: &str = "anabranch-shard";
/// Key of the request metadata that names the user for whom a node calls.
pub const ON_BEHALF: &str = "anabranch-on-behalf";
/// Key of the request metadata with the version of the access settings by which an append was checked.
const ACCESS_VERSION: &str = "anabranch-access-version";

/// Largest number of connections kept. It covers the nodes of a region, and some that have left.
const CHANNELS_MAX: usize = 32;
/// Time between two checks of a connection that is in use, and the longest time to wait for an answer to one.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Time that a leader has to answer after it was replaced. It may still know the outcome. A leader that was
/// stopped or cut off never answers.
const LAST_WORD: Duration = Duration::from_millis(100);

/// Connections to nodes that are, or were, the leader.
pub struct Leaders {
    net: Arc<dyn Net>,
    tls: Dialled,
    connect_within: Duration,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl Leaders {
    pub fn new(net: Arc<dyn Net>, tls: Option<&Tls>, connect_within: Duration) -> Self {
        let tls = tls.map_or(Dialled::Plain, Tls::to_leaders);
        Self { net, tls, connect_within, channels: Mutex::default() }
    }

    /// Returns the connection to `address`. It is opened on first use.
    pub fn channel(&self, address: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.dial(address).map_err(|error| {
            no_leader(format!("the leader's address {address} is unusable: {error}"))
        })?;
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Waits for the answer of the leader at `address`, until `deadline` or until another node is the leader.
    pub async fn hear<T>(
        &self,
        address: &str,
        leadership: watch::Receiver<Leadership>,
        deadline: Instant,
        asked: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<Response<T>, Status> {
        let began = Instant::now();
        let silent = tokio::select! {
            biased;
            answered = asked => {
                return answered.map_err(|status| answer(status, address, began.elapsed()));
            }
            () = sleep_until(deadline) => no_answer(address, began.elapsed()),
            () = is_replaced(leadership, address) => replaced(address, began.elapsed()),
        };
        // The connection may be dead without our knowing.
        self.channels.lock().remove(address);
        Err(silent)
    }

    fn dial(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(self.connect_within)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        Ok(dial_api(&endpoint, &self.net, address, self.tls.clone()))
    }
}

impl Gateway {
    /// Appends through the leader at `address`, and waits until this node shows the append.
    pub(super) async fn append_there(
        &self,
        shard: &Shard,
        address: &str,
        append: Append,
        call: &Call,
        deadline: Instant,
    ) -> Result<Appended, Failed> {
        let failed = |status: Status| wire::read_failed(&status);
        let channel = self.leaders().channel(address).map_err(failed)?;
        let bytes_max = self.settings().limits.message_bytes();
        let mut leader = EventsClient::new(channel)
            .max_decoding_message_size(bytes_max)
            .max_encoding_message_size(bytes_max);
        let left = deadline.saturating_duration_since(Instant::now());
        let mut request = passed_on(wire::append(append), left);
        set_hops(request.metadata_mut(), call.hops);
        set_shard(request.metadata_mut(), shard.id());
        set_on_behalf(request.metadata_mut(), &call.pass.on_behalf());
        if let Some(version) = call.pass.version() {
            request.metadata_mut().insert(ACCESS_VERSION, version.into());
        }
        let leadership = shard.raft().leadership();
        let asked = leader.append(request);
        let appending = async {
            let answered = self.leaders().hear(address, leadership, deadline, asked).await;
            Ok(wire::read_appended(answered.map_err(failed)?.into_inner())?)
        };
        // The caller of a carried append reads in its own region.
        if call.hops > 0 { appending.await } else { once_shown(shard, deadline, appending).await }
    }
}

/// Returns whether another node of the region has passed the request on.
pub fn was_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED)
}

/// Returns the number of regions that a request was carried to. If the metadata is not a number, the result
/// is more than is allowed.
pub fn hops(metadata: &MetadataMap) -> u32 {
    let Some(told) = metadata.get(HOPS) else { return 0 };
    told.to_str().ok().and_then(|told| told.parse().ok()).unwrap_or(u32::MAX)
}

/// Returns the version of the access settings by which another node has checked an append.
pub fn checked_by_version(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(ACCESS_VERSION)?.to_str().ok()?.parse().ok()
}

/// Writes the number of regions that a request was carried to.
pub fn set_hops(metadata: &mut MetadataMap, hops: u32) {
    metadata.insert(HOPS, hops.into());
}

/// Names the shard that a request is passed on for. No name stands for the first one.
pub fn set_shard(metadata: &mut MetadataMap, shard: ShardId) {
    if shard != ShardId(0) {
        metadata.insert(SHARD, shard.0.into());
    }
}

/// Returns the shard that a request was passed on for, if it was passed on.
pub fn forwarded_for(metadata: &MetadataMap) -> Option<ShardId> {
    let named = || metadata.get(SHARD)?.to_str().ok()?.parse().ok();
    was_forwarded(metadata).then(|| ShardId(named().unwrap_or(0)))
}

/// Names the user for whom a request is passed on, if there is one.
pub fn set_on_behalf(metadata: &mut MetadataMap, on_behalf: &str) {
    if !on_behalf.is_empty() {
        let text = on_behalf.replace(char::is_control, "?");
        metadata
            .insert(ON_BEHALF, text.try_into().expect("any other character may be in a header"));
    }
}

/// Makes the request that is passed on. It has to be answered within `within`.
pub fn passed_on<T>(message: T, within: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(within);
    request.metadata_mut().insert(FORWARDED, AsciiMetadataValue::from_static("1"));
    request
}

/// Returns the status for the caller: the leader's own, or one that says that the leader could not be
/// asked, or was lost after `waited`.
pub fn answer(status: Status, address: &str, waited: Duration) -> Status {
    if never_sent(&status) {
        return no_leader(format!("the leader at {address} cannot be reached"));
    }
    if sources(&status).next().is_some() {
        // This status was made on this side of the connection. The leader may have written the append.
        let cause = cause(&status);
        let why = format!("the leader at {address} was lost before it answered: {cause}");
        return AppendError::lost(why, waited).into();
    }
    status
}

fn no_leader(why: String) -> Status {
    refusal_status(Refusal::no_leader(why))
}

fn no_answer(address: &str, waited: Duration) -> Status {
    let why = format!("the leader at {address} did not answer in {waited:?}");
    AppendError::late(why, waited).into()
}

fn replaced(address: &str, waited: Duration) -> Status {
    let why = format!("the leader at {address} was replaced before it answered");
    AppendError::lost(why, waited).into()
}

/// Returns once another node has become the leader, and the one at `address` has had time to answer.
async fn is_replaced(mut leadership: watch::Receiver<Leadership>, address: &str) {
    let leads = |(_, node): &(u64, Node)| node.api_address == address;
    let another = |now: &Leadership| now.leader.as_ref().is_some_and(|leader| !leads(leader));
    if leadership.wait_for(another).await.is_err() {
        // The shard is closed on this node, so no change of the leader will be seen here.
        return std::future::pending().await;
    }
    sleep(LAST_WORD).await;
}
