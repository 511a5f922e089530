//! Link to a peer region: keeps a session open, and carries out the decisions of its [`Puller`].

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::{Bundle, Format, Origin, RegionName, ShardId};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quinn::{Connection, SendStream};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior};

use super::ask::OpenLine;
use super::links::{Board, Measured};
use super::stream::FrameReader;
use super::{LinkError, Shared, now, timing, transport, until};
use crate::block::{BLOCK_WIRE_BYTES_MAX, Block, BlockError};
use crate::config::PeerRegion;
use crate::frame::{Frame, Report};
use crate::plan::Assignment;
use crate::session::SessionError;
use crate::session::puller::{Action, BLOCKS_HELD_MAX, Input, Puller};
use crate::session::pulse::{LOOK_EVERY, Pulse, Received};
use crate::tls::region_server_name;
use crate::traits::{OfferError, Sink};

/// Time after which the next address is tried, too, if an address has not answered.
const NEXT_ADDRESS: Duration = Duration::from_millis(500);

/// Time after which a session counts as a success. The next attempt then comes after the shortest wait.
const HEALTHY: Duration = Duration::from_secs(5);

/// Everything that one link works with.
pub(super) struct Link {
    pub(super) shared: Arc<Shared>,
    pub(super) shard: ShardId,
    pub(super) peer: PeerRegion,
    pub(super) sink: Arc<dyn Sink>,
    pub(super) assignment: watch::Receiver<Assignment>,
}

/// Number of an attempt, counted over the peer's addresses again and again, and its result.
type Dialled = (usize, Result<Connection, LinkError>);

/// Opens one session after another until aborted. Takes the peer's addresses in turn.
pub(super) async fn run(link: Link) {
    let region = &link.peer.region;
    let mut rng = SmallRng::from_seed(seed(&link));
    let (backoff_min, backoff_max) = link.shared.config.tuning.backoff;
    let mut backoff = backoff_min;
    let mut reported = String::new();
    let mut attempt = 0;
    // Connection to another node of the region, made while the session before was silent.
    let mut spare = None;
    loop {
        let began = now();
        let (number, dialled) = match spare.take() {
            Some((number, connection)) => (number, Ok(connection)),
            None => link.dial(attempt).await,
        };
        // The node that this session was with is tried last when the session has ended.
        attempt = number + 1;
        let address = link.address(number);
        let error = match dialled {
            Ok(connection) => {
                let session = async {
                    let Err(error) = Session::run(&link, &connection, number, &mut spare).await;
                    error
                };
                let error = link.shared.while_trusted(&connection, |_| session).await;
                connection.close(error.code(), error.report().as_bytes());
                error
            }
            Err(error) => error,
        };
        let lasted = now() - began;
        let report = error.report();
        if matches!(&error, LinkError::Session(e) if e.is_damage()) {
            // The error names origin and number. This line adds what to do about it.
            tracing::error!(
                %region, address, error = report,
                "refused history from this region; compare the origin's chain hashes in both \
                 regions before trusting either"
            );
        } else if lasted >= HEALTHY || reported != report {
            tracing::warn!(%region, address, error = report, "the connection ended or could not be opened");
        } else {
            // One warning is enough for a region that stays out of reach.
            tracing::debug!(%region, address, error = report, "the region is still out of reach");
        }
        link.board().down(region, report.clone());
        reported = report;
        if spare.is_some() {
            continue;
        }
        backoff = if lasted >= HEALTHY { backoff_min } else { (backoff * 2).min(backoff_max) };
        tokio::time::sleep(backoff.mul_f64(rng.random_range(0.5..1.0))).await;
    }
}

/// Returns the seed of this link. It differs from link to link, but not from run to run if the seed in the
/// configuration is the same.
fn seed(link: &Link) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_keyed(&link.shared.config.seed);
    hasher.update(link.peer.region.as_str().as_bytes());
    hasher.update(&link.shard.0.to_le_bytes());
    hasher.finalize().into()
}

impl Link {
    fn board(&self) -> &Board {
        &self.shared.shards[&self.shard].board
    }

    /// Returns the peer's address for attempt number `nth`.
    fn address(&self, nth: usize) -> &str {
        &self.peer.addresses[nth % self.peer.addresses.len()]
    }

    async fn connect(&self, nth: usize) -> Dialled {
        (nth, self.try_connect(nth).await)
    }

    async fn try_connect(&self, nth: usize) -> Result<Connection, LinkError> {
        let address = self.address(nth);
        let resolved = self.shared.resolver.resolve(address).await;
        let resolved = resolved
            .map_err(|source| LinkError::Resolve { address: address.to_owned(), source })?;
        let none = || LinkError::NoAddress { address: address.to_owned() };
        let turn = nth / self.peer.addresses.len();
        let remote = *resolved.get(turn % resolved.len().max(1)).ok_or_else(none)?;
        let endpoint = &self.shared.endpoint;
        let client = transport::client_config(&self.shared.tls.now())?;
        let connecting = endpoint
            .connect_with(client, remote, &region_server_name(&self.peer.region))
            .map_err(|source| LinkError::Connect { address: remote, source })?;
        Ok(connecting.await?)
    }

    /// Connects to one of the peer's addresses and returns the first connection. Starts with attempt
    /// number `first`. A node that is gone sends nothing, so the next addresses are tried beside it, one
    /// after the other.
    async fn connect_to_any(&self, first: usize) -> Dialled {
        let end = first + self.peer.addresses.len();
        let mut dialling = FuturesUnordered::new();
        let mut failed = None;
        for next in first..=end {
            let rests = next == end;
            if !rests {
                dialling.push(self.connect(next));
            }
            let mut turn = std::pin::pin!(tokio::time::sleep(NEXT_ADDRESS));
            while !dialling.is_empty() {
                tokio::select! {
                    biased;
                    Some((nth, made)) = dialling.next() => match made {
                        Ok(connection) => return (nth, Ok(connection)),
                        Err(error) => failed = Some((nth, error)),
                    },
                    () = &mut turn, if !rests => break,
                }
            }
        }
        let (nth, error) = failed.expect("there is an address, and every attempt has ended");
        (nth, Err(error))
    }

    /// Calls [`connect_to_any`](Self::connect_to_any) with the configured time limit.
    async fn dial(&self, first: usize) -> Dialled {
        let waited = self.shared.config.tuning.connect_timeout;
        tokio::time::timeout(waited, self.connect_to_any(first)).await.unwrap_or_else(|_| {
            let address = self.address(first).to_owned();
            (first, Err(LinkError::Timeout { address, waited }))
        })
    }
}

/// Open session.
struct Session<'a> {
    link: &'a Link,
    connection: &'a Connection,
    puller: Puller,
    send: SendStream,
    frames: FrameReader,
    /// Free places for blocks that wait for earlier ones.
    room: Arc<Semaphore>,
    blocks: mpsc::Receiver<Result<Block, BlockError>>,
    assignment: watch::Receiver<Assignment>,
    connected: bool,
    /// Format of this log, as the other side knows it.
    told: Format,
    /// Guard that lets questions use this session. Set once the session is open.
    line: Option<OpenLine<'a>>,
    /// Number of the attempt that opened the session.
    number: usize,
    pulse: Pulse,
    look: Interval,
    /// Attempt to reach the next node of the region, because this one is silent.
    dialling: Option<BoxFuture<'a, Dialled>>,
    /// Place for the connection that replaces this session.
    spare: &'a mut Option<(usize, Connection)>,
}

impl<'a> Session<'a> {
    async fn run(
        link: &'a Link,
        connection: &'a Connection,
        number: usize,
        spare: &'a mut Option<(usize, Connection)>,
    ) -> Result<std::convert::Infallible, LinkError> {
        let (send, recv) = connection.open_bi().await?;
        let shard = &link.shared.shards[&link.shard];
        let ours = link.shared.hello(link.shard, &*shard.source);
        let silence = link.shared.config.tuning.silence;
        let heartbeat = link.shared.config.tuning.heartbeat;
        let mut look = tokio::time::interval(LOOK_EVERY);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let room = Arc::new(Semaphore::new(BLOCKS_HELD_MAX));
        let (arrived, blocks) = mpsc::channel(BLOCKS_HELD_MAX);
        // The set owns the tasks, so they end with the session.
        let mut tasks = JoinSet::new();
        tasks.spawn(accept_blocks(connection.clone(), room.clone(), arrived));
        tasks.spawn(timing::ask(connection.clone(), link.peer.region.clone(), link.sink.clone()));
        let mut session = Self {
            link,
            connection,
            puller: Puller::new(now(), ours, link.peer.region.clone(), silence),
            send,
            frames: FrameReader::new(recv),
            room,
            blocks,
            assignment: link.assignment.clone(),
            connected: false,
            told: Format::BASE,
            line: None,
            number,
            pulse: Pulse::new(now(), heartbeat),
            look,
            dialling: None,
            spare,
        };
        loop {
            session.step().await?;
        }
    }

    /// Carries out all decisions, then waits for the next fact.
    async fn step(&mut self) -> Result<(), LinkError> {
        while let Some(action) = self.puller.poll_action() {
            self.carry_out(action).await?;
        }
        tokio::select! {
            biased;
            changed = self.assignment.changed(), if self.connected => match changed {
                Ok(()) => self.adjust_wants()?,
                Err(_) => return Err(LinkError::NotLeader),
            },
            Some(block) = self.blocks.recv() => {
                let block = block.map_err(SessionError::from)?;
                self.link.board().block_arrived(&self.link.peer.region);
                self.link.shared.tap.block(&block);
                self.puller.handle(now(), Input::Block(block))?;
            }
            filled = self.frames.fill(), if self.puller.reads_frames() => {
                filled?;
                self.take_frames().await?;
            }
            _ = self.look.tick() => {
                self.tell_format().await?;
                self.want_dropped()?;
                if !self.is_doubted()? {
                    self.dialling = None;
                } else if self.dialling.is_none() {
                    self.dialling = Some(self.link.dial(self.number + 1).boxed());
                }
            }
            dialled = dialled(&mut self.dialling) => {
                self.dialling = None;
                // The silent node may have spoken since the last look.
                if let (number, Ok(connection)) = dialled && self.is_doubted()? {
                    *self.spare = Some((number, connection));
                    return Err(LinkError::Replaced);
                }
            }
            () = until(self.puller.deadline()) => self.puller.handle(now(), Input::Elapsed)?,
            error = self.connection.closed() => return Err(error.into()),
        }
        Ok(())
    }

    /// Tells the other side if the format of this log has risen.
    async fn tell_format(&mut self) -> Result<(), LinkError> {
        let format = self.link.shared.shards[&self.link.shard].source.format();
        if self.told < format {
            self.told = format;
            let frame = Frame::Format(format).encode();
            self.send.write_all(&frame).await.map_err(|_| LinkError::Ended)?;
        }
        Ok(())
    }

    /// Passes every whole frame to the puller, unless the puller wants to wait.
    async fn take_frames(&mut self) -> Result<(), LinkError> {
        self.puller.handle(now(), Input::Heard)?;
        while self.puller.reads_frames()
            && let Some(frame) = self.frames.buffered()?
        {
            self.link.shared.tap.frame(&frame);
            self.puller.handle(now(), Input::Frame(frame))?;
        }
        Ok(())
    }

    /// Looks for signs of life. Returns true if there are none; the next node is then tried beside this
    /// session.
    fn is_doubted(&mut self) -> Result<bool, LinkError> {
        let stats = self.connection.stats();
        let received = Received {
            packets: stats.udp_rx.datagrams,
            stream_frames: stats.frame_rx.stream,
            round_trip: stats.path.rtt,
        };
        let seen = self.pulse.look(now(), received);
        if seen.speaks {
            self.puller.handle(now(), Input::Heard)?;
        }
        Ok(seen.doubted)
    }

    /// Pulls exactly the origins that the plan assigns to this link.
    fn adjust_wants(&mut self) -> Result<(), LinkError> {
        let assignment = self.assignment.borrow_and_update().clone();
        let region = &self.link.peer.region;
        let ours = |origin: &Origin| assignment.get(origin) == Some(region);
        let current: Vec<Origin> = self.puller.wanted().cloned().collect();
        for origin in current.iter().filter(|origin| !ours(origin)) {
            self.puller.handle(now(), Input::Unwant(origin.clone()))?;
        }
        for origin in assignment.keys().filter(|origin| ours(origin) && !current.contains(origin)) {
            self.want(origin.clone())?;
        }
        Ok(())
    }

    /// Pulls again what the sink has taken and then dropped. The next bundle would show the gap too, but a quiet
    /// region may never write one.
    fn want_dropped(&mut self) -> Result<(), LinkError> {
        let dropped = self
            .puller
            .progress()
            .filter(|(origin, next)| self.link.sink.next_wanted(origin) < *next);
        let dropped: Vec<Origin> = dropped.map(|(origin, _)| origin.clone()).collect();
        dropped.into_iter().try_for_each(|origin| self.want(origin))
    }

    fn want(&mut self, origin: Origin) -> Result<(), LinkError> {
        let from = self.link.sink.next_wanted(&origin);
        tracing::debug!(region = %self.link.peer.region, %origin, %from, "pulling");
        Ok(self.puller.handle(now(), Input::Want { origin, from })?)
    }

    async fn carry_out(&mut self, action: Action) -> Result<(), LinkError> {
        let region = &self.link.peer.region;
        match action {
            Action::Send(frame) => {
                self.send.write_all(&frame.encode()).await.map_err(|_| LinkError::Ended)?;
            }
            Action::Connected(hello) => {
                tracing::info!(%region, node = %hello.node, "connection open");
                let shard = &self.link.shared.shards[&self.link.shard];
                let tuning = &self.link.shared.config.tuning;
                self.line = Some(shard.lines.open(region, self.connection, tuning));
                let address = self.connection.remote_address();
                self.link.board().up(region, &hello, address);
                self.connected = true;
                self.tell_format().await?;
                self.adjust_wants()?;
            }
            Action::Offer(bundles) => self.offer(bundles).await?,
            Action::Release(blocks) => self.room.add_permits(blocks),
            Action::Report(report) => self.take_report(report),
            Action::Format(format) => self.link.board().format(region, format),
        }
        Ok(())
    }

    /// Hands bundles to the sink if they are the next ones that the sink wants. Otherwise pulls again
    /// from the right number.
    async fn offer(&mut self, mut bundles: Vec<Bundle>) -> Result<(), LinkError> {
        let link = self.link;
        let region = &self.link.peer.region;
        let origin = bundles[0].origin().clone();
        let next = link.sink.next_wanted(&origin);
        bundles.retain(|bundle| bundle.last() >= next);
        let Some(first) = bundles.first().map(Bundle::first) else { return Ok(()) };
        // A bundle that begins earlier belongs to another history. The sink reports that.
        if first > next {
            tracing::warn!(%region, %origin, %next, %first, "importer wants other events; pulling again");
            return self.want(origin);
        }
        let count = bundles.len() as u64;
        // This future is dropped when pulling stops. The next sink then says which events it wants.
        match link.sink.offer(region, bundles).await {
            Ok(()) => link.board().arrived(region, &origin, count),
            Err(OfferError::NotLeader) => return Err(LinkError::NotLeader),
            Err(OfferError::Held { origin, reason }) => {
                tracing::warn!(%region, %origin, reason, "importer holds back this origin; retrying later");
                self.puller.handle(now(), Input::Unwant(origin.clone()))?;
                link.board().held(&origin);
            }
        }
        Ok(self.puller.handle(now(), Input::Heard)?)
    }

    fn take_report(&self, mut report: Report) {
        let link = self.link;
        let region = &self.link.peer.region;
        let measured = Measured {
            rtt: self.connection.rtt(),
            bytes: self.connection.stats().udp_rx.bytes,
            local_unix_ms: (link.shared.clock)(),
        };
        report.heads.iter().for_each(|head| link.sink.offer_head(region, head));
        // A report starts with the region's own digest. The sink gets that one last. When it arrives,
        // the sink knows everything that the region relays.
        report.digests.reverse();
        report.digests.retain(|digest| link.sink.offer_digest(region, digest.clone()));
        link.board().report(region, &report, &measured);
    }
}

/// Waits for the result of an attempt to connect. Waits for ever if there is none.
async fn dialled(dialling: &mut Option<BoxFuture<'_, Dialled>>) -> Dialled {
    match dialling {
        Some(dialling) => dialling.await,
        None => std::future::pending().await,
    }
}

/// Reads several blocks at once, but never more than there is room for.
///
/// Takes room before it accepts a stream, and accepts streams in the order in which they were opened. So
/// there is always room for the block that all others wait for.
async fn accept_blocks(
    connection: Connection,
    room: Arc<Semaphore>,
    arrived: mpsc::Sender<Result<Block, BlockError>>,
) {
    let mut readers = JoinSet::new();
    loop {
        let accepted = async {
            let permit = room.clone().acquire_owned().await.expect("never closed");
            Ok::<_, quinn::ConnectionError>((permit, connection.accept_uni().await?))
        };
        tokio::select! {
            biased;
            Some(_) = readers.join_next() => {}
            accepted = accepted => match accepted {
                Ok((permit, stream)) => {
                    readers.spawn(read_block(stream, permit, arrived.clone()));
                }
                // The session notices the loss of its connection itself.
                Err(_) => return,
            },
        }
    }
}

async fn read_block(
    mut stream: quinn::RecvStream,
    permit: OwnedSemaphorePermit,
    arrived: mpsc::Sender<Result<Block, BlockError>>,
) {
    // The block was too long, was reset or is lost. The missing block or the lost connection ends the
    // session.
    let Ok(bytes) = stream.read_to_end(BLOCK_WIRE_BYTES_MAX).await else { return };
    let block = Block::decode(bytes.into());
    // `Action::Release` returns the room once the block is handed on.
    permit.forget();
    let _ = arrived.send(block).await;
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let region: &RegionName = &self.peer.region;
        f.debug_struct("Link").field("region", region).field("shard", &self.shard).finish()
    }
}
