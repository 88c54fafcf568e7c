//! Decides which host each MX name points to. Pure: the state goes in, a plan comes out.
//!
//! The planner makes the best single move until no move helps. A move helps if it separates two
//! names of one customer, takes noticeable load off the busiest host, or puts an idle host to use.

mod fleet;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

/// A host is balanced up to this part of the lowest load that its busiest host could have, in
/// percent.
const TOLERANCE_PERCENT: u64 = 110;
/// A move must take this part of the average load off the busiest host, in percent: each one costs
/// a DNS change.
const GAIN_PERCENT_MIN: u64 = 1;

/// Hosts, and the MX names that point to them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fleet {
    /// All hosts.
    pub hosts: Vec<FleetHost>,
    /// The names in use.
    pub names: Vec<FleetName>,
    /// Pairs of names, as indexes in `names`, that at least one customer uses together.
    pub shared: Vec<(usize, usize)>,
}

/// A host, as the planner sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetHost {
    pub name: String,
    /// Whether names may point to it.
    pub usable: bool,
}

/// An MX name, as the planner sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetName {
    /// The hostname.
    pub name: String,
    /// The index in [`Fleet::hosts`] of the host it points to, or is moving to.
    pub host: Option<usize>,
    /// How much mail it brings.
    pub load: u64,
}

/// A name that should point to another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The MX name.
    pub name: String,
    /// The host it points to now.
    pub from: Option<String>,
    /// The host it should point to.
    pub to: String,
}

/// The moves that the planner proposes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// In order of the names.
    pub moves: Vec<Move>,
    /// For each host: its load before and after the moves.
    pub loads: Vec<(String, u64, u64)>,
}

impl Fleet {
    /// Moves that spread the load evenly and keep the names of each customer on different hosts.
    /// `None` without a usable host.
    pub fn rebalance(&self) -> Option<Plan> {
        let mut placement = Placement::new(self, |host| host.usable);
        let is_lost = |name: &FleetName| name.host.is_none_or(|host| !self.hosts[host].usable);
        placement.replace(is_lost)?;
        // Ends, because each move reduces the clashes, or else the sum of the squared loads.
        while let Some((name, host)) =
            placement.separation().or_else(|| placement.relief()).or_else(|| placement.first_name())
        {
            placement.put(name, host);
        }
        Some(placement.plan())
    }

    /// Moves all names off a host, and no others. `None` without another usable host.
    pub fn drain(&self, host: &str) -> Option<Plan> {
        let mut placement = Placement::new(self, |row| row.usable && row.name != host);
        placement.replace(|name| name.host.is_some_and(|at| self.hosts[at].name == host))?;
        Some(placement.plan())
    }

    /// Like [`Self::drain`], for a lost host. Nobody checks this plan, so it never puts all names
    /// on one host, whose failure would then stop all mail: the last one stays if no other host is
    /// usable.
    pub(in crate::state) fn fail_over(&self, host: &str) -> Option<Plan> {
        let lost = self.hosts.iter().position(|row| row.name == host)?;
        let mut placement = Placement::new(self, |row| row.usable && row.name != host);
        placement.replace(|name| name.host == Some(lost))?;
        let moved = (0..self.names.len()).filter(|name| self.names[*name].host == Some(lost));
        let smallest = moved.min_by_key(|name| self.names[*name].load)?;
        let only = placement.hosts[smallest];
        if self.names.len() > 1 && placement.hosts.iter().all(|host| *host == only) {
            let other = placement.usable.iter().copied().find(|host| Some(*host) != only);
            placement.put(smallest, other.unwrap_or(lost));
        }
        Some(placement.plan())
    }
}

/// Where each name points while a plan is made. Names and hosts are indexes in the fleet.
struct Placement<'a> {
    fleet: &'a Fleet,
    usable: Vec<usize>,
    /// For each name, the names that share a customer with it.
    shared: Vec<Vec<usize>>,
    hosts: Vec<Option<usize>>,
    loads: Vec<u64>,
}

impl<'a> Placement<'a> {
    fn new(fleet: &'a Fleet, is_usable: impl Fn(&FleetHost) -> bool) -> Self {
        let usable = (0..fleet.hosts.len()).filter(|host| is_usable(&fleet.hosts[*host]));
        let mut shared = vec![Vec::new(); fleet.names.len()];
        for (a, b) in &fleet.shared {
            shared[*a].push(*b);
            shared[*b].push(*a);
        }
        let hosts: Vec<_> = fleet.names.iter().map(|name| name.host).collect();
        let loads = loads(fleet, &hosts);
        Self { fleet, usable: usable.collect(), shared, hosts, loads }
    }

    fn put(&mut self, name: usize, host: usize) {
        let load = self.fleet.names[name].load;
        if let Some(from) = self.hosts[name].replace(host) {
            self.loads[from] -= load;
        }
        self.loads[host] += load;
    }

    /// For each host, how many names on it share a customer with this one.
    fn clashes(&self, name: usize) -> Vec<usize> {
        let mut clashes = vec![0; self.loads.len()];
        for host in self.shared[name].iter().filter_map(|other| self.hosts[*other]) {
            clashes[host] += 1;
        }
        clashes
    }

    /// Find another host for each name that is to leave its own, the largest first.
    fn replace(&mut self, leaves: impl Fn(&FleetName) -> bool) -> Option<()> {
        let names = &self.fleet.names;
        let mut leaving: Vec<usize> = (0..names.len()).filter(|at| leaves(&names[*at])).collect();
        leaving.sort_by_key(|name| Reverse(names[*name].load));
        for name in leaving {
            let clashes = self.clashes(name);
            let host = self.usable.iter().min_by_key(|host| (clashes[**host], self.loads[**host]));
            self.put(name, *host?);
        }
        (!self.usable.is_empty()).then_some(())
    }

    /// The smallest name that would share fewer customers with its neighbors on another host.
    fn separation(&self) -> Option<(usize, usize)> {
        let moves = (0..self.hosts.len()).filter_map(|name| {
            let (clashes, from) = (self.clashes(name), self.hosts[name]?);
            let better = self.usable.iter().filter(|host| clashes[**host] < clashes[from]);
            Some((name, *better.min_by_key(|host| (clashes[**host], self.loads[**host]))?))
        });
        moves.min_by_key(|(name, _)| self.fleet.names[*name].load)
    }

    /// The move that helps the busiest host most without a new clash.
    fn relief(&self) -> Option<(usize, usize)> {
        let busiest = *self.usable.iter().max_by_key(|host| self.loads[**host])?;
        let load = self.loads[busiest];
        let average = self.usable.iter().map(|host| self.loads[*host]).sum::<u64>()
            / u64::try_from(self.usable.len()).unwrap_or(u64::MAX);
        let largest = self.fleet.names.iter().map(|name| name.load).max()?;
        if load <= average.max(largest).saturating_mul(TOLERANCE_PERCENT) / 100 {
            return None;
        }
        let here = (0..self.hosts.len()).filter(|name| self.hosts[*name] == Some(busiest));
        let moves = here.flat_map(|name| {
            let (clashes, moved) = (self.clashes(name), self.fleet.names[name].load);
            let fits = self.usable.iter().filter(move |to| clashes[**to] <= clashes[busiest]);
            fits.map(move |to| {
                // The target must not become as busy as this host is.
                let gain = moved.min(load.saturating_sub(self.loads[*to] + moved));
                (gain, (name, *to))
            })
        });
        let (gain, step) = moves.max_by_key(|(gain, _)| *gain)?;
        (gain > average.saturating_mul(GAIN_PERCENT_MIN) / 100).then_some(step)
    }

    /// A name for a host that has none, such as the successor of a lost host: the one that splits
    /// the load of its present host best.
    fn first_name(&self) -> Option<(usize, usize)> {
        let idle = *self.usable.iter().find(|host| !self.hosts.contains(&Some(**host)))?;
        let gains = self.hosts.iter().enumerate().filter_map(|(name, host)| {
            let moved = self.fleet.names[name].load;
            Some((moved.min(self.loads[(*host)?] - moved), name))
        });
        gains.max().filter(|(gain, _)| *gain > 0).map(|(_, name)| (name, idle))
    }

    fn plan(&self) -> Plan {
        let host = |at: usize| self.fleet.hosts[at].name.clone();
        let moves = self.fleet.names.iter().zip(&self.hosts).filter_map(|(name, to)| {
            let to = to.filter(|to| name.host != Some(*to))?;
            Some(Move { name: name.name.clone(), from: name.host.map(host), to: host(to) })
        });
        let before: Vec<_> = self.fleet.names.iter().map(|name| name.host).collect();
        let before = loads(self.fleet, &before).into_iter().zip(&self.loads).enumerate();
        let loads = before.map(|(at, (before, after))| (host(at), before, *after));
        Plan { moves: moves.collect(), loads: loads.collect() }
    }
}

/// The load of each host if the names point to `hosts`.
fn loads(fleet: &Fleet, hosts: &[Option<usize>]) -> Vec<u64> {
    let mut loads = vec![0; fleet.hosts.len()];
    for (name, host) in fleet.names.iter().zip(hosts) {
        if let Some(host) = host {
            loads[*host] += name.load;
        }
    }
    loads
}
