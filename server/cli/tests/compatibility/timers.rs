//! Timers that a release has scheduled, fired and cancelled.

use crate::folders::each_with;
use crate::site::eventually;

#[test]
fn timers_of_each_release_keep_their_states_and_fire_once() {
    for mut site in each_with(crate::webhooks::IDS) {
        site.start_all();
        // The release was stopped before this timer was due.
        eventually(|| match site.run("read --stream hook-2 --endpoint $US")? {
            read if read.contains(r#"Overdue  {"nth":2}"#) => Ok(()),
            read => Err(read),
        });
        site.end("eu", "KILL");
        site.start("eu");
        site.done("timers cancel hook-1 waiting");
        let refusal = site.run("timers cancel hook-1 fired").unwrap_err();
        assert!(refusal.contains("has already fired"), "{refusal}");
        assert_eq!(site.done("timers list").matches("hook-").count(), 0);
        for stream in ["hook-1", "hook-2"] {
            assert_eq!(
                site.done(&format!("read --stream {stream}")).lines().count(),
                1,
                "{stream}"
            );
        }
    }
}
