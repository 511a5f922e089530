//! Exports that lack events, or the residency rules under which their events were written.

use anabranch_client::event;

use super::Node;
use crate::lifecycle::{at, refused};
use crate::region::one_region;
use crate::text;

#[tokio::test(flavor = "multi_thread")]
async fn a_line_keeps_its_holders_without_their_rule() {
    let (dir, node) = Node::alone();
    let (_new, new) = one_region();
    let al = node.user("al", &["read p", "append p"]).await;
    node.await_done("residency set p* eu --keep-existing");
    al.append("p-1", event("Named")).await.unwrap();
    node.done("residency remove p*");
    let named = al.read_stream("p-1").with_sources().collect().await.unwrap().remove(0);

    let file = dir.path().join("p.ndjson").display().to_string();
    let import = format!("import {file}");
    for part in ["--user al --skip-forbidden", &format!("--from {}", named.position().unwrap())] {
        node.done(&format!("export {file} {part}"));
        assert!(!std::fs::read_to_string(&file).unwrap().contains("ResidencySet"));
        refused(&new, &import, "was held in eu, and would now reach all regions");
    }
    at(&new, "residency set p eu --keep-existing --wait=60");
    assert!(at(&new, &import).starts_with("1 events added"));
    assert!(at(&new, "export -").contains(r#""holders":["eu"]"#));
    assert!(!at(&new, "read --stream p-1 --json").contains("$holders"));

    let copy = event("Named").metadata("$holders", &named.metadata["$holders"]);
    assert!(al.append("p-2", copy).await.unwrap_err().to_string().contains("has `$holders`"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_one_category_does_not_pass_for_a_whole_one() {
    let (dir, node) = Node::alone();
    node.user("al", &["read p"]).await;
    node.user("bo", &["read *"]).await;
    node.done("append p-1 Named");
    let file = dir.path().join("p.ndjson");
    let export = format!("export {} --json", file.display());

    let refusal = node.run(&format!("{export} --user al"));
    assert!(!refusal.status.success() && !file.exists(), "{}", text(&refusal.stdout));
    assert!(text(&refusal.stderr).contains("al may not read all streams"));
    let part = node.done(&format!("{export} --user al --skip-forbidden"));
    assert_eq!(part.trim(), r#"{"events":1,"missing":null}"#);
    assert!(node.done(&format!("{export} --user bo")).contains(r#""missing":0"#));
}
