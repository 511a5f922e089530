//! Gives a snapshot to another region. Any node of a member does it, for one transfer a region.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::members::Status as Standing;
use anabranch_core::planted::{self, Bug};
use anabranch_core::signing::Signer;
use anabranch_core::{Command, Origin, Region, RegionName, Seq};
use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tonic::Status;

use super::wire::{Asker, Offer, Page, Question};
use crate::Shard;
use crate::apply::snapshot::Source;

/// Most bytes of a page.
const PAGE_BYTES: usize = 2 * 1024 * 1024;
/// Time without a question after which a transfer is given up. An open one holds purges off.
const IDLE_MAX: Duration = Duration::from_secs(60);

type Slot = Mutex<Option<Transfer>>;

/// Open transfers, by the region that takes them.
#[derive(Default)]
pub(crate) struct Transfers(Mutex<BTreeMap<RegionName, Arc<Slot>>>);

struct Transfer {
    id: u64,
    /// Chunks that are still to be read.
    source: Option<Source>,
    unsent: BytesMut,
    hash: blake3::Hasher,
    signer: Option<Signer>,
    /// Number of pages so far, and the last one. Its answer may have been lost.
    pages: u64,
    last: Bytes,
    is_idle: bool,
}

impl Transfer {
    fn page(&mut self, number: u64) -> Result<Bytes, Status> {
        self.is_idle = false;
        if number == self.pages {
            self.last = self.next_page()?.encode();
            self.pages += 1;
        } else if Some(number) != self.pages.checked_sub(1) {
            return Err(Status::out_of_range(format!("page {} is next, not {number}", self.pages)));
        }
        Ok(self.last.clone())
    }

    fn next_page(&mut self) -> Result<Page, Status> {
        while self.unsent.len() < PAGE_BYTES
            && let Some(source) = &mut self.source
        {
            match source.next().transpose().map_err(unreadable)? {
                Some(chunk) => {
                    self.unsent.put_u32(chunk.len() as u32);
                    self.unsent.put(chunk);
                }
                None => self.source = None,
            }
        }
        let bytes = self.unsent.split_to(self.unsent.len().min(PAGE_BYTES)).freeze();
        self.hash.update(&bytes);
        let sign = |signer: &Signer| signer.snapshot(self.hash.finalize().as_bytes());
        let signature = self.source.is_none().then(|| self.signer.iter().flat_map(sign).collect());
        Ok(Page { bytes, signature })
    }
}

impl Shard {
    /// Answers a question of another region about a snapshot.
    ///
    /// # Errors
    /// This region is not a member, cannot read its log, or does not know the transfer.
    pub async fn give_snapshot(&self, to: &RegionName, question: Bytes) -> Result<Bytes, Status> {
        let question = Question::decode(question)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let shard = self.clone();
        match question {
            Question::Offer(asker) => blocking(move || Ok(shard.offer(&asker)?.encode())).await,
            Question::Open { id, asker } => {
                let taker = to.clone();
                let transfer = blocking(move || shard.open_transfer(id, &asker, taker)).await?;
                tracing::info!(%to, "giving a snapshot to another region");
                let slot = Arc::new(Mutex::new(Some(transfer)));
                tokio::spawn(end_when_idle(Arc::downgrade(&slot)));
                self.inner.transfers.0.lock().insert(to.clone(), slot);
                Ok(Bytes::new())
            }
            Question::Page { id, number } => {
                let slot = self.inner.transfers.0.lock().get(to).cloned().unwrap_or_default();
                blocking(move || {
                    let mut slot = slot.lock();
                    let transfer = slot.as_mut().filter(|transfer| transfer.id == id);
                    let transfer =
                        transfer.ok_or_else(|| Status::not_found("the transfer has ended"))?;
                    transfer.page(number).inspect_err(|_| *slot = None)
                })
                .await
            }
        }
    }

    fn offer(&self, asker: &Asker) -> Result<Offer, Status> {
        let purged = self.state().store().purged();
        let uncovered = if purged.is_empty() { None } else { self.uncovered(asker)? };
        let offer = self.region(|region| {
            Some(Offer {
                giver: region.origin().filter(|_| region.is_member())?.clone(),
                key: self.own_signer(region).map(|signer| signer.key()),
                change: region.membership().change(),
                purged,
                receipt: region.signed_digest(&asker.life).cloned(),
                is_sealed: region.membership().status_of(&asker.life) == Some(Standing::Sealed),
                uncovered,
            })
        });
        offer.ok_or_else(|| Status::failed_precondition("this region is not a member"))
    }

    /// Returns an origin of which the asker holds more events than this node, or other ones.
    fn uncovered(&self, asker: &Asker) -> Result<Option<Origin>, Status> {
        let held = self.state().frontier();
        for (origin, head) in &asker.heads {
            let is_covered = (Seq(1)..=held.seq(origin)).contains(&head.seq) && {
                let ours = self.state().store().read_origin(origin, head.seq, 1);
                ours.map_err(unreadable)?.first().is_some_and(|ours| head.lies_on(ours.bundle()))
            };
            if !is_covered {
                return Ok(Some(origin.clone()));
            }
        }
        Ok(None)
    }

    fn own_signer(&self, region: &Region) -> Option<Signer> {
        region.signer(&*self.inner.scheme, region.origin()?)
    }

    fn open_transfer(&self, id: u64, asker: &Asker, to: RegionName) -> Result<Transfer, Status> {
        if let Some(origin) = self.uncovered(asker)? {
            return Err(Status::failed_precondition(format!("it lacks events of {origin}")));
        }
        let scheme = &*self.inner.scheme;
        let mut signer = None;
        let mut signers = BTreeMap::new();
        let source = self.snapshot().map_err(unreadable)?.edit_state(|region| {
            signer = self.own_signer(region);
            for (life, _) in region.heads() {
                signers.extend(region.signer(scheme, life).map(|signer| (life.clone(), signer)));
            }
            region.trade_secret_for_signatures(scheme);
        });
        let source = source.map_err(unreadable)?;
        Ok(Transfer {
            id,
            source: Some(source.edit_commands(move |command| as_import(command, &signers, &to))),
            unsent: BytesMut::new(),
            hash: blake3::Hasher::new(),
            signer,
            pages: 0,
            last: Bytes::new(),
            is_idle: false,
        })
    }
}

/// Returns the command as the region `to` would have imported it. Commands about this log, such as its secret, stay here.
fn as_import(
    command: Command,
    signers: &BTreeMap<Origin, Signer>,
    to: &RegionName,
) -> Option<Command> {
    let (position, mut bundles, digests) = match command {
        Command::Local { position, placed } => (position, vec![placed], Vec::new()),
        Command::Import { position, bundles, digests } => (position, bundles, digests),
        _ => return None,
    };
    for bundle in bundles.iter_mut().map(|placed| &mut placed.bundle) {
        if bundle.has_resident() && !planted::is(Bug::SnapshotNotWithheld) {
            *bundle = bundle.withheld_for(to);
        }
        if let Some(signer) = signers.get(bundle.origin())
            && !bundle.is_thinned()
            && !bundle.is_as_signed()
        {
            *bundle = signer.bundle(bundle.clone());
        }
    }
    Some(Command::Import { position, bundles, digests })
}

async fn end_when_idle(slot: Weak<Slot>) {
    loop {
        tokio::time::sleep(IDLE_MAX).await;
        let Some(slot) = slot.upgrade() else { return };
        let Some(mut transfer) = slot.try_lock() else { continue };
        transfer.take_if(|transfer| std::mem::replace(&mut transfer.is_idle, true));
        if transfer.is_none() {
            return;
        }
    }
}

fn unreadable(error: impl Display) -> Status {
    Status::unavailable(format!("cannot read the snapshot: {error}"))
}
