//! The drill for two branches in docs/runbooks/region-set-back.md.

use super::*;

#[test]
fn both_branches_of_a_fork_are_kept_even_if_their_events_look_alike() {
    let (dir, [mut asia, mut eu, mut us]) = three_regions();
    let pay = |region: &Region| at(region, "append account-1 Paid --regions 2 --within 60");
    let start = |region: &mut Region| region.spawn(anabranch::<&str>([]));
    agree(&us);
    asia.kill();
    eu.stop();
    let copy = dir.path().join("copy");
    assert!(Command::new("cp").arg("-a").arg(eu.data()).arg(&copy).status().unwrap().success());
    eu.start();
    pay(&eu);
    eu.kill();
    us.stop();
    std::fs::remove_dir_all(eu.data()).unwrap();
    std::fs::rename(copy, eu.data()).unwrap();
    start(&mut asia);
    eu.start();
    pay(&eu);
    pay(&eu);
    pay(&asia);
    start(&mut us);
    eventually("the fork is named", || {
        let said = |region: &Region, command| text(&run([command, "-e", &region.endpoint]).stdout);
        [&eu, &us].iter().all(|region| said(region, "status").contains("has forked"))
    });

    let files = [&asia, &eu].map(|region| {
        let file = region.data().with_extension("ndjson").display().to_string();
        at(region, &format!("export {file}"));
        file
    });
    for region in [&mut asia, &mut eu] {
        region.kill();
        std::fs::remove_dir_all(region.data()).unwrap();
        region.configure("guest = true");
    }
    us.stop();
    at(&us, "recover --as installation");
    us.start();
    start(&mut asia);
    start(&mut eu);
    for name in ["asia", "eu"] {
        at(&us, &format!("regions renew {name} --take-rights --within 120"));
    }
    for file in files {
        at(&us, &format!("import {file} --batch 2"));
    }
    agree(&us);
    assert_eq!(at(&eu, "read --stream account-1").lines().count(), 4);
}
