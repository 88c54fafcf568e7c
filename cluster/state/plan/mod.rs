//! Plans which host each MX name points to, as a pure function of the state.
//!
//! The planner makes the best single move until no move helps. A move helps if it separates two
//! names of one customer, takes noticeable load off the busiest host, or puts an idle host to use.

mod fleet;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The load up to which the busiest host counts as balanced, in percent of the lowest load that a
/// busiest host could have.
const TOLERANCE_PERCENT: u64 = 110;
/// The least load that a move must take off the busiest host, in percent of the average load. Each
/// move costs a DNS change.
const GAIN_PERCENT_MIN: u64 = 1;

/// The input of the planner: the hosts, and the MX names that point to them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fleet {
    /// All hosts, including those that cannot receive MX names.
    pub hosts: Vec<FleetHost>,
    /// The MX names in use.
    pub names: Vec<FleetName>,
    /// The pairs of MX names, as indexes in `names`, that at least one customer uses together.
    pub shared: Vec<(usize, usize)>,
}

/// A host, as the planner sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetHost {
    pub name: String,
    /// Whether MX names may point to the host.
    pub usable: bool,
}

/// An MX name, as the planner sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetName {
    pub name: String,
    /// The index in [`Fleet::hosts`] of the host that the MX name points to, or is moving to.
    pub host: Option<usize>,
    /// The estimated volume of mail that arrives through the MX name.
    pub load: u64,
}

/// A proposed move of an MX name to another host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    /// The MX name to move.
    pub name: String,
    /// The host that the MX name points to now; `None` if that host is not in the fleet.
    pub from: Option<String>,
    /// The host that the MX name should point to.
    pub to: String,
}

/// The moves of MX names that the planner proposes, and their effect on the hosts' loads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The proposed moves, sorted by MX name.
    pub moves: Vec<Move>,
    /// The name of each host, with its load before and after the moves.
    pub loads: Vec<(String, u64, u64)>,
}

impl Fleet {
    /// Plans moves that spread the load evenly and keep the MX names of each customer on different
    /// hosts. Returns `None` if no host is usable.
    pub fn rebalance(&self) -> Option<Plan> {
        let mut placement = Placement::new(self, |host| host.usable);
        let is_lost = |name: &FleetName| name.host.is_none_or(|host| !self.hosts[host].usable);
        placement.relocate(is_lost)?;
        // The loop terminates: each move reduces either the pairs of a customer's names on one
        // host, or the sum of the squared loads.
        while let Some((name, host)) = placement
            .separating_move()
            .or_else(|| placement.balancing_move())
            .or_else(|| placement.move_to_idle_host())
        {
            placement.put(name, host);
        }
        Some(placement.plan())
    }

    /// Plans to move all MX names off `host`, and no other names. Returns `None` if no other host
    /// is usable.
    pub fn drain(&self, host: &str) -> Option<Plan> {
        let mut placement = Placement::new(self, |row| row.usable && row.name != host);
        placement.relocate(|name| name.host.is_some_and(|at| self.hosts[at].name == host))?;
        Some(placement.plan())
    }

    /// Plans to move the MX names off a lost host, like [`Self::drain`]. No operator reviews this
    /// plan, so it never puts all names on one host, whose failure would stop all mail: if only one
    /// host is usable, one name may stay behind.
    pub fn fail_over(&self, host: &str) -> Option<Plan> {
        let lost = self.hosts.iter().position(|row| row.name == host)?;
        let mut placement = Placement::new(self, |row| row.usable && row.name != host);
        placement.relocate(|name| name.host == Some(lost))?;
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

/// Where each MX name points while a plan is made. Names and hosts are indexes into the lists of
/// `fleet`.
struct Placement<'a> {
    fleet: &'a Fleet,
    usable: Vec<usize>,
    /// For each MX name, the other names that share a customer with it.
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

    /// Returns, for each host, how many of its MX names share a customer with `name`.
    fn conflicts_by_host(&self, name: usize) -> Vec<usize> {
        let mut clashes = vec![0; self.loads.len()];
        for host in self.shared[name].iter().filter_map(|other| self.hosts[*other]) {
            clashes[host] += 1;
        }
        clashes
    }

    /// Finds a new host for each MX name that matches `leaves`, the busiest name first. Returns
    /// `None` if no host is usable.
    fn relocate(&mut self, leaves: impl Fn(&FleetName) -> bool) -> Option<()> {
        let names = &self.fleet.names;
        let mut leaving: Vec<usize> = (0..names.len()).filter(|at| leaves(&names[*at])).collect();
        leaving.sort_by_key(|name| Reverse(names[*name].load));
        for name in leaving {
            let clashes = self.conflicts_by_host(name);
            let host = self.usable.iter().min_by_key(|host| (clashes[**host], self.loads[**host]));
            self.put(name, *host?);
        }
        (!self.usable.is_empty()).then_some(())
    }

    /// Returns a move, as name and host, that separates MX names that share a customer. The name
    /// with the least load is preferred.
    fn separating_move(&self) -> Option<(usize, usize)> {
        let moves = (0..self.hosts.len()).filter_map(|name| {
            let (clashes, from) = (self.conflicts_by_host(name), self.hosts[name]?);
            let better = self.usable.iter().filter(|host| clashes[**host] < clashes[from]);
            Some((name, *better.min_by_key(|host| (clashes[**host], self.loads[**host]))?))
        });
        moves.min_by_key(|(name, _)| self.fleet.names[*name].load)
    }

    /// Returns the move, as name and host, that relieves the busiest host most without putting more
    /// of a customer's MX names together.
    fn balancing_move(&self) -> Option<(usize, usize)> {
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
            let (clashes, moved) = (self.conflicts_by_host(name), self.fleet.names[name].load);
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

    /// Returns a move to a host without MX names, such as the successor of a lost host. Picks the
    /// name that best splits the load of its present host.
    fn move_to_idle_host(&self) -> Option<(usize, usize)> {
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

/// Returns the load of each host if each MX name points to its entry in `hosts`.
fn loads(fleet: &Fleet, hosts: &[Option<usize>]) -> Vec<u64> {
    let mut loads = vec![0; fleet.hosts.len()];
    for (name, host) in fleet.names.iter().zip(hosts) {
        if let Some(host) = host {
            loads[*host] += name.load;
        }
    }
    loads
}
