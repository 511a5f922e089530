//! A region that holds some categories, and is excluded from another, is restored from its backup.

use anabranch_client::{Client, event};
use anabranch_history::checks::residency::marks::{self, Medium};
use anabranch_sim::cluster::region_name;
use anabranch_workload::{Sites, Wanted};

use super::*;

/// Categories with their holders. The first holder writes.
const RULES: [(&str, &[usize]); 3] = [("solo", &[0]), ("pair", &[0, 1]), ("away", &[1])];

impl Trial {
    pub(super) fn ask_region<T: 'static>(
        &mut self,
        home: usize,
        ask: impl AsyncFnOnce(Client) -> T + 'static,
    ) -> T {
        let sites = self.cluster.sites(&BTreeSet::new());
        let wanted = Wanted { home, roams: false, seed: self.random.random() };
        self.call(async move { Some(ask(sites.client(wanted)).await) }).expect("it answers")
    }

    fn write_marked(&mut self, numbers: Range<usize>) {
        for number in numbers {
            let (category, holders) = RULES[number % RULES.len()];
            self.ask_region(holders[0], async move |client: Client| {
                let names = holders.iter().copied().map(region_name);
                client.set_residency(category, names).await.unwrap();
                let marked = event("Marked").payload(marks::payload(number));
                client.append(format!("{category}-{number}"), marked).await.unwrap();
            });
        }
        self.wait(Duration::from_secs(1));
    }
}

#[test]
fn a_restored_region_keeps_and_fetches_its_payloads_and_gets_no_others() {
    for_seeds(100..102, |seed| {
        let mut trial = Trial::start_with(seed, 3, |shape| Shape {
            nodes: vec![1, 1, 1],
            reference: Some(3),
            shards: None,
            forgets: true,
            encrypts: false,
            is_cramped: true,
            has_residency: true,
            ..shape
        });
        let at = trial.nodes[0];
        trial.append_some(at);
        trial.write_marked(0..3);
        let backup = trial.back_up(at);
        trial.write_marked(3..6);
        // The restored region then needs the snapshot of a region that lacks some of its payloads.
        if seed % 2 == 1 {
            trial.purge_all_held();
        }
        trial.stop(&[at]);
        trial.restore(at, backup, Scope::Region);
        assert!(trial.try_renew(at), "the region is not admitted");
        trial.cluster.search_files();
        trial.cluster.search_backups();
        let sightings = trial.cluster.sightings().lock().clone();
        for (number, region) in (0..6).flat_map(|number| (0..3).map(move |at| (number, at))) {
            let (category, holders) = RULES[number % RULES.len()];
            let events = trial.ask_region(region, async move |client: Client| {
                client
                    .read_stream(format!("{category}-{number}"))
                    .payloads_required(false)
                    .collect()
                    .await
                    .unwrap()
            });
            let name = region_name(region);
            // Payload 3 was only in the lost region, and is newer than the backup.
            if holders.contains(&region) && number != 3 {
                assert_eq!(events[0].payload, marks::payload(number), "in {name}");
                assert!(sightings.has(number, &name, Medium::Files), "{number} in {name}");
            } else {
                assert!(events[0].is_withheld(), "{number} in {name}");
                assert_eq!(sightings.of(number).find(|(at, _)| *at == name), None, "{number}");
            }
        }
    });
}
