//! Ports that stay free while a node of a test is down.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// First port. The range lies above the ports that Linux uses for outgoing connections, because such a
/// connection could otherwise take a node's port while the node is down. It also avoids the ports of the demo,
/// the benches and the clients' `DevStore`, which know nothing of the claims below.
const FIRST: u32 = 61_000;
const COUNT: u32 = 4_500;
/// Distance between the first ports of test processes that run at the same time.
const APART: u32 = 97;

/// Returns a loopback address that is free for TCP and UDP. No other call returns it, in any process that
/// runs at the same time.
///
/// # Panics
/// If the whole range is in use.
pub fn free_address() -> SocketAddr {
    static HANDED_OUT: AtomicU32 = AtomicU32::new(0);
    let begin = std::process::id().wrapping_mul(APART);
    for _ in 0..COUNT {
        let nth = begin.wrapping_add(HANDED_OUT.fetch_add(1, Ordering::Relaxed));
        let port = u16::try_from(FIRST + nth % COUNT).expect("the range ends below 2^16");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let is_free = || TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();
        if is_claimed(port) && is_free() {
            return address;
        }
    }
    panic!("no free port from {FIRST} on, of {COUNT}");
}

/// Returns true if this process may use the port. To claim it, the process binds the same port of another
/// loopback address until it ends. So the port is still free when the node binds it, even much later.
fn is_claimed(port: u16) -> bool {
    match TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2), port)) {
        Ok(claim) => {
            std::mem::forget(claim);
            true
        }
        // On a system with only one loopback address, no process can claim a port.
        Err(error) => error.kind() == ErrorKind::AddrNotAvailable,
    }
}
