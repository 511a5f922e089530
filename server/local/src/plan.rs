//! Addresses, certificates and configurations of the nodes of a cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anabranch_core::RegionName;
use anabranch_gossip::DevCa;
use anabranch_server::config::{Access, Config, Member, Peer, Tls};
use anyhow::{Context as _, Result};
use toml::{Table, Value};

use crate::ports::free_address;

/// Regions that know each other, with all their files in one folder. Regions and the places of their nodes count from 0.
#[derive(Debug)]
pub struct Plan {
    /// Settings that all nodes share.
    pub common: Config,
    /// Folder of the certificates and their authority, relative to the plan's folder.
    pub certs: PathBuf,
    folder: PathBuf,
    regions: Vec<(String, Vec<Member>)>,
}

impl Plan {
    /// Creates a plan without regions. Access control is off, and all other settings have their defaults.
    pub fn new(cluster: &str, folder: &Path) -> Self {
        let common = Config { cluster: cluster.into(), access: Access::off(), ..Config::default() };
        Self { common, certs: PathBuf::new(), folder: folder.into(), regions: Vec::new() }
    }

    /// Creates a plan on [free ports](free_address), from the name and the number of nodes of each region.
    pub fn on_free_ports(cluster: &str, folder: &Path, regions: &[(&str, usize)]) -> Self {
        let mut plan = Self::new(cluster, folder);
        for (name, nodes) in regions {
            plan.add(name, (0..*nodes).map(|_| std::array::from_fn(|_| free_address())));
        }
        plan
    }

    /// Adds a region, with the addresses of each node for the API, Raft and gossip. Ids count from 1.
    pub fn add(&mut self, name: &str, nodes: impl IntoIterator<Item = [SocketAddr; 3]>) {
        let members = nodes.into_iter().zip(1..).map(|(addresses, id)| {
            let [api, raft, gossip] = addresses.map(|address| address.to_string());
            Member { id, api, raft, gossip }
        });
        self.regions.push((name.to_owned(), members.collect()));
    }

    /// Returns the nodes of a region.
    pub fn members(&self, region: usize) -> &[Member] {
        &self.regions[region].1
    }

    /// Returns the configuration of a node. Its paths are relative to the plan's folder.
    pub fn config(&self, region: usize, place: usize) -> Config {
        let (name, nodes) = &self.regions[region];
        let others = self.regions.iter().filter(|(other, _)| other != name);
        let peers = others.map(|(name, nodes)| Peer {
            name: name.clone(),
            gossip: nodes.iter().map(|node| node.gossip.clone()).collect(),
        });
        Config {
            region: name.clone(),
            node: nodes[place].id,
            data_dir: format!("{name}-{}", place + 1).into(),
            tls: self.tls(name),
            nodes: nodes.clone(),
            regions: peers.collect(),
            ..self.common.clone()
        }
    }

    /// Returns the path of a node's configuration file.
    pub fn file(&self, region: usize, place: usize) -> PathBuf {
        self.folder.join(format!("{}-{}.toml", self.regions[region].0, place + 1))
    }

    /// Returns the settings for the certificate of `holder`, which names a region or one node.
    pub fn tls(&self, holder: &str) -> Tls {
        Tls {
            ca: self.certs.join("ca.pem"),
            cert: self.certs.join(format!("{holder}.pem")),
            key: self.certs.join(format!("{holder}-key.pem")),
            ..self.common.tls.clone()
        }
    }

    /// Writes a certificate of a region for `holder`. Makes the authority if there is none.
    ///
    /// # Errors
    /// The region's name is not valid, or a file cannot be read or written.
    pub fn certify(&self, region: usize, holder: &str) -> Result<()> {
        let ca = DevCa::load_or_generate(&self.folder.join(&self.certs))?;
        let issued = ca.issue(&RegionName::new(&self.regions[region].0)?, &[])?;
        let Tls { cert, key, .. } = self.tls(holder);
        Ok(issued.write(&self.folder.join(cert), &self.folder.join(key))?)
    }

    /// Writes the certificate and the configuration files of a region. Returns the configurations as a node reads them.
    ///
    /// # Errors
    /// As [`certify`](Self::certify).
    pub fn install(&self, region: usize) -> Result<Vec<Config>> {
        self.certify(region, &self.regions[region].0)?;
        let write = |place| {
            let file = self.file(region, place);
            std::fs::write(&file, short_toml(&self.config(region, place))?)
                .with_context(|| format!("write {}", file.display()))?;
            Ok(Config::read(&file)?)
        };
        (0..self.members(region).len()).map(write).collect()
    }
}

/// Returns only the keys that differ from their defaults. Lists of tables, such as `[[nodes]]`, come last.
///
/// # Errors
/// A path is not UTF-8.
pub fn short_toml(config: &Config) -> Result<String> {
    let mut keys = Table::try_from(config)?;
    remove_defaults(&mut keys, &Table::try_from(Config::default())?);
    let (lists, rest): (Table, Table) =
        keys.into_iter().partition(|(_, value)| value.get(0).is_some_and(Value::is_table));
    Ok(format!("{rest}\n{lists}"))
}

fn remove_defaults(keys: &mut Table, defaults: &Table) {
    for (key, default) in defaults {
        if keys.get(key) == Some(default) {
            keys.remove(key);
        } else if let (Some(Value::Table(keys)), Value::Table(defaults)) =
            (keys.get_mut(key), default)
        {
            remove_defaults(keys, defaults);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_file_names_no_default_and_means_the_same() {
        let mut plan = Plan::on_free_ports("test", Path::new(""), &[("eu", 2), ("us", 1)]);
        plan.common.bootstrap = vec![1];
        let config = plan.config(1, 0);
        let text = short_toml(&config).unwrap();
        assert_eq!(Config::parse(Path::new(""), &text).unwrap(), config);
        let keys: Vec<_> = text.lines().filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(
            keys.join(" "),
            "bootstrap cluster data-dir node region [access] enabled [tls] ca cert key \
             [[nodes]] api gossip id raft [[regions]] gossip name"
        );
    }
}
