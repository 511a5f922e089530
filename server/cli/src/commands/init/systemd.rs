//! Output for machines: a folder for each node, which becomes its `/etc/anabranch`.

use std::path::Path;

use anyhow::{Result, ensure};

use super::plan::{Node, Region};
use super::secrets::Secrets;
use super::{quoted, write_files};

/// Refuses what a unit cannot express.
pub fn check(regions: &[Region]) -> Result<()> {
    ensure!(regions.iter().all(|region| region.context.is_none()), "context needs --kubernetes");
    for node in regions.iter().flat_map(|region| &region.nodes) {
        let folder = &node.config.data_dir;
        let is_plain = |c: char| c.is_alphanumeric() || "/._-".contains(c);
        ensure!(
            folder.is_absolute()
                && folder.file_name().is_some()
                && folder.to_string_lossy().chars().all(is_plain),
            "data-dir = {folder:?}: must be the absolute path of a directory of its own, made of letters, \
             digits, '.', '_' and '-'"
        );
    }
    Ok(())
}

/// Returns the name of the first node's folder.
pub fn write(out: &Path, regions: &[Region], secrets: &Secrets) -> Result<String> {
    let folder_of = |region: &Region, node: &Node| format!("{}-{}", region.name, node.id);
    let folders = regions
        .iter()
        .flat_map(|region| region.nodes.iter().map(move |node| folder_of(region, node)));
    let mut folders = Vec::from_iter(folders);
    let all = folders.join(" ");
    let site = quoted(out.to_string_lossy().trim_end_matches('/'));
    for region in regions {
        let mut files = secrets.files(region)?;
        let variables = region.environment.iter();
        let variables = variables.map(|(name, value)| format!("{name}={}\n", quoted(value)));
        files.insert("environment", variables.collect());
        for node in &region.nodes {
            let data_dir = node.config.data_dir.to_string_lossy();
            let api = node.member()?.api;
            let fill = |text: &str| {
                let text = text.replace("@DATA@", &data_dir).replace("@API@", &api);
                let text = text.replace("@NODE@", &node.id.to_string());
                text.replace("@NODES@", &all).replace("@SITE@", &site)
            };
            files.extend([
                ("host", format!("{}\n", node.host)),
                ("node.toml", format!("# Made by `anabranch init`, from a plan.\n{}", node.file)),
                ("anabranch.service", fill(include_str!("systemd/anabranch.service"))),
                ("run", fill(include_str!("systemd/run.sh"))),
                ("set-up", fill(include_str!("systemd/set-up.sh"))),
            ]);
            write_files(&out.join(folder_of(region, node)), &files)?;
        }
    }
    let install = include_str!("systemd/install.sh").replace("@NODES@", &all);
    write_files(out, &[("install", install)].into())?;
    Ok(folders.swap_remove(0))
}
