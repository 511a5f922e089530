//! Lists of streams and categories.

use std::sync::Arc;

use anabranch_core::atlas::access::Verb;
use anabranch_core::region::{Listed, ListedPage};
use anabranch_proto::v1;
use tonic::Status;

use crate::page::page_size;
use crate::{Call, Reads};

impl Reads {
    /// Returns a page of the names of streams or categories. With several shards, each of them has a part of
    /// the streams.
    pub async fn list_streams(
        &self,
        call: Call,
        request: v1::ListStreamsRequest,
    ) -> Result<v1::ListStreamsResponse, Status> {
        let pass = call.pass;
        let limit = page_size(request.limit)?;
        let v1::ListStreamsRequest { prefix, after, categories, session_token, .. } = request;
        let mut listings = Vec::new();
        for shard in self.gateway.shards().iter() {
            self.gateway.await_session(shard, session_token.clone(), request.deadline_ms).await?;
            listings.push(shard.region(anabranch_core::region::Region::listing));
        }
        let account = Arc::clone(&pass.account);
        let found = account.long_work(move |_| {
            let page = |listing: &anabranch_core::region::Listing| {
                let is_shown = |stream: &str| pass.may_on(Verb::Read, stream);
                if categories {
                    listing.categories(&is_shown, &prefix, &after, limit)
                } else {
                    listing.shown_streams(&is_shown, &prefix, &after, limit)
                }
            };
            merge(listings.iter().map(page), limit)
        });
        let ListedPage { listed, more } = found.await;
        account.check()?;
        let next = listed.last().filter(|_| more).map(|last| last.name.clone());
        Ok(v1::ListStreamsResponse {
            streams: listed.into_iter().map(wire).collect(),
            next: next.unwrap_or_default(),
        })
    }
}

/// Joins the pages of several shards. Streams of one category can be in all of them.
fn merge(pages: impl Iterator<Item = ListedPage>, limit: usize) -> ListedPage {
    let mut merged = ListedPage::default();
    for page in pages {
        merged.more |= page.more;
        merged.listed.extend(page.listed);
    }
    merged.listed.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    merged.listed.dedup_by(|later, earlier| {
        let same = later.name == earlier.name;
        if same {
            earlier.events += later.events;
            earlier.streams += later.streams;
            earlier.last_position = earlier.last_position.max(later.last_position);
        }
        same
    });
    merged.more |= merged.listed.len() > limit;
    merged.listed.truncate(limit);
    merged
}

fn wire(listed: Listed) -> v1::ListedStream {
    let Listed { name, events, last_position, streams } = listed;
    v1::ListedStream { name, events, last_position, streams }
}
