//! The clients of KurrentDB have our users and permissions.

use anabranch_proto::kurrentdb::persistent_subscriptions_client::PersistentSubscriptionsClient;
use anabranch_proto::kurrentdb::{self as wire, configure_request};
use anabranch_server::kurrentdb::event::named;
use tonic::{Code, Status};

use super::Node;
use crate::kurrentdb::Kurrent;

fn is_denied<T>(result: Result<T, Status>) -> bool {
    result.is_err_and(|status| {
        status.metadata().get("exception").is_some_and(|name| name == "access-denied")
            && status.details().is_empty()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_reaches_only_its_own_streams_also_through_links_and_settings() {
    let (_dir, node) = Node::alone();
    node.user("root", &["administer"]).await;
    node.user("ada", &["read order", "append order", "consume order"]).await;
    node.user("bob", &["read order", "delete order"]).await;
    let [mut root, mut ada, mut bob] =
        ["root", "ada", "bob"].map(|user| Kurrent::over(node.channel(Some(user))));
    root.append("wages-1", 1, "Paid", "secret").await.unwrap();
    root.append("$$wages-1", 1, "$metadata", r#"{"secret":1}"#).await.unwrap();
    ada.append("order-1", 1, "$>", "0@wages-1").await.unwrap();

    let stranger = Kurrent::over(node.channel(None)).read("order-1").await.unwrap_err();
    assert_eq!((stranger.code(), stranger.details()), (Code::Unauthenticated, &[][..]));
    assert!(root.read("order-1").await.unwrap()[0].event.is_some());
    assert!(
        ada.read("order-1").await.unwrap()[0].event.is_none(),
        "the link leads nowhere for ada"
    );
    for all in ["$all", "$et-Paid"] {
        assert!(!format!("{:?}", ada.read(all).await.unwrap()).contains("secret"), "{all}");
    }
    for stream in ["wages-1", "wages-2", "$$wages-1", "$ce-wages"] {
        assert!(is_denied(ada.read(stream).await), "{stream}");
    }
    assert!(is_denied(ada.append("wages-1", 2, "Paid", "").await));
    assert!(is_denied(ada.delete("order-1").await));
    assert!(is_denied(ada.append("$$order-1", 1, "$metadata", r#"{"$maxCount":1}"#).await));
    bob.append("$$order-1", 1, "$metadata", r#"{"$maxCount":1}"#).await.unwrap();
    assert_eq!(ada.read("$$order-1").await.unwrap().len(), 1);
    let acl =
        bob.append("$$order-1", 2, "$metadata", r#"{"$acl":{"$r":"bob"}}"#).await.unwrap_err();
    assert!(acl.message().contains("would protect nothing"), "{acl}");
    bob.delete("order-1").await.unwrap();

    let create = async |user, source| {
        let stream = Some(wire::StreamStart { stream: named(source), ..Default::default() });
        let options = Some(configure_request::Options {
            stream,
            group: "billing".to_owned(),
            ..Default::default()
        });
        PersistentSubscriptionsClient::new(node.channel(Some(user)))
            .create(wire::ConfigureRequest { options })
            .await
    };
    create("ada", "order-1").await.unwrap();
    assert!(is_denied(create("ada", "$ce-wages").await));
    assert!(is_denied(create("bob", "$ce-order").await));
}
