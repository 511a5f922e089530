//! One connection: its frames, and the table of what is served. Requests are answered one after the other, as Kafka does.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::{Caller, Outcome};
use anabranch_base::env::{Connection, GREETING_WITHIN};
use anabranch_core::Refusal;
use anabranch_core::kafka::Code;
use anabranch_gateway::topics::{Session, Topics};
use anabranch_gateway::{Counted, Credentials, Gateway};
use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::counted::{method_of, of_broken};
use super::login::{self, Sasl};
use super::wire::{Broken, In, Out, Read};
use super::{admin, brokers, configs, consoles, fetch, groups, produce, progress, transactions};

/// Bytes of a request before the log-in, and after it.
const GREETING_BYTES: usize = 64 * 1024;
pub(super) const REQUEST_BYTES: usize = 4 * 1024 * 1024;
/// Bytes of a request with records, as in Kafka. Only its beginning is read at once, and the rest in pieces.
const PRODUCE_BYTES: usize = 100 * 1024 * 1024;
const BEGINNING_BYTES: usize = 2 * 1024 * 1024;
const PIECE_BYTES: usize = 256 * 1024;
/// Silence after which a connection is closed. Clients close theirs after nine minutes.
const IDLE: Duration = Duration::from_secs(600);
/// Time in which a client must send the rest of a request, or take an answer.
const FRAME_WITHIN: Duration = Duration::from_secs(60);

const PRODUCE: i16 = 0;
const API_VERSIONS: i16 = 18;
/// Version from which messages would be flexible, if no served version is.
const NEVER: i16 = i16::MAX;

/// Function that reads a request and writes its answer. It returns false if the client wants none.
type Handler = for<'a> fn(&'a mut Peer, In, &'a mut Out) -> BoxFuture<'a, Read<bool>>;

/// Kind of request that is served.
struct Served {
    key: i16,
    oldest: i16,
    newest: i16,
    flexible_from: i16,
    handler: Handler,
}

macro_rules! served {
    ($peer:ident => $first:expr; $($key:expr, $oldest:literal..=$newest:literal, $flexible:expr, $handler:path;)+) => {
        &[$(Served { key: $key, oldest: $oldest, newest: $newest, flexible_from: $flexible, handler: |$peer, from, out| Box::pin($handler($first, from, out)) },)+]
    };
}

/// Requests that need no log-in.
const GREETINGS: &[Served] = served! {
    peer => peer;
    API_VERSIONS, 0..=4, 3, versions;
    17, 0..=1, NEVER, login::handshake;
    36, 0..=2, 2, login::authenticate;
};

/// All other requests. Old versions of librdkafka compress only if version 0 of `produce` is offered. Clients trust leader
/// epochs only if version 9 of `metadata` is.
const WORK: &[Served] = served! {
    peer => &mut peer.session;
    PRODUCE, 0..=9, 9, produce::produce;
    1, 4..=12, 12, fetch::fetch;
    2, 1..=7, 6, fetch::list_offsets;
    3, 0..=12, 9, brokers::metadata;
    8, 2..=9, 8, progress::commit;
    9, 1..=9, 6, progress::fetch;
    10, 0..=4, 3, brokers::find_coordinator;
    11, 0..=9, 6, groups::join;
    12, 0..=4, 4, groups::heartbeat;
    13, 0..=5, 4, groups::leave;
    14, 0..=5, 4, groups::sync;
    15, 0..=5, 5, groups::describe;
    16, 0..=5, 3, groups::list;
    19, 0..=7, 5, admin::create_topics;
    20, 0..=6, 4, admin::delete_topics;
    21, 0..=2, 2, admin::delete_records;
    22, 0..=4, 2, transactions::init;
    23, 2..=4, 4, fetch::ends_of_epochs;
    24, 0..=3, 3, transactions::add_partitions;
    25, 0..=3, 3, transactions::add_offsets;
    26, 0..=3, 3, transactions::end;
    28, 0..=4, 3, progress::commit_in_transaction;
    29, 0..=3, 2, consoles::describe_acls;
    32, 0..=4, 4, configs::describe;
    33, 0..=2, 2, configs::alter;
    35, 0..=4, 2, consoles::describe_log_dirs;
    37, 0..=3, 2, admin::create_partitions;
    42, 0..=2, 2, groups::delete;
    44, 0..=1, 1, configs::alter_some;
    47, 0..=0, NEVER, progress::delete;
    60, 0..=1, 0, brokers::describe_cluster;
};

/// State of a connection.
pub(super) struct Peer {
    pub(super) session: Session,
    pub(super) sasl: Sasl,
}

/// Answers requests until the client is gone.
pub(super) async fn serve(topics: Arc<Topics>, stream: Connection) {
    let from = stream.remote().address;
    let mut peer =
        Peer { session: Session::new(topics, stream.remote().clone()), sasl: Sasl::NotBegun };
    let mut stream = BufReader::new(stream);
    let broken = loop {
        if let Err(broken) = peer.turn(&mut stream).await {
            break broken;
        }
    };
    let client = peer.session.client;
    match broken {
        Broken::Io(_) => {}
        Broken::NotServed { .. } | Broken::TooLarge { .. } => {
            tracing::info!(%from, ?client, why = %broken, "closed the connection of a Kafka client; see docs/migrate/kafka.md");
        }
        _ => {
            tracing::debug!(%from, ?client, why = %broken, "closed the connection of a Kafka client")
        }
    }
}

async fn within<T>(time: Duration, io: impl Future<Output = std::io::Result<T>>) -> Read<T> {
    Ok(timeout(time, io).await.map_err(std::io::Error::from)??)
}

async fn read(stream: &mut BufReader<Connection>, bytes: usize) -> Read<Bytes> {
    let mut read = vec![0; bytes];
    within(FRAME_WITHIN, stream.read_exact(&mut read)).await?;
    Ok(read.into())
}

impl Peer {
    fn gateway(&self) -> &Gateway {
        self.session.kafka.gateway()
    }

    async fn turn(&mut self, stream: &mut BufReader<Connection>) -> Read<()> {
        let is_known = self.gateway().settings().access.is_none()
            || self.session.remote.certified.is_some()
            || matches!(self.sasl, Sasl::Done);
        let (limit, idle) =
            if is_known { (PRODUCE_BYTES, IDLE) } else { (GREETING_BYTES, GREETING_WITHIN) };
        let bytes = within(idle, stream.read_u32()).await? as usize;
        if bytes > limit {
            return Err(Broken::TooLarge { bytes, limit });
        }
        let left = bytes.checked_sub(2).ok_or(Broken::Malformed("it ends early"))?;
        let key = within(FRAME_WITHIN, stream.read_i16()).await?;
        if key != PRODUCE && bytes > REQUEST_BYTES {
            return Err(Broken::TooLarge { bytes, limit: REQUEST_BYTES });
        }
        let is_greeting = !matches!(self.sasl, Sasl::Done);
        let account = if is_greeting {
            self.gateway().admission().account(Caller::Address(self.session.remote.address.ip()))
        } else {
            Arc::clone(&self.session.pass.account)
        };
        let beginning = (account.share() / 4).clamp(PIECE_BYTES, BEGINNING_BYTES);
        let at_once = if key == PRODUCE { left.min(beginning) } else { left };
        let mut held = account.count(0);
        held.set_with_room(at_once).await.map_err(Refusal::from)?;
        let mut from = In::new(read(stream, at_once).await?);
        let pieces = (left > at_once).then(|| mpsc::channel(1));
        let sender;
        (sender, from.pieces) = pieces.unzip();
        let reading = async {
            let Some(sender) = sender else { return Ok(()) };
            for start in (at_once..left).step_by(PIECE_BYTES) {
                // The handler need not take the last bytes.
                let _ = sender.send(read(stream, PIECE_BYTES.min(left - start)).await?).await;
            }
            Ok::<_, Broken>(())
        };
        if let ((), Some(answer)) = try_join(reading, self.answer(key, from)).await? {
            drop(held);
            within(FRAME_WITHIN, account.send(stream, &answer)).await?;
            within(FRAME_WITHIN, stream.flush()).await?;
        }
        match std::mem::replace(&mut self.sasl, Sasl::NotBegun) {
            Sasl::Failed(refusal) => return Err(refusal.into()),
            sasl => self.sasl = sasl,
        }
        Ok(())
    }

    async fn answer(&mut self, key: i16, mut from: In) -> Read<Option<Vec<u8>>> {
        let version = from.i16()?;
        let correlation = from.i32()?;
        self.session.client = from.text()?;
        let is_served = |served: &&Served| {
            served.key == key && (served.oldest..=served.newest).contains(&version)
        };
        let (served, is_work) =
            match (GREETINGS.iter().find(is_served), WORK.iter().find(is_served)) {
                (Some(served), _) => (served, false),
                (_, Some(served)) => (served, true),
                _ if key == API_VERSIONS => {
                    let mut out = Out::to(&from, correlation);
                    list_versions(out.code(Some(Code::UnsupportedVersion)));
                    return Ok(Some(out.finish()));
                }
                _ => return Err(Broken::NotServed { key, version }),
            };
        from.version = version;
        from.is_flexible = version >= served.flexible_from;
        from.tags()?;
        let mut out = Out::to(&from, correlation);
        // A client must be able to read this answer before it knows our versions.
        if key != API_VERSIONS {
            out.tags();
        }
        let method = method_of(key).filter(|_| is_work);
        let counted = method.map(|method| Counted::begin(self.gateway().admission(), method));
        let entered = if is_work { self.enter().await } else { Ok(()) };
        let handled = match entered {
            Ok(()) => (served.handler)(self, from, &mut out).await,
            Err(refusal) => Err(refusal.into()),
        };
        if out.outcome == Outcome::Unavailable {
            self.session.note_cut_off();
        }
        if let Some(counted) = counted {
            counted.end_as(handled.as_ref().err().map_or(out.outcome, of_broken));
        }
        Ok(handled?.then(|| out.finish()))
    }

    /// Logs in a client that has not used SASL, or renews its pass.
    async fn enter(&mut self) -> Result<(), Refusal> {
        let gateway = self.session.kafka.gateway();
        gateway.check_member().inspect_err(|refusal| self.session.warn(&refusal.to_string()))?;
        if !matches!(self.sasl, Sasl::Done) {
            self.session.pass = gateway
                .access()
                .log_in(
                    Credentials::of_request(None, &self.session.remote),
                    self.session.remote.address,
                )
                .await?;
            self.sasl = Sasl::Done;
        }
        gateway.access().renew(&mut self.session.pass).map(drop)
    }
}

async fn versions(_: &mut Peer, _: In, out: &mut Out) -> Read<bool> {
    list_versions(out.code(None)).throttle(1);
    Ok(true)
}

fn list_versions(out: &mut Out) -> &mut Out {
    let all: Vec<_> = WORK.iter().chain(GREETINGS).collect();
    out.structs(all, |out, served| out.i16(served.key).i16(served.oldest).i16(served.newest))
}
