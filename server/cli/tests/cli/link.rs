//! Link between two regions. It runs through the test process, so that a test can cut or delay it.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Interval at which an idle link checks whether it is still needed.
const LOOKS_AFTER: Duration = Duration::from_millis(50);
/// Size of a buffer for any UDP packet.
const PACKET_BYTES_MAX: usize = 65_536;

/// Forwards UDP packets between two nodes. Each node takes its end of the link for the other node.
pub struct Link {
    state: Arc<State>,
    /// Addresses that the nodes are given for each other.
    pub ends: [SocketAddr; 2],
    ways: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct State {
    cut: AtomicBool,
    over: AtomicBool,
    delay: Mutex<Duration>,
}

impl Link {
    pub fn between(nodes: [SocketAddr; 2]) -> Self {
        let state = Arc::<State>::default();
        // A packet that a node sends to its end leaves at the other end.
        let sockets = nodes.map(|_| Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap()));
        let ends = sockets.each_ref().map(|socket| socket.local_addr().unwrap());
        let way = |from: usize, to: usize| {
            let state = state.clone();
            let from = sockets[from].clone();
            let by = sockets[to].clone();
            from.set_read_timeout(Some(LOOKS_AFTER)).unwrap();
            thread::spawn(move || state.pass(&from, &by, nodes[to]))
        };
        let ways = vec![way(0, 1), way(1, 0)];
        Self { state, ends, ways }
    }

    /// Drops all packets from now on, like a broken cable. The nodes receive no error.
    pub fn cut(&self) {
        self.state.cut.store(true, Ordering::Relaxed);
    }

    /// Sets the time that a packet takes in each direction.
    pub fn delay(&self, one_way: Duration) {
        *self.state.delay.lock().unwrap() = one_way;
    }

    pub fn heal(&self) {
        self.state.cut.store(false, Ordering::Relaxed);
    }
}

impl State {
    fn pass(&self, from: &UdpSocket, by: &UdpSocket, to: SocketAddr) {
        let (cable, arriving) = mpsc::channel::<(Instant, Vec<u8>)>();
        thread::scope(|scope| {
            scope.spawn(move || {
                for (due, packet) in arriving {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    // A node that is down does not receive packets. The network would lose them, too.
                    let _ = by.send_to(&packet, to);
                }
            });
            let mut packet = vec![0; PACKET_BYTES_MAX];
            while !self.over.load(Ordering::Relaxed) {
                let Ok(bytes) = from.recv(&mut packet) else { continue };
                if !self.cut.load(Ordering::Relaxed) {
                    let due = Instant::now() + *self.delay.lock().unwrap();
                    cable.send((due, packet[..bytes].to_vec())).unwrap();
                }
            }
            drop(cable);
        });
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.state.over.store(true, Ordering::Relaxed);
        for way in self.ways.drain(..) {
            way.join().unwrap();
        }
    }
}
