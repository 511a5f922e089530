//! A proxy in front of an S3 server on this machine. It counts requests, and can delay or hold them.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Name of the bucket.
pub const BUCKET: &str = "events";

/// Treatment of requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Each waits for this time.
    Delays(Duration),
    /// Connections are closed.
    Absent,
    Hangs,
}

pub const UP: Mode = Mode::Delays(Duration::ZERO);

/// Traffic since the start.
#[derive(Default)]
struct Counts {
    requests: AtomicU64,
    downloaded: AtomicU64,
}

/// The proxy. Dropping it closes its connections.
pub struct Bucket {
    server: u16,
    mode: watch::Sender<Mode>,
    counts: Arc<Counts>,
    task: JoinSet<()>,
}

impl Bucket {
    /// Listens at `port`, and passes requests on to the port `server`.
    pub async fn start(port: u16, server: u16) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let mode = watch::Sender::new(UP);
        let counts = Arc::<Counts>::default();
        let (modes, shared) = (mode.subscribe(), Arc::clone(&counts));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((node, _)) = listener.accept().await {
                connections.spawn(carry(node, server, modes.clone(), Arc::clone(&shared)));
            }
        });
        Ok(Self { server, mode, counts, task })
    }

    /// Returns once the port is free again.
    pub async fn stop(mut self) {
        self.task.shutdown().await;
    }

    pub fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    /// Returns the number of requests so far, and the bytes of their answers.
    pub fn traffic(&self) -> [f64; 2] {
        [&self.counts.requests, &self.counts.downloaded].map(|it| it.load(Ordering::Relaxed) as f64)
    }

    /// Returns the size of all objects below a prefix. The server must let anyone list them.
    pub async fn bytes(&self, prefix: &str) -> anyhow::Result<f64> {
        let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, self.server)).await?;
        let request = format!(
            "GET /{BUCKET}?list-type=2&prefix={prefix}/ HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n"
        );
        server.write_all(request.as_bytes()).await?;
        let mut list = String::new();
        server.read_to_string(&mut list).await?;
        ensure!(
            list.contains("<IsTruncated>false<"),
            "the server has not listed all objects: {list:.200}"
        );
        let size = |rest: &str| rest.split('<').next()?.parse::<f64>().ok();
        list.split("<Size>")
            .skip(1)
            .map(size)
            .sum::<Option<f64>>()
            .context("a size is not a number")
    }
}

/// Serves one connection. A request begins with the first bytes after an answer.
async fn carry(
    mut node: TcpStream,
    server: u16,
    mut mode: watch::Receiver<Mode>,
    counts: Arc<Counts>,
) -> anyhow::Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, server)).await?;
    [&node, &server].iter().try_for_each(|socket| socket.set_nodelay(true))?;
    let (mut up, mut down) = (vec![0; 1 << 18], vec![0; 1 << 18]);
    let mut is_answered = true;
    loop {
        tokio::select! {
            read = node.read(&mut up) => {
                let read = read?;
                let now = *mode.wait_for(|mode| *mode != Mode::Hangs).await?;
                let (Mode::Delays(delay), 1..) = (now, read) else { return Ok(()) };
                if std::mem::take(&mut is_answered) {
                    counts.requests.fetch_add(1, Ordering::Relaxed);
                    if !delay.is_zero() {
                        sleep(delay).await;
                    }
                }
                server.write_all(&up[..read]).await?;
            }
            read = server.read(&mut down) => {
                let read @ 1.. = read? else { return Ok(()) };
                is_answered = true;
                counts.downloaded.fetch_add(read as u64, Ordering::Relaxed);
                node.write_all(&down[..read]).await?;
            }
        }
    }
}
