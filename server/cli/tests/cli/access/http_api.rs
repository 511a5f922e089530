//! Log-in, permissions and quotas of the HTTP API.

use super::*;
use crate::http::{Http, ONE};
use crate::ports::free_address;

#[tokio::test(flavor = "multi_thread")]
async fn http_callers_have_the_permissions_and_quotas_of_their_users() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let address = free_address().to_string();
    let [node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| {
        config.listen.http = Some(address.clone())
    });
    for user in ["ann", "bob"] {
        node.user(user, &["read a", "append a"]).await;
    }
    let [ann, bob, nobody] =
        ["ann", "bob", "nobody"].map(|user| Http::of_user(&node.config, user, PASSWORD));
    Http::at(&address).post("streams/a-1", ONE).refuses(403, "https");
    nobody.post("streams/a-1", ONE).refuses(401, "not_logged_in");
    assert!(nobody.get("streams/a-1").head.contains("www-authenticate: Basic "));
    let stale = nobody.get("streams/a-1/follow?access_token=stale");
    assert!(stale.head.contains("www-authenticate: Bearer "), "{}", stale.head);
    ann.post("streams/b-1", ONE).refuses(403, "no role of ann");
    ann.get("aggregates/b-1").refuses(403, "no role of ann");
    for (revision, user) in [&ann, &bob].into_iter().enumerate() {
        assert_eq!(
            user.with("Idempotency-Key: 1").post("streams/a-1", ONE).json(200)["revision"],
            revision
        );
    }

    node.done("access quota user ann subscriptions 1");
    let mut followed = ann.get("streams/a-1/follow");
    assert_eq!(followed.events().len(), 2);
    let second = ann.get("streams/a-1/follow");
    assert!(second.status == 429 && second.head.contains("retry-after"));
    let of_browser = ann.with("Accept: text/event-stream").get("streams/a-1/follow");
    assert!(of_browser.status == 200 && of_browser.text().contains("overload"));

    node.done("access revoke ann read a");
    node.done("append a-1 Secret");
    let rest = followed.text();
    assert!(rest.contains("event: failure") && !rest.contains("Secret"), "{rest}");
}
