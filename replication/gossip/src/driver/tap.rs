//! Shows a test what a node receives from other regions, decrypted and decompressed.

use std::sync::{Arc, OnceLock};

use super::Gossip;
use crate::block::Block;
use crate::frame::Frame;

type Observer = Box<dyn Fn(&[u8]) + Send + Sync>;

/// Observer of one node, if it has one. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Tap(Arc<OnceLock<Observer>>);

impl Tap {
    pub(super) fn bytes(&self, bytes: &[u8]) {
        if let Some(observe) = self.0.get() {
            observe(bytes);
        }
    }

    pub(super) fn frame(&self, frame: &Frame) {
        if let Some(observe) = self.0.get() {
            observe(&frame.encode());
        }
    }

    pub(super) fn block(&self, block: &Block) {
        if let Some(observe) = self.0.get() {
            block.bundles.iter().for_each(|bundle| observe(bundle.encoded()));
        }
    }
}

impl Gossip {
    /// Calls `observe` with each frame and block that this node pulls, and each question and answer that it receives.
    /// Only the first observer counts.
    pub fn tap(&self, observe: impl Fn(&[u8]) + Send + Sync + 'static) {
        self.shared.tap.0.get_or_init(|| Box::new(observe));
    }
}
