//! Deletions where KurrentDB's protocol meets ours.

use super::*;
use crate::groups::{client, only};

impl Kurrent {
    async fn kinds(&mut self, stream: &str) -> Vec<String> {
        let events = self.read(stream).await.unwrap().into_iter();
        events.map(|one| one.event.unwrap().system["type"].clone()).collect()
    }

    /// Returns the first message of a read of one event.
    async fn first_message(&mut self, stream: &str) -> Content {
        let stream = Some(wire::StreamStart { stream: named(stream), ..Default::default() });
        let options = Some(Options { stream, count: Some(1), ..Options::default() });
        let mut messages = self.0.read(wire::ReadRequest { options }).await.unwrap().into_inner();
        messages.message().await.unwrap().unwrap().content.unwrap()
    }

    /// Appends after a revision, or to no stream. Returns the new revision.
    pub(super) async fn append_after(
        &mut self,
        stream: &str,
        revision: Option<u64>,
        id: i64,
    ) -> Option<u64> {
        let no_stream = revision.is_none().then_some(Empty {});
        let on =
            wire::Expectation { stream: named(stream), revision, no_stream, ..Default::default() };
        self.send(Some(on), vec![new_event(id, "Again", "{}")]).await.unwrap().appended?.revision
    }
}

#[tokio::test]
async fn a_stream_that_our_api_has_deleted_is_not_found_and_can_begin_again() {
    let (_dir, region) = one_region();
    let mut theirs = Kurrent::of(&region);
    for (stream, expected) in [("cart-1", None), ("cart-2", Some(1))] {
        theirs.fill(stream, 0..2).await;
        client("eu", &region).delete(stream).await.unwrap();
        assert!(matches!(theirs.first_message(stream).await, Content::StreamNotFound(_)));
        assert_eq!(theirs.append_after(stream, Some(0), 5).await, None);
        for _retry in 0..2 {
            assert_eq!(theirs.append_after(stream, expected, 6).await, Some(3));
        }
        assert_eq!(theirs.append_after(stream, expected, 7).await, None);
        assert_eq!(theirs.kinds(stream).await, ["Again"]);
        assert!(matches!(theirs.first_message(stream).await, Content::Event(_)));
    }
}

#[tokio::test]
async fn aggregates_groups_and_readers_of_the_category_learn_of_a_deletion() {
    let (_dir, region) = one_region();
    let mut theirs = Kurrent::of(&region);
    let definition = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/definitions/file.toml");
    done(["aggregate", "define", definition, "--endpoint", &region.endpoint]);
    let group = client("eu", &region).group("packers");
    group.create().category("order").await.unwrap();
    let marker = "$stream-deleted";
    for (category, notice) in [("file", marker), ("order", marker), ("cart", "$metadata")] {
        let stream = format!("{category}-1");
        theirs.fill(&stream, 0..2).await;
        theirs.append(&format!("$${stream}"), 1, "$metadata", "{}").await.unwrap();
        theirs.delete(&stream).await.unwrap();
        assert!(matches!(theirs.first_message(&stream).await, Content::StreamNotFound(_)));
        assert_eq!(theirs.kinds(&format!("$ce-{category}")).await, [notice]);
    }
    assert_eq!(only(&group.member()).await.event.kind, marker);
    assert_eq!(theirs.append_after("cart-1", Some(1), 2).await, Some(2));

    theirs.fill("file-2", 0..1).await;
    let all = format!(r#"{{"$tb":{}}}"#, i64::MAX);
    theirs.append("$$file-2", 1, "$metadata", &all).await.unwrap();
    assert_eq!(theirs.kinds("$ce-file").await, [marker, marker]);

    // Our API refuses a category that no stream can have.
    assert!(matches!(theirs.first_message("$ce-cart-1").await, Content::StreamNotFound(_)));
    let refused = client("eu", &region).read_category("cart-1").collect().await.unwrap_err();
    assert!(refused.to_string().contains("has a '-'"), "{refused}");

    let parked = theirs.read("$persistentsubscription-$ce-order::billing-parked").await;
    assert!(parked.unwrap_err().message().contains("groups describe kurrentdb.billing."));
}
