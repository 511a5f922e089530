//! Link between regions. UDP packets pass through this process, so that the link can be cut, healed and
//! slowed down.
//!
//! A proxy stands in front of one node, for the nodes of one other region. That region is configured with the
//! address of the proxy instead of the node's. Each sender gets its own socket towards the node, so that the
//! answers reach the right sender. A cut drops packets in both directions, like a broken cable, and neither
//! side is notified.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::Traffic;

/// Size of the buffer for a packet. It is larger than any UDP packet.
const PACKET_BYTES_MAX: usize = 65_536;
/// Size of the headers of IPv4 and UDP.
const HEADER_BYTES: u64 = 28;
/// Largest number of senders. When another one comes, the one that was idle longest is dropped.
const SENDERS_MAX: usize = 64;
/// Largest number of delayed packets in one direction. Further packets are lost, as in a full router.
const ON_THEIR_WAY_MAX: usize = 4_096;

/// Proxy that passes packets on until it is dropped.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    state: Arc<State>,
    _tasks: JoinSet<()>,
}

#[derive(Debug)]
struct State {
    cut: AtomicBool,
    delay_micros: AtomicU64,
    passed: AtomicU64,
    dropped: AtomicU64,
    /// Size of all packets, with their headers.
    bytes: AtomicU64,
}

impl State {
    /// Counts a packet. Returns true if the packet may pass.
    fn passes(&self, len: usize) -> bool {
        self.bytes.fetch_add(len as u64 + HEADER_BYTES, Ordering::Relaxed);
        let cut = self.cut.load(Ordering::Relaxed);
        let counter = if cut { &self.dropped } else { &self.passed };
        counter.fetch_add(1, Ordering::Relaxed);
        !cut
    }
    fn delay(&self) -> Duration {
        Duration::from_micros(self.delay_micros.load(Ordering::Relaxed))
    }
    fn set_delay(&self, delay: Duration) {
        self.delay_micros.store(delay.as_micros() as u64, Ordering::Relaxed);
    }
}

impl Proxy {
    /// Starts a proxy for `target` at a free port of 127.0.0.1. Each packet is delayed by `delay`.
    ///
    /// # Errors
    /// A socket cannot be bound.
    pub async fn start(target: SocketAddr, delay: Duration) -> io::Result<Self> {
        Self::start_with(move |_| Some(target), delay).await
    }
    /// Starts a proxy whose target depends on the sender. Packets of a sender without a target are dropped.
    ///
    /// # Errors
    /// A socket cannot be bound.
    pub async fn start_with(
        target_of: impl Fn(SocketAddr) -> Option<SocketAddr> + Send + 'static,
        delay: Duration,
    ) -> io::Result<Self> {
        let front = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
        let address = front.local_addr()?;
        let state = Arc::new(State {
            cut: AtomicBool::new(false),
            delay_micros: AtomicU64::new(0),
            passed: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        });
        state.set_delay(delay);
        let mut tasks = JoinSet::new();
        tasks.spawn(pass_on(front, target_of, state.clone()));
        Ok(Self { address, state, _tasks: tasks })
    }
    /// Returns the address where the proxy listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
    /// Drops all packets from now on, or passes them again.
    pub fn set_cut(&self, cut: bool) {
        self.state.cut.store(cut, Ordering::Relaxed);
    }
    /// Sets the delay for packets from now on. They do not overtake earlier packets.
    pub fn set_delay(&self, delay: Duration) {
        self.state.set_delay(delay);
    }
    /// Returns the size of all packets so far, with the headers of IPv4 and UDP.
    pub fn bytes(&self) -> u64 {
        self.state.bytes.load(Ordering::Relaxed)
    }
    /// Returns the number of packets so far.
    pub fn traffic(&self) -> Traffic {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Traffic { passed: load(&self.state.passed), stopped: load(&self.state.dropped) }
    }
}

/// Connection of one sender to the target and back.
struct Way {
    there: Lane,
    last: Instant,
    _back: JoinSet<()>,
}

async fn pass_on(
    front: Arc<UdpSocket>,
    target_of: impl Fn(SocketAddr) -> Option<SocketAddr>,
    state: Arc<State>,
) {
    let mut ways: BTreeMap<SocketAddr, Way> = BTreeMap::new();
    let mut packet = vec![0; PACKET_BYTES_MAX];
    loop {
        // An error here is caused by an earlier packet that could not be delivered, because the node is down.
        let Ok((len, sender)) = front.recv_from(&mut packet).await else { continue };
        if !state.passes(len) {
            continue;
        }
        if !ways.contains_key(&sender) {
            let Some(target) = target_of(sender) else { continue };
            forget_idlest(&mut ways);
            let Ok(way) = open(&front, sender, target, &state).await else { continue };
            ways.insert(sender, way);
        }
        let way = ways.get_mut(&sender).expect("opened above");
        way.last = Instant::now();
        way.there.send(&packet[..len]);
    }
}

fn forget_idlest(ways: &mut BTreeMap<SocketAddr, Way>) {
    if ways.len() >= SENDERS_MAX {
        let idlest = ways.iter().min_by_key(|(_, way)| way.last).map(|(sender, _)| *sender);
        idlest.and_then(|sender| ways.remove(&sender));
    }
}

async fn open(
    front: &Arc<UdpSocket>,
    sender: SocketAddr,
    target: SocketAddr,
    state: &Arc<State>,
) -> io::Result<Way> {
    let back = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
    back.connect(target).await?;
    let there = Lane::new(back.clone(), target, state.clone());
    let here = Lane::new(front.clone(), sender, state.clone());
    let mut tasks = JoinSet::new();
    tasks.spawn(bring_back(back, here, state.clone()));
    Ok(Way { there, last: Instant::now(), _back: tasks })
}

async fn bring_back(from: Arc<UdpSocket>, lane: Lane, state: Arc<State>) {
    let mut packet = vec![0; PACKET_BYTES_MAX];
    loop {
        let Ok(len) = from.recv(&mut packet).await else { continue };
        if state.passes(len) {
            lane.send(&packet[..len]);
        }
    }
}

/// Packets in one direction, in order. Each packet gets the delay that was set when it arrived.
struct Lane {
    packets: mpsc::Sender<(Instant, Vec<u8>)>,
    state: Arc<State>,
    _task: JoinSet<()>,
}

impl Lane {
    fn new(socket: Arc<UdpSocket>, to: SocketAddr, state: Arc<State>) -> Self {
        let (packets, waiting) = mpsc::channel(ON_THEIR_WAY_MAX);
        let mut task = JoinSet::new();
        task.spawn(carry(socket, to, waiting));
        Self { packets, state, _task: task }
    }
    fn send(&self, packet: &[u8]) {
        // Packets are lost if the queue is full.
        let _ = self.packets.try_send((Instant::now() + self.state.delay(), packet.to_vec()));
    }
}

async fn carry(
    socket: Arc<UdpSocket>,
    to: SocketAddr,
    mut waiting: mpsc::Receiver<(Instant, Vec<u8>)>,
) {
    let connected = socket.peer_addr().is_ok();
    while let Some((due, packet)) = waiting.recv().await {
        if due > Instant::now() {
            sleep_until(due).await;
        }
        // Packets that cannot be sent are lost, like real UDP packets.
        let _ =
            if connected { socket.send(&packet).await } else { socket.send_to(&packet, to).await };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    async fn socket() -> UdpSocket {
        UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap()
    }
    async fn heard(socket: &UdpSocket) -> Option<(Vec<u8>, SocketAddr)> {
        let mut packet = [0; 64];
        let heard = timeout(Duration::from_secs(20), socket.recv_from(&mut packet)).await;
        let (len, from) = heard.ok()?.unwrap();
        Some((packet[..len].to_vec(), from))
    }
    async fn heard_at_once(socket: &UdpSocket) -> Option<(Vec<u8>, SocketAddr)> {
        timeout(Duration::from_millis(300), heard(socket)).await.ok()?
    }

    #[tokio::test]
    async fn answers_find_each_sender_and_a_cut_drops_both_directions() {
        let node = socket().await;
        let proxy = Proxy::start(node.local_addr().unwrap(), Duration::ZERO).await.unwrap();
        let one = socket().await;
        let other = socket().await;
        one.send_to(b"one", proxy.address()).await.unwrap();
        let (packet, way_of_one) = heard(&node).await.unwrap();
        assert_eq!(packet, b"one");
        other.send_to(b"other", proxy.address()).await.unwrap();
        let (_, way_of_other) = heard(&node).await.unwrap();
        node.send_to(b"to other", way_of_other).await.unwrap();
        node.send_to(b"to one", way_of_one).await.unwrap();
        assert_eq!(heard(&one).await.unwrap(), (b"to one".to_vec(), proxy.address()));
        assert_eq!(heard(&other).await.unwrap().0, b"to other");

        proxy.set_cut(true);
        one.send_to(b"lost", proxy.address()).await.unwrap();
        node.send_to(b"lost", way_of_one).await.unwrap();
        assert_eq!((heard_at_once(&node).await, heard_at_once(&one).await), (None, None));
        assert_eq!(proxy.traffic().stopped, 2);
        proxy.set_cut(false);
        one.send_to(b"again", proxy.address()).await.unwrap();
        assert_eq!(heard(&node).await.unwrap(), (b"again".to_vec(), way_of_one));
    }

    #[tokio::test]
    async fn a_node_that_was_down_is_reached_again() {
        let node = socket().await;
        let address = node.local_addr().unwrap();
        let proxy = Proxy::start(address, Duration::ZERO).await.unwrap();
        let sender = socket().await;
        drop(node);
        for _ in 0..3 {
            sender.send_to(b"nobody", proxy.address()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let node = UdpSocket::bind(address).await.unwrap();
        let mut back = None;
        for _ in 0..10 {
            sender.send_to(b"back", proxy.address()).await.unwrap();
            back = back.or(heard_at_once(&node).await);
        }
        let (packet, way) = back.expect("packets arrive again");
        assert_eq!(packet, b"back");
        node.send_to(b"hello", way).await.unwrap();
        assert_eq!(heard(&sender).await.unwrap().0, b"hello");
    }

    #[tokio::test]
    async fn delayed_packets_arrive_late_and_in_order() {
        let node = socket().await;
        let delay = Duration::from_millis(60);
        let proxy = Proxy::start(node.local_addr().unwrap(), Duration::ZERO).await.unwrap();
        proxy.set_delay(delay);
        let sender = socket().await;
        let sent = Instant::now();
        for nth in 0..5_u8 {
            sender.send_to(&[nth], proxy.address()).await.unwrap();
        }
        for nth in 0..5_u8 {
            assert_eq!(heard(&node).await.unwrap().0, [nth]);
            assert!(sent.elapsed() >= delay);
        }
        // Later packets with a shorter delay do not overtake earlier ones.
        sender.send_to(&[5], proxy.address()).await.unwrap();
        proxy.set_delay(Duration::ZERO);
        sender.send_to(&[6], proxy.address()).await.unwrap();
        for nth in 5..7 {
            assert_eq!(heard(&node).await.unwrap().0, [nth]);
        }
    }
}
