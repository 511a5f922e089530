//! Questions for the other side's time, in datagrams beside the streams.
//!
//! On a stream, the time would wait behind megabytes of history or for a slow reader. It would arrive
//! late, and the clock would seem to be behind. So the puller asks in a datagram. Its own question tells
//! it how long the answer took.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::RegionName;
use quinn::Connection;
use tokio::time::MissedTickBehavior;

use super::now;
use crate::frame::Beside;
use crate::traits::{ClockAnswer, ClockTrust, Sink, Source, WallClock};

/// Time between two questions.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// Asks again and again until the connection ends.
pub(super) async fn ask(connection: Connection, region: RegionName, sink: Arc<dyn Sink>) {
    let began = now();
    let mut turn = tokio::time::interval(ASK_EVERY);
    turn.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let datagram = tokio::select! {
            biased;
            datagram = connection.read_datagram() => datagram,
            _ = turn.tick() => {
                let asked_ms = (now() - began).as_millis() as u64;
                // If the datagram is lost, or if this path takes none, the other clock stays unknown.
                let _ = connection.send_datagram(Beside::ClockQuestion { asked_ms }.encode());
                continue;
            }
        };
        // The session notices the loss of its connection itself.
        let Ok(datagram) = datagram else { return };
        let since = |asked_ms| (now() - began).checked_sub(Duration::from_millis(asked_ms));
        match Beside::decode(datagram) {
            Ok(Beside::ClockAnswer { asked_ms, unix_ms, proven }) => {
                if let Some(round_trip) = since(asked_ms) {
                    sink.hear_clock(&region, ClockAnswer { unix_ms, round_trip, proven });
                }
            }
            Ok(Beside::CountedTime { asked_ms, told }) => {
                if let Some(round_trip) = since(asked_ms) {
                    sink.hear_counted_time(&region, &told, round_trip);
                }
            }
            Ok(Beside::ClockQuestion { .. }) | Err(_) => {}
        }
    }
}

/// Answers until the connection ends. Does not tell a wall clock that this node doubts.
pub(super) async fn answer(connection: Connection, clock: WallClock, source: Arc<dyn Source>) {
    while let Ok(datagram) = connection.read_datagram().await {
        let Ok(Beside::ClockQuestion { asked_ms }) = Beside::decode(datagram) else { continue };
        // It goes first, because a node that has just started acts once it has heard the wall clocks.
        if let Some(told) = source.counted_time() {
            let _ = connection.send_datagram(Beside::CountedTime { asked_ms, told }.encode());
        }
        // The same reading is judged and sent, because the clock can jump between two readings.
        let unix_ms = clock();
        let proven = match source.clock_trust(unix_ms) {
            ClockTrust::Proven => true,
            ClockTrust::Unproven => false,
            ClockTrust::Doubted => continue,
        };
        let answer = Beside::ClockAnswer { asked_ms, unix_ms, proven };
        let _ = connection.send_datagram(answer.encode());
    }
}
