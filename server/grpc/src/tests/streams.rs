//! Lists of streams and categories over gRPC.

use anabranch_proto::v1;
use tonic::Code;

use super::cluster::Cluster;
use super::{append_of, event};

#[tokio::test(flavor = "multi_thread")]
async fn streams_and_categories_are_listed_page_by_page() {
    let cluster = Cluster::start(1).await;
    let mut events = cluster.events(0).await;
    let names = ["cart-2", "order-1", "cart-1", "cart-2", "zoo"];
    let appended = events.append(append_of(names.map(event).to_vec())).await.unwrap();
    let session_token = appended.into_inner().session_token;
    let first = v1::ListStreamsRequest { limit: 2, session_token, ..Default::default() };

    let page = events.list_streams(first.clone()).await.unwrap().into_inner();
    let listed = |page: &v1::ListStreamsResponse| -> Vec<_> {
        page.streams.iter().map(|listed| (listed.name.clone(), listed.events)).collect()
    };
    assert_eq!(listed(&page), [("cart-1".to_owned(), 1), ("cart-2".to_owned(), 2)]);
    assert_eq!((page.streams[1].last_position, page.streams[1].streams), (3, 1));
    let second = v1::ListStreamsRequest { after: page.next, ..first.clone() };
    let page = events.list_streams(second).await.unwrap().into_inner();
    assert_eq!(listed(&page), [("order-1".to_owned(), 1), ("zoo".to_owned(), 1)]);
    assert_eq!(page.next, "", "it is the last page");

    let categories =
        v1::ListStreamsRequest { categories: true, prefix: "c".into(), ..first.clone() };
    let page = events.list_streams(categories).await.unwrap().into_inner();
    assert_eq!(listed(&page), [("cart".to_owned(), 3)]);
    assert_eq!(page.streams[0].streams, 2);

    let too_many = v1::ListStreamsRequest { limit: 1001, ..first };
    let refused = events.list_streams(too_many).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}
