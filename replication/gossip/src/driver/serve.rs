//! Sessions that other regions open. Carries out the decisions of their [`Server`].

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use anabranch_core::planted::{self, Bug};
use anabranch_core::{Bundle, Format, Origin, RegionName, Seq};
use quinn::{Connection, Incoming, SendStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::answer::{self, Answering};
use super::stream::FrameReader;
use super::{LinkError, Shared, now, timing, until};
use crate::block::Block;
use crate::config::{PeerRegion, ReadOn};
use crate::frame::{Frame, FrameWriter, Report};
use crate::session::SessionError;
use crate::session::server::{Action, BLOCKS_UNDER_WAY, Input, ReadRequest, Server};
use crate::traits::{Source, SourceError};

/// Number of bytes after which gathered frames are written.
const WRITE_BYTES: usize = 64 * 1024;

/// Accepts sessions until the endpoint closes. Once half of the allowed sessions are open, a new caller
/// must first prove that its address is its own.
pub(super) async fn accept(shared: Arc<Shared>) {
    let sessions_max = shared.config.tuning.sessions_max;
    let mut sessions = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = sessions.join_next() => {}
            incoming = shared.endpoint.accept() => {
                let Some(incoming) = incoming else { return };
                if sessions.len() >= sessions_max {
                    incoming.refuse();
                } else if sessions.len() >= sessions_max / 2 && incoming.may_retry() {
                    // This fails only for a validated address, which `may_retry` rules out.
                    let _ = incoming.retry();
                } else {
                    sessions.spawn(serve(shared.clone(), incoming));
                }
            }
        }
    }
}

/// Serves one session from its handshake to its end.
async fn serve(shared: Arc<Shared>, incoming: Incoming) {
    let address = incoming.remote_address();
    let patience = shared.config.tuning.connect_timeout;
    let timeout = || LinkError::Timeout { address: address.to_string(), waited: patience };
    let handshake = async { Ok(incoming.accept()?.await?) };
    let connection = match tokio::time::timeout(patience, handshake).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return log_end(&address, &error),
        Err(_) => return log_end(&address, &timeout()),
    };
    let session = async |region| match tokio::time::timeout(
        patience,
        Session::open(&shared, &connection, region),
    )
    .await
    {
        Ok(Ok(session)) => session.run().await,
        Ok(Err(error)) => error,
        Err(_) => timeout(),
    };
    let error = shared.while_trusted(&connection, session).await;
    connection.close(error.code(), error.report().as_bytes());
    log_end(&address, &error);
}

fn log_end(address: &std::net::SocketAddr, error: &LinkError) {
    match error {
        LinkError::Lost(_) | LinkError::Ended => {
            tracing::debug!(%address, error = error.report(), "a served connection has ended");
        }
        _ => tracing::warn!(%address, error = error.report(), "refused or ended a connection"),
    }
}

type Reading = Pin<Box<dyn Future<Output = Result<Input, SourceError>> + Send>>;

/// Open session.
struct Session<'a> {
    shared: &'a Shared,
    connection: &'a Connection,
    source: Arc<dyn Source>,
    /// Log that the hello has named.
    life: Origin,
    /// Format of that log, as the other side knows it.
    told: Format,
    changed: watch::Receiver<u64>,
    server: Server,
    answering: Answering,
    send: SendStream,
    unsent: FrameWriter,
    frames: FrameReader,
    reading: Option<Reading>,
    blocks: JoinSet<()>,
    block_done: (mpsc::Sender<u64>, mpsc::Receiver<u64>),
}

impl<'a> Session<'a> {
    /// Waits for the hello, which says what the session is about.
    async fn open(
        shared: &'a Shared,
        connection: &'a Connection,
        region: RegionName,
    ) -> Result<Self, LinkError> {
        check_known(shared, &region)?;
        let (send, recv) = connection.accept_bi().await?;
        let mut frames = FrameReader::new(recv);
        let Frame::Hello(hello) = frames.next().await? else {
            return Err(SessionError::OutOfPlace { frame: "a frame before the hello" }.into());
        };
        let not_ready = || LinkError::NotReady { shard: hello.shard };
        let shard = shared.shards.get(&hello.shard).ok_or_else(not_ready)?;
        let source = shard.source.clone();
        let life = source.origin().ok_or_else(not_ready)?;
        let ours = shared.hello(hello.shard, &*source);
        let answering = Answering {
            from: region.clone(),
            shard: hello.shard,
            answer: shard.answer.clone(),
            room: shared.room.clone(),
            tap: shared.tap.clone(),
            tuning: shared.config.tuning.clone(),
        };
        let mut server = Server::new(ours, region, shared.config.tuning.clone());
        server.handle(now(), Input::Frame(Frame::Hello(hello)))?;
        let changed = source.changed();
        let block_done = mpsc::channel(BLOCKS_UNDER_WAY as usize);
        let reading = None;
        let blocks = JoinSet::new();
        Ok(Self {
            shared,
            connection,
            source,
            life,
            told: Format::BASE,
            changed,
            server,
            answering,
            send,
            unsent: FrameWriter::default(),
            frames,
            reading,
            blocks,
            block_done,
        })
    }

    async fn run(mut self) -> LinkError {
        // The set owns the tasks, so they end with the session.
        let mut tasks = JoinSet::new();
        let clock = self.shared.clock.clone();
        let source = self.source.clone();
        tasks.spawn(timing::answer(self.connection.clone(), clock, source));
        tasks.spawn(answer::run(self.connection.clone(), self.answering.clone()));
        loop {
            if let Err(error) = self.step().await {
                return error;
            }
        }
    }

    /// Carries out all decisions, then waits for the next fact.
    async fn step(&mut self) -> Result<(), LinkError> {
        // The node may have left its region, or the log may have been renewed.
        if self.source.origin().as_ref() != Some(&self.life) {
            return Err(LinkError::NotReady { shard: self.answering.shard });
        }
        self.carry_out().await?;
        let input = tokio::select! {
            biased;
            error = self.connection.closed() => return Err(error.into()),
            frame = self.frames.next() => Input::Frame(frame?),
            Some(number) = self.block_done.1.recv() => Input::BlockDone(number),
            Some(_) = self.blocks.join_next() => return Ok(()),
            read = read_done(&mut self.reading) => read?,
            changed = self.changed.changed() => match changed {
                Ok(()) => Input::Changed,
                Err(_) => return Err(SourceError::Closed.into()),
            },
            () = until(self.server.deadline()) => Input::Elapsed,
        };
        Ok(self.server.handle(now(), input)?)
    }

    /// Carries out all decisions. Gathers frames, so that many small bundles need one write. A write
    /// waits while the other side does not read; this is the back-pressure.
    async fn carry_out(&mut self) -> Result<(), LinkError> {
        // The frames of the greeting are plain.
        if self.server.their_format() >= Format::FLOOR {
            self.unsent.pack(self.shared.config.tuning.compression);
        }
        while let Some(action) = self.server.poll_action() {
            match action {
                Action::Send(frame) => self.unsent.push(&frame),
                Action::Report => {
                    if let Some(report) = self.server.shorten(now(), self.report()?) {
                        self.unsent.push(&Frame::Report(report));
                    }
                }
                Action::Read(request) => self.reading = Some(self.read(request)),
                Action::SendBlock { number, block } => self.send_block(number, block).await?,
            }
            if self.unsent.plain_bytes() >= WRITE_BYTES {
                self.write().await?;
            }
        }
        if self.told < self.source.format() {
            self.told = self.source.format();
            self.unsent.push(&Frame::Format(self.told));
        }
        self.write().await
    }

    async fn write(&mut self) -> Result<(), LinkError> {
        self.send.write_all(&self.unsent.take()).await.map_err(|_| LinkError::Ended)
    }

    fn report(&self) -> Result<Report, LinkError> {
        // An invitation can be withdrawn.
        check_known(self.shared, &self.answering.from)?;
        Ok(Report {
            clock_unix_ms: (self.shared.clock)(),
            digests: self.source.digests(),
            heads: self.source.heads(),
        })
    }

    fn read(&self, request: ReadRequest) -> Reading {
        let source = self.source.clone();
        let asker = self.answering.from.clone();
        let format = self.server.their_format();
        match self.shared.config.tuning.read_on {
            ReadOn::Session => Box::pin(async move { read(&*source, &asker, format, request) }),
            ReadOn::BlockingPool => Box::pin(async move {
                match tokio::task::spawn_blocking(move || read(&*source, &asker, format, request))
                    .await
                {
                    Ok(read) => read,
                    Err(error) => match error.try_into_panic() {
                        Ok(panic) => std::panic::resume_unwind(panic),
                        Err(_) => Err(SourceError::Closed),
                    },
                }
            }),
        }
    }

    /// Sends a block in a task of its own. Opens the stream before that, so that the other side accepts
    /// blocks in their order.
    async fn send_block(&mut self, number: u64, block: Block) -> Result<(), LinkError> {
        let mut stream = self.connection.open_uni().await?;
        let done = self.block_done.0.clone();
        let compression = self.shared.config.tuning.compression;
        self.blocks.spawn(async move {
            let written = stream.write_all(&block.encode(compression)).await;
            // `stopped` returns once the other side's transport has acknowledged everything. An error
            // means that the connection has ended, which the session notices itself.
            if written.is_ok()
                && stream.finish().is_ok()
                && matches!(stream.stopped().await, Ok(None))
            {
                let _ = done.send(number).await;
            }
        });
        Ok(())
    }
}

fn check_known(shared: &Shared, region: &RegionName) -> Result<(), LinkError> {
    let is_it = |peer: &PeerRegion| peer.region == *region;
    let is_known = shared.config.peers.iter().any(is_it)
        || shared.shards.values().any(|shard| shard.source.invited().iter().any(is_it));
    if is_known { Ok(()) } else { Err(LinkError::UnknownRegion { region: region.clone() }) }
}

/// Waits for the read that is under way. Waits for ever if there is none.
async fn read_done(reading: &mut Option<Reading>) -> Result<Input, SourceError> {
    match reading {
        Some(read) => {
            let input = read.await;
            *reading = None;
            input
        }
        None => std::future::pending().await,
    }
}

/// Reads bundles as `asker` may have them. All frames and blocks are made of these.
fn read(
    source: &dyn Source,
    asker: &RegionName,
    their_format: Format,
    request: ReadRequest,
) -> Result<Input, SourceError> {
    let ReadRequest { id, origin, from, max_bytes } = request;
    let mut bundles = source.read_origin(&origin, from, max_bytes)?;
    // Checked after the read, because the log may have been finalized during it.
    if their_format < source.format() && !planted::is(Bug::OlderFormatServed) {
        bundles.clear();
    }
    if let Some(end) = source.withheld(asker, &origin) {
        bundles.retain(|bundle| bundle.last() < end);
    }
    let bytes: usize = bundles.iter().map(|bundle| bundle.encoded().len()).sum();
    let mut held = bundles.last().map_or(Seq(0), Bundle::last);
    // The amount that is left matters only if the read did not reach the end.
    if bytes * 2 >= max_bytes
        && let Some(own) = source.digests().first()
    {
        held = held.max(own.frontier.seq(&origin));
    }
    if !planted::is(Bug::RelayDoesNotWithhold) || source.origin() == Some(origin) {
        for bundle in bundles.iter_mut().filter(|bundle| bundle.has_resident()) {
            *bundle = bundle.withheld_for(asker);
        }
    }
    Ok(Input::Read { id, bundles, held })
}
