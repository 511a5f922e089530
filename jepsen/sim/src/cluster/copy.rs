//! A copy of a node's disk that runs beside the cluster, as a staging system does.

use std::net::IpAddr;
use std::sync::Arc;

use anabranch_server::config::{Config, Listen, Member};

use super::{
    API_PORT, Cluster, GOSSIP_PORT, NodeAt, SimSites, address, member, region_name, storage,
};

impl Cluster {
    /// Starts a copy of the only node of a region. It has the archive and the backups of the original, but reaches no
    /// other region. Returns its address, and the sites for its clients.
    ///
    /// # Errors
    /// The node refuses its configuration. That is a bug in the simulation.
    pub fn start_copy(&mut self, region: usize) -> anyhow::Result<(IpAddr, SimSites)> {
        let original = Arc::clone(self.seat(NodeAt(region, 0)));
        let at = NodeAt(region, 1);
        let ip = self.sim.lookup(at.to_string());
        let (archive, backups) =
            (original.storage.archive.clone(), original.storage.backups.clone());
        let seat =
            Arc::new(original.copy(at, ip, storage(0, at, self.shape.sync, archive, backups)));

        let nodes = vec![Member { id: 1, ..member(&seat) }];
        let mut config = Config { nodes, listen: Listen::default(), ..self.config(original.at) };
        for (other, port) in config.regions.iter_mut().zip(GOSSIP_PORT + 100..) {
            other.gossip = vec![address(ip, port)];
        }
        seat.configure(self.validate(at, config)?);
        let mut sites = SimSites::new(self.shape.is_guarded);
        let scheme = if self.shape.is_guarded { "https" } else { "http" };
        let url = format!("{scheme}://{}", address(ip, API_PORT));
        sites.add(region_name(region), vec![(at.to_string(), url)]);
        seat.sites.get_or_init(|| sites.clone());
        self.sim.host(at.to_string(), move || Arc::clone(&seat).live());
        Ok((ip, sites))
    }

    /// Ends the copy at this address.
    pub fn stop_copy(&mut self, ip: IpAddr) {
        self.sim.crash(ip);
    }
}
