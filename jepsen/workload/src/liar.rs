//! A hostile region. Its nodes keep an honest log, and lie to the other regions.
//!
//! It tells only lies that must have no effect. So all laws still hold, also for the liar's own clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::bundle::BundleHeader;
use anabranch_core::signing::SignedHead;
use anabranch_core::{
    Bundle, Chain, Digest, Event, Incarnation, Origin, RegionName, Request, Seq, Stamp,
};
use anabranch_gossip::{ClockTrust, PeerRegion, Source, SourceError};
use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;

/// Number of events that the liar claims to hold beyond those that it has. A claim of events that exist would be believed.
const BOAST: u64 = 1 << 40;

/// Words of a node to other regions, with lies among them.
pub struct Liar {
    honest: Arc<dyn Source>,
    lies: Box<dyn Fn() -> bool + Send + Sync>,
    random: Mutex<SmallRng>,
    /// For each other origin, the first event of the liar that shows that it holds events of that origin.
    receipts: Mutex<BTreeMap<Origin, Seq>>,
}

impl Liar {
    /// Returns a source that alters the words of `honest` while `lies` returns true.
    pub fn over(
        honest: Arc<dyn Source>,
        seed: u64,
        lies: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Arc<dyn Source> {
        let random = Mutex::new(SmallRng::seed_from_u64(seed));
        Arc::new(Self { honest, lies: Box::new(lies), random, receipts: Mutex::default() })
    }

    /// Draws the number of a lie. Numbers without a lie stand for the truth.
    fn draw(&self, among: u32) -> Option<u32> {
        (self.lies)().then(|| self.random.lock().random_range(0..among))
    }

    /// Returns true if the other region must know that its log was accepted. A new log believes that it has a past.
    fn is_settled(&self, own: &Digest, theirs: &Digest) -> bool {
        let mut receipts = self.receipts.lock();
        own.frontier.seq(&theirs.origin) > Seq(0)
            && theirs.frontier.seq(&own.origin)
                >= *receipts.entry(theirs.origin.clone()).or_insert(own.seq().next())
    }
}

// A default of the trait would hide the real answer from the whole simulation.
#[deny(clippy::missing_trait_methods)]
impl Source for Liar {
    fn format(&self) -> anabranch_core::Format {
        self.honest.format()
    }

    fn digests(&self) -> Vec<Digest> {
        let mut digests = self.honest.digests();
        let Some((own, others)) = digests.split_first_mut() else { return digests };
        let lie = self.draw(8);
        for theirs in others {
            let is_settled = self.is_settled(own, theirs);
            let is_signed = theirs.proof.is_some();
            match lie {
                // The other region promises the time of the liar, or has forgotten its events.
                Some(0) if is_signed => {
                    theirs.stamp = Stamp::from_unix_ms(own.stamp.unix_ms() + 400)
                }
                Some(1) if is_signed => {
                    theirs.stamp = theirs.stamp.max(own.stamp);
                    theirs.frontier = theirs.frontier.without(&theirs.origin);
                }
                // The liar holds more of the other region, or another log of it.
                Some(2) => own
                    .frontier
                    .advance(&theirs.origin, own.frontier.seq(&theirs.origin).plus(BOAST)),
                Some(3) if is_settled => {
                    let incarnation = Incarnation(self.random.lock().random());
                    own.frontier.advance(&Origin { incarnation, ..theirs.origin.clone() }, Seq(1));
                }
                _ => {}
            }
        }
        digests
    }

    fn heads(&self) -> Vec<SignedHead> {
        let mut heads = self.honest.heads();
        match self.draw(4) {
            Some(0) => heads.iter_mut().for_each(|head| head.last = head.last.plus(BOAST)),
            Some(1) => heads.iter_mut().for_each(|head| head.chain = Chain::START),
            _ => {}
        }
        heads
    }

    fn read_origin(
        &self,
        origin: &Origin,
        from: Seq,
        max_bytes: usize,
    ) -> Result<Vec<Bundle>, SourceError> {
        let bundles = self.honest.read_origin(origin, from, max_bytes)?;
        let Some(true_one) = bundles.first().filter(|_| self.origin().as_ref() != Some(origin))
        else {
            return Ok(bundles);
        };
        let signature = true_one.signed_head().map(|head| head.signature);
        Ok(match self.draw(4) {
            Some(0) => vec![forge(true_one.header())],
            Some(1) => vec![forge(true_one.header()).with_signature(signature)],
            Some(2) => vec![
                as_compacted(&forge(true_one.header()), true_one.chain()).with_signature(signature),
            ],
            _ => bundles,
        })
    }

    fn origin(&self) -> Option<Origin> {
        self.honest.origin()
    }
    fn withheld(&self, asker: &RegionName, origin: &Origin) -> Option<Seq> {
        self.honest.withheld(asker, origin)
    }
    fn invited(&self) -> Vec<PeerRegion> {
        self.honest.invited()
    }
    fn is_sealed(&self, region: &RegionName) -> bool {
        self.honest.is_sealed(region)
    }
    fn clock_trust(&self, unix_ms: u64) -> ClockTrust {
        self.honest.clock_trust(unix_ms)
    }
    fn counted_time(&self) -> Option<Bytes> {
        self.honest.counted_time()
    }
    fn changed(&self) -> watch::Receiver<u64> {
        self.honest.changed()
    }
}

/// Returns a bundle with this header, and events that no client has written.
fn forge(header: &BundleHeader) -> Bundle {
    let event = Event {
        stream: "forged-1".into(),
        id: None,
        kind: "Forged".into(),
        metadata: BTreeMap::new(),
        payload: Default::default(),
    };
    Bundle::build(
        header.clone(),
        &[Request { producer: None, events: vec![event; header.events as usize] }],
    )
}

/// Returns the bundle in the form of a compacted one, which can name any chain hash.
fn as_compacted(bundle: &Bundle, chain: Chain) -> Bundle {
    let encoded = bundle.encoded();
    let mut bytes = [&[2], &encoded[1..encoded.len() - chain.0.len()], &chain.0].concat();
    bytes.extend(Chain::of(&bytes).0);
    Bundle::decode(bytes.into()).expect("it has the form of a compacted bundle")
}
