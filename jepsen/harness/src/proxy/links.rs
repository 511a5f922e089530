//! Proxies between regions. For each pair of regions, there is one proxy for each node of the second region.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;

use super::Traffic;
use super::udp::Proxy;

/// Proxies between regions.
#[derive(Debug)]
pub struct Links {
    proxies: BTreeMap<(usize, usize), Vec<Proxy>>,
    /// Proxies in front of the proxies of a guest, one for each of its nodes.
    junctions: Vec<Proxy>,
    /// Number of faults that cut each link now.
    cuts: Mutex<BTreeMap<(usize, usize), u32>>,
    /// Delay of a packet when there is no fault.
    delay: Duration,
}

impl Links {
    /// Creates an empty set of links. Each packet will have an additional one-way delay of `delay`.
    pub fn new(delay: Duration) -> Self {
        Self { proxies: BTreeMap::new(), junctions: Vec::new(), cuts: Mutex::default(), delay }
    }
    /// Starts proxies for the nodes at `targets` of region `to`, for use by the nodes of region `from`.
    ///
    /// # Errors
    /// A socket cannot be bound.
    pub async fn add(&mut self, from: usize, to: usize, targets: &[SocketAddr]) -> io::Result<()> {
        let mut proxies = Vec::new();
        for target in targets {
            proxies.push(Proxy::start(*target, self.delay).await?);
        }
        self.proxies.insert((from, to), proxies);
        Ok(())
    }
    /// Returns the addresses where `from` reaches the nodes of `to`.
    pub fn addresses(&self, from: usize, to: usize) -> Vec<SocketAddr> {
        self.proxies[&(from, to)].iter().map(Proxy::address).collect()
    }
    /// Starts a junction for a node of a guest. `senders` has the region and address of every other node.
    ///
    /// An invitation gives all regions the same addresses of the guest. The junction passes each packet to the
    /// proxy for the sender's region, so that each link can still be cut separately.
    ///
    /// # Errors
    /// A socket cannot be bound.
    pub async fn add_junction(
        &mut self,
        (guest, node): (usize, usize),
        senders: impl Iterator<Item = (usize, SocketAddr)>,
    ) -> io::Result<()> {
        let targets: BTreeMap<_, _> =
            senders.map(|(from, sender)| (sender, self.addresses(from, guest)[node])).collect();
        let target_of = move |sender| targets.get(&sender).copied();
        self.junctions.push(Proxy::start_with(target_of, Duration::ZERO).await?);
        Ok(())
    }
    /// Returns the addresses where all regions reach the guest.
    pub fn junctions(&self) -> impl Iterator<Item = SocketAddr> {
        self.junctions.iter().map(Proxy::address)
    }
    /// Begins or ends a cut of all links of a region.
    pub fn set_isolated(&self, region: usize, cut: bool) {
        let links = self.proxies.keys().filter(|(from, to)| *from == region || *to == region);
        links.for_each(|link| self.set_cut(*link, cut));
    }
    /// Begins or ends a cut of the sessions that the first region opens to the second. Cuts may overlap: the
    /// link heals when the last cut ends.
    pub fn set_cut(&self, link: (usize, usize), cut: bool) {
        let mut cuts = self.cuts.lock();
        let count = cuts.entry(link).or_default();
        *count = if cut { *count + 1 } else { *count - 1 };
        self.proxies[&link].iter().for_each(|proxy| proxy.set_cut(*count > 0));
    }
    /// Adds a one-way delay of `by` between two regions, in both directions.
    pub fn set_delay(&self, (one, other): (usize, usize), by: Duration) {
        let both = [&self.proxies[&(one, other)], &self.proxies[&(other, one)]];
        both.into_iter().flatten().for_each(|proxy| proxy.set_delay(self.delay + by));
    }
    /// Ends all cuts and additional delays.
    pub fn heal(&self) {
        self.cuts.lock().clear();
        for proxy in self.proxies.values().flatten() {
            proxy.set_cut(false);
            proxy.set_delay(self.delay);
        }
    }
    /// Returns the size of all packets so far, with the headers of IPv4 and UDP.
    pub fn bytes(&self) -> u64 {
        self.proxies.values().flatten().map(Proxy::bytes).sum()
    }
    /// Returns the number of packets in all proxies.
    pub fn traffic(&self) -> Traffic {
        self.proxies.values().flatten().map(Proxy::traffic).sum()
    }
}
