//! The interfaces to the outside world: time, network, randomness, storage.
//!
//! The program that starts a node passes them in. In production they use the operating system. A simulation
//! passes its own, and everything that a node does then follows from one seed.

pub mod blocking;
pub mod clock;
pub mod dial;
mod ed25519;
mod files;
mod memory;
pub mod net;
mod offset_clock;
mod routes;
pub mod seed;
mod serve;
pub mod storage;
mod tls;

pub use blocking::{Awaited, blocking, blocking_while_awaited, in_background};
pub use clock::{Clock, SystemClock};
pub use dial::{Dialled, dial, dial_api, dial_node, pinging_endpoint};
pub use ed25519::Ed25519;
pub use files::{connections_max, forbid_core_dumps, keep_new_files_private, raise_open_files};
pub use memory::memory_granted;
pub use net::{BoxStream, ByteStream, Listener, Net, TokioNet, is_address};
pub use offset_clock::OffsetClock;
pub use routes::Routed;
pub use seed::{OsSeeds, Seeds};
pub use serve::{Connection, GREETING_WITHIN, Kept, Remote, connections};
pub use storage::{CHECKPOINTS, Detached, RealStorage, Storage};
pub use tls::Secured;
