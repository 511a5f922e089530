//! Congestion control: BBR, because between regions a lost packet rarely means a full queue.
//!
//! BBR may shrink its window to four packets. The other side acknowledges so few only after its delay, so BBR measures a low
//! bandwidth. If the round trip is shorter than that delay, the measurement keeps the window small, and the link stays at about 200 KB/s.
//! So the window always has room for more packets than the other side waits for.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{BbrConfig, Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// Packets that the other side may leave unacknowledged, for up to 25 ms. An acknowledgement has a quarter of the bytes of a
/// packet with one event.
pub(super) const UNACKNOWLEDGED_PACKETS: u32 = 9;
/// Smallest window, in packets. It holds those of two acknowledgements, so one lost acknowledgement does not stop the sender.
const WINDOW_PACKETS_MIN: u64 = 2 * (UNACKNOWLEDGED_PACKETS as u64 + 1) + 1;

/// Factory of BBR with the smallest window.
pub(super) struct FlooredBbr;

impl ControllerFactory for FlooredBbr {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Floored { inner: Arc::new(BbrConfig::default()).build(now, mtu), mtu })
    }
}

struct Floored {
    inner: Box<dyn Controller>,
    mtu: u16,
}

impl Controller for Floored {
    fn window(&self) -> u64 {
        self.inner.window().max(WINDOW_PACKETS_MIN * u64::from(self.mtu))
    }
    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.inner.on_mtu_update(mtu);
    }
    fn on_sent(&mut self, now: Instant, bytes: u64, last: u64) {
        self.inner.on_sent(now, bytes, last);
    }
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.inner.on_ack(now, sent, bytes, idle, rtt);
    }
    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.inner.on_end_acks(now, in_flight, idle, largest);
    }
    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persists: bool, lost: u64) {
        self.inner.on_congestion_event(now, sent, persists, lost);
    }
    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }
    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), mtu: self.mtu })
    }
    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
