//! Tags in the metadata of KurrentDB's clients, such as `{"$tag:course:7": ""}`.

use anabranch_core::Event;
use anabranch_core::query::TAG_PREFIX;

use super::event::LINK;
use super::subject::{fields, names};

/// Copies the tags from the client's metadata into ours, where the gateway checks them and queries find them.
/// Refuses metadata that names a tag, but cannot be read: conditions would miss the event.
pub(super) fn lift(event: &mut Event) -> Result<(), &'static str> {
    // A link often repeats the metadata of its event, which a query would then find twice.
    if event.kind == LINK {
        return Ok(());
    }
    let Some(all) = fields(&event.metadata, TAG_PREFIX) else {
        if names(&event.metadata, TAG_PREFIX) {
            return Err("the metadata names a $tag:, but is not a JSON object in UTF-8");
        }
        return Ok(());
    };
    let tags: Vec<_> = all
        .into_iter()
        .filter(|(key, value)| key.starts_with(TAG_PREFIX) && value.get() == r#""""#)
        .map(|(key, _)| (key, String::new()))
        .collect();
    event.metadata.extend(tags);
    Ok(())
}
