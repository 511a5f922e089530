//! The commands of a site for an operator's tasks. A node's script `run` describes its site in two variables.

use anabranch_procedures::steps::{Nodes, Task};

/// A directory that `init` has written for systemd.
pub struct Site {
    /// Its path, as `init` got it. A rehearsal must never be told the commands of production's site.
    path: String,
    /// Names of the nodes' folders, such as `eu-1`, with spaces between them.
    folders: String,
}

impl Site {
    /// Returns the site whose script has started this command.
    pub fn of_environment() -> Option<Self> {
        let [path, folders] = ["ANABRANCH_SITE", "ANABRANCH_SITE_NODES"].map(std::env::var);
        Some(Self { path: path.ok()?, folders: folders.ok()? })
    }

    /// Returns the command for a task, unless the site lacks its nodes.
    pub fn command(&self, task: &Task) -> Option<String> {
        let path = &self.path;
        let install = |flag: &str, Nodes { region, ids }: &Nodes| {
            let named = self.folders_of(region, ids.as_deref());
            (!named.is_empty()).then(|| format!("{path}/install {flag}{}", named.join(" ")))
        };
        match task {
            Task::Stop(nodes) => install("--stopped ", nodes),
            Task::Start(nodes) => install("", nodes),
            Task::StartEmpty(nodes) => install("--empty ", nodes),
            Task::Run { region, command } => {
                Some(format!("{path}/{}/run {command}", self.folders_of(region, None).first()?))
            }
        }
    }

    fn folders_of(&self, region: &str, ids: Option<&[u64]>) -> Vec<&str> {
        let is_named = |folder: &&str| {
            folder.rsplit_once('-').is_some_and(|(name, id)| {
                name == region && ids.is_none_or(|ids| id.parse().is_ok_and(|id| ids.contains(&id)))
            })
        };
        self.folders.split(' ').filter(is_named).collect()
    }
}
