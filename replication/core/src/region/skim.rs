//! Reads the deletions, members and rules of a log that has lost some of its commands.

use super::Region;
use crate::command::Command;

impl Region {
    /// Takes in the deletions, members and rules of an accepted command, unless this state has them. Commands before it
    /// may be missing. The state then answers only for these facts, and must never apply a command again.
    pub fn skim(&mut self, command: &Command) {
        if matches!(command, Command::Genesis { .. } | Command::Finalize { .. }) {
            self.apply(command);
        }
        for bundle in command.bundles().iter().map(|placed| &placed.bundle) {
            if bundle.is_gap() || bundle.last() <= self.frontier.seq(bundle.origin()) {
                continue;
            }
            let requests = bundle.look();
            let events = requests.iter().flat_map(|request| &request.events);
            for event in events.filter(|event| event.is_of_the_store()) {
                self.take_in_of_the_store(bundle, &event.as_applied());
            }
        }
    }
}
