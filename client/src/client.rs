//! The client, with the state that its calls share.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::ProducerId;
use anabranch_proto::v1::read_request::{All, Target};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::append::{Append, Regions};
use crate::base::Base;
use crate::builder::Builder;
use crate::error::AppendError;
use crate::event::IntoEvents;
use crate::nodes::{Dialer, Region};
use crate::producer::{Line, Producer};
use crate::read::Read;
use crate::session::Session;
use crate::subscribe::Subscribe;

/// Largest message that is sent or accepted, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Time limits. The builder describes them.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) region_patience: Duration,
    pub(crate) session_wait: Duration,
    pub(crate) hedge_after: Option<Duration>,
}

impl Options {
    pub(crate) const DEFAULT: Self = Self {
        timeout: Duration::from_secs(10),
        attempt_timeout: Duration::from_secs(3),
        region_patience: Duration::from_secs(3),
        session_wait: Duration::from_secs(2),
        hedge_after: None,
    };
}

/// Client of a region and its fallback regions. Clones share all state.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    base: Arc<Base>,
    session: Session,
    traceparent: Option<Arc<str>>,
}

struct Shared {
    regions: Vec<Region>,
    dialer: Dialer,
    options: Options,
    /// Producers for appends that wait only for this region (`near`) or also for others (`far`).
    /// Appends that wait for other regions take long. With a shared window of sequences, they would hold
    /// up the others.
    near: Arc<Line>,
    far: Arc<Line>,
    rng: Mutex<SmallRng>,
}

impl Client {
    /// Returns a builder for a client.
    pub fn builder() -> Builder {
        Builder::new()
    }

    pub(crate) fn new(
        regions: Vec<Region>,
        dialer: Dialer,
        options: Options,
        session: Session,
        [near, far]: [Arc<Line>; 2],
        rng: SmallRng,
    ) -> Self {
        let rng = Mutex::new(rng);
        let shared = Arc::new(Shared { regions, dialer, options, near, far, rng });
        Self { shared, base: Arc::new(Base::new(0)), session, traceparent: None }
    }

    /// Returns a client that works in another of the configured regions and shares this client's session.
    /// `None` if the name is unknown.
    pub fn in_region(&self, name: &str) -> Option<Self> {
        let home = self.shared.regions.iter().position(|region| region.name == name)?;
        Some(Self { base: Arc::new(Base::new(home)), ..self.clone() })
    }

    /// Returns a client whose appends, reads and subscriptions are part of a trace. It shares everything else
    /// with this client, so making one for each request is cheap.
    ///
    /// `traceparent` has the format of the W3C; other text is ignored. Events keep it in their metadata, under
    /// the key `traceparent`.
    pub fn in_trace(&self, traceparent: &str) -> Self {
        Self { traceparent: Some(traceparent.into()), ..self.clone() }
    }

    /// Returns a client with another session. It shares the connections with this client, so making one for each request
    /// is cheap.
    pub fn with_session(&self, session: Session) -> Self {
        Self { session, ..self.clone() }
    }

    /// Appends one or more events to `stream`.
    pub fn append(&self, stream: impl Into<String>, events: impl IntoEvents) -> Append {
        Append::new(self.clone(), stream.into(), events.into_events())
    }

    /// Reads one stream.
    pub fn read_stream(&self, stream: impl Into<String>) -> Read {
        Read::new(self.clone(), Target::Stream(stream.into()))
    }
    /// Reads a category: the stream with the name `category`, and all streams whose names begin with it
    /// and a `-`.
    pub fn read_category(&self, category: impl Into<String>) -> Read {
        Read::new(self.clone(), Target::Category(category.into()))
    }
    /// Reads all streams.
    pub fn read_all(&self) -> Read {
        Read::new(self.clone(), Target::All(All {}))
    }

    /// Subscribes to one stream.
    pub fn subscribe_stream(&self, stream: impl Into<String>) -> Subscribe {
        Subscribe::new(self.clone(), Target::Stream(stream.into()))
    }
    /// Subscribes to all streams of a category.
    pub fn subscribe_category(&self, category: impl Into<String>) -> Subscribe {
        Subscribe::new(self.clone(), Target::Category(category.into()))
    }
    /// Subscribes to all streams.
    pub fn subscribe_all(&self) -> Subscribe {
        Subscribe::new(self.clone(), Target::All(All {}))
    }

    /// Returns the session, which covers everything that this client has written and seen.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Returns a new producer with a random id and epoch 1.
    pub fn producer(&self) -> Producer {
        let id = ProducerId(self.shared.rng.lock().random());
        self.producer_with(id, 1, 1)
    }
    /// Returns a producer whose identity you have stored. Its next append gets the sequence `next`,
    /// counted from 1.
    ///
    /// If the epoch is higher than before, the servers refuse all later appends with the old epoch.
    pub fn producer_with(&self, id: ProducerId, epoch: u32, next: u64) -> Producer {
        Producer::new(self.clone(), Line::new(id, epoch, next))
    }

    pub(crate) fn regions(&self) -> &[Region] {
        &self.shared.regions
    }
    pub(crate) fn home(&self) -> &Region {
        &self.shared.regions[self.base.home()]
    }
    pub(crate) fn traceparent(&self) -> Option<&str> {
        self.traceparent.as_deref()
    }
    pub(crate) fn base(&self) -> &Base {
        &self.base
    }
    pub(crate) fn dialer(&self) -> &Dialer {
        &self.shared.dialer
    }
    pub(crate) fn options(&self) -> &Options {
        &self.shared.options
    }
    pub(crate) fn line(&self, regions: Regions) -> &Arc<Line> {
        if regions > Regions(1) { &self.shared.far } else { &self.shared.near }
    }
    /// Returns a random number in `[0, 1)`.
    pub(crate) fn jitter(&self) -> f64 {
        self.shared.rng.lock().random()
    }
    pub(crate) fn random(&self) -> u64 {
        self.shared.rng.lock().random()
    }
    /// Returns an id by which the nodes recognise a request that is sent again.
    pub(crate) fn request_id(&self) -> bytes::Bytes {
        (0..2).flat_map(|_| self.random().to_le_bytes()).collect()
    }
    pub(crate) fn region_named(&self, name: &str) -> Result<usize, AppendError> {
        let unknown = || {
            AppendError::invalid("retry_key.region", format!("this client knows no region {name}"))
        };
        self.regions().iter().position(|region| region.name == name).ok_or_else(unknown)
    }
}
