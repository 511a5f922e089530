//! A region that reads the history of a log that can no longer sign.

use anabranch_client::event;

use super::{agree, at};
use crate::anabranch;
use crate::backup::destroy;
use crate::deleting::is_in_log;
use crate::groups::client;
use crate::region::{eventually, three_regions};

#[tokio::test]
async fn a_rebuilt_region_gets_its_compacted_events_without_an_operator() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    for region in [&mut asia, &mut us] {
        region.stop();
        region.configure("log = { segment-size = \"64KiB\", compact-every = \"100ms\" }");
        region.start();
    }
    let in_eu = client("eu", &eu);
    for (stream, text) in [("gone-1", "secret"), ("kept-1", "public")] {
        in_eu.append(stream, event("Noted").payload(text.repeat(20_000))).await.unwrap();
        agree(&eu);
    }
    in_eu.delete("gone-1").await.unwrap();
    for region in [&mut asia, &mut us] {
        eventually("the bytes are gone", || !is_in_log(region, "secret"));
        // It would serve the bundle from its memory.
        region.stop();
        region.start();
    }
    destroy(&mut eu);
    eu.spawn(anabranch::<&str>([]));
    at(&us, "regions renew eu --within 120");
    agree(&us);
    assert!(is_in_log(&eu, "public") && !is_in_log(&eu, "secret"));
}
