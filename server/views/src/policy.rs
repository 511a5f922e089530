//! Reads the conflict policy of a category from the log.

use anabranch_core::Dot;
use anabranch_core::conflict::{Declaration, Policy};
use anabranch_core::declared::Declarations;
use anabranch_log::store::StoreError;

use crate::read::{View, revisions, visit};

/// Returns the policy of a category, by the declarations that are `wanted`. Waits for the disk.
pub(crate) fn declared_policy(
    view: &impl View,
    category: &str,
    wanted: impl Fn(&Dot) -> bool,
) -> Result<Policy, StoreError> {
    let mut declared = Declarations::<Declaration>::default();
    for stream in view.region(|region| Vec::from_iter(region.policy_streams(category))) {
        let events = view.region(|region| revisions(region, &stream));
        visit(view.store(), &stream, 0..events, |one| {
            if wanted(&one.dot()) {
                // An event that declares nothing changes nothing.
                let _ = declared.take(
                    one.dot(),
                    one.stamp(),
                    &stream,
                    &one.event.kind,
                    &one.event.payload,
                );
            }
        })?;
    }
    Ok(declared.policy(category).clone())
}
