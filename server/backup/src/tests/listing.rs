//! Listings of a store that is slow.

use std::time::Duration;

use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::{ListResult, ObjectMeta};

use super::*;

/// Has as many pages as a million files need. Each takes this long.
#[derive(Debug)]
struct Slow(Duration);

#[async_trait::async_trait]
impl PaginatedListStore for Slow {
    async fn list_paginated(
        &self,
        prefix: Option<&str>,
        options: PaginatedListOptions,
    ) -> object_store::Result<PaginatedListResult> {
        assert_eq!((prefix, options.delimiter.as_deref()), (Some("eu/parts/"), Some("/")));
        tokio::time::sleep(self.0).await;
        let page: u32 = options.page_token.map_or(0, |token| token.parse().unwrap());
        let file = ObjectMeta {
            location: format!("eu/parts/{page}").into(),
            last_modified: Default::default(),
            size: 0,
            e_tag: None,
            version: None,
        };
        let result = ListResult {
            objects: vec![file],
            common_prefixes: Vec::new(),
            extensions: Default::default(),
        };
        Ok(PaginatedListResult { result, page_token: (page < 999).then(|| (page + 1).to_string()) })
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_of_a_listing_is_for_each_page() {
    let files = async |page_ms| {
        let paged = Some(Arc::new(Slow(Duration::from_millis(page_ms))) as _);
        let place =
            Place { paged, patience: place::BRIEF_PATIENCE, ..Place::in_memory(Duration::ZERO) };
        place.child("eu").child("parts").files().await
    };
    assert_eq!(files(200).await.unwrap(), Vec::from_iter((0..1_000).map(|it| it.to_string())));
    assert!(matches!(files(11_000).await, Err(Error::Silent(_))));
}
