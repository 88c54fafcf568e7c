//! Chooses the MX names of a customer: those of the least busy hosts, each on a different host.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::HostId;

/// How many times as much of a customer's mail is assumed to arrive through its primary MX name as
/// through each other name.
pub(crate) const FIRST_NAME_WEIGHT: u64 = 3;
/// The load that a host may have before customers are moved away from it, in percent of the average
/// load.
const TOLERANCE_PERCENT: u64 = 110;

/// The MX names that can be assigned to customers, with the load assigned to each so far.
#[derive(Debug)]
pub(crate) struct Chooser {
    names: BTreeMap<String, Candidate>,
    /// The load of each host.
    hosts: BTreeMap<HostId, u64>,
    /// The weight of a customer's primary MX name; its other names have weight 1.
    first_weight: u64,
}

#[derive(Debug)]
struct Candidate {
    host: HostId,
    load: u64,
}

/// The MX names chosen for a customer, and the customer's mail load.
#[derive(Debug)]
pub(crate) struct Assignment {
    pub(crate) names: Vec<String>,
    pub(crate) load: u64,
}

impl Chooser {
    /// Creates a chooser from the available MX names, each with its host and current load.
    pub(crate) fn new(
        names: impl Iterator<Item = (String, HostId, u64)>,
        first_weight: u64,
    ) -> Self {
        let mut chooser = Self { names: BTreeMap::new(), hosts: BTreeMap::new(), first_weight };
        for (name, host, load) in names {
            *chooser.hosts.entry(host).or_default() += load;
            chooser.names.insert(name, Candidate { host, load });
        }
        chooser
    }

    pub(crate) fn offers(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    /// Adds a customer's `load` to its MX names and their hosts.
    pub(crate) fn add_customer(&mut self, names: &[String], load: u64) {
        for (position, name) in names.iter().enumerate() {
            self.add(name, weighted(self.first_weight, position, load));
        }
    }

    /// Chooses up to `count` MX names, on different hosts, for a customer with this `load`. Names
    /// in `before` that are still available keep their position.
    pub(crate) fn choose(&mut self, before: &[String], count: usize, load: u64) -> Vec<String> {
        let kept = |name: &String| self.offers(name).then(|| name.clone());
        let mut names: Vec<Option<String>> = before.iter().map(kept).collect();
        names.resize(names.len().max(count), None);
        for position in 0..names.len() {
            if names[position].is_none() {
                let others: Vec<&str> = names.iter().flatten().map(String::as_str).collect();
                names[position] = self.least_busy(self.names.keys(), &others, u64::MAX);
            }
        }
        let names: Vec<String> = names.into_iter().flatten().collect();
        self.add_customer(&names, load);
        names
    }

    /// Replaces MX names on overloaded hosts with names in `new`. The largest customers move first,
    /// so that few have to change their MX records.
    pub(crate) fn relieve(&mut self, new: &[String], mut customers: Vec<&mut Assignment>) {
        let total = self.hosts.values().fold(0_u64, |sum, load| sum.saturating_add(*load));
        let average = total.div_ceil(u64::try_from(self.hosts.len()).unwrap_or(u64::MAX).max(1));
        let load_max = average.saturating_mul(TOLERANCE_PERCENT) / 100;
        let mut shares = Vec::new();
        for (customer, row) in customers.iter().enumerate() {
            let share = |position| weighted(self.first_weight, position, row.load);
            shares.extend((0..row.names.len()).map(|at| (Reverse(share(at)), customer, at)));
        }
        shares.sort_unstable();
        for (Reverse(share), customer, position) in shares {
            let names = &mut customers[customer].names;
            if self.host_load(&names[position]) <= load_max {
                continue;
            }
            let used: Vec<&str> = names.iter().map(String::as_str).collect();
            let room = load_max.saturating_sub(share);
            if let Some(name) = self.least_busy(new.iter(), &used, room) {
                self.add(&name, share);
                self.remove(&names[position], share);
                names[position] = name;
            }
        }
    }

    /// Returns the MX name on the least busy host, skipping the hosts of the names in `used` and
    /// hosts above `load_max`.
    fn least_busy<'a>(
        &self,
        names: impl Iterator<Item = &'a String>,
        used: &[&str],
        load_max: u64,
    ) -> Option<String> {
        let host = |name: &&str| self.names.get(*name).map(|offer| offer.host);
        let used: Vec<HostId> = used.iter().filter_map(host).collect();
        let offers = names.filter_map(|name| {
            let offer = self.names.get(name).filter(|offer| !used.contains(&offer.host))?;
            Some((self.host_load(name), offer.load, name))
        });
        let fits = offers.filter(|(load, ..)| *load <= load_max);
        fits.min_by_key(|(host, load, _)| (*host, *load)).map(|(.., name)| name.clone())
    }

    /// Returns the load of the host that an MX name points to.
    fn host_load(&self, name: &str) -> u64 {
        let host = self.names.get(name).and_then(|offer| self.hosts.get(&offer.host));
        host.copied().unwrap_or_default()
    }

    fn add(&mut self, name: &str, load: u64) {
        let Some(offer) = self.names.get_mut(name) else { return };
        let host = self.hosts.entry(offer.host).or_default();
        (offer.load, *host) = (offer.load.saturating_add(load), host.saturating_add(load));
    }

    fn remove(&mut self, name: &str, load: u64) {
        let Some(offer) = self.names.get_mut(name) else { return };
        let host = self.hosts.entry(offer.host).or_default();
        (offer.load, *host) = (offer.load.saturating_sub(load), host.saturating_sub(load));
    }
}

/// Returns a customer's `load`, weighted for its MX name at `position`: the primary name counts
/// `first` times.
pub(crate) fn weighted(first: u64, position: usize, load: u64) -> u64 {
    load.saturating_mul(if position == 0 { first } else { 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chooser(names: &[(&str, HostId)]) -> Chooser {
        Chooser::new(names.iter().map(|(name, host)| ((*name).to_owned(), *host, 0)), 3)
    }

    #[test]
    fn customers_are_spread_evenly_with_each_name_on_another_host() {
        let mut chooser = chooser(&[("a", 1), ("b", 1), ("c", 2), ("d", 3)]);
        for _ in 0..300 {
            let names = chooser.choose(&[], 2, 1);
            assert_eq!(names.len(), 2);
            assert!(!(names.contains(&"a".to_owned()) && names.contains(&"b".to_owned())));
        }
        let (least, most) = (chooser.hosts.values().min(), chooser.hosts.values().max());
        assert!(most.unwrap() - least.unwrap() <= 3, "{:?}", chooser.hosts);
    }

    #[test]
    fn names_that_are_still_offered_keep_their_position() {
        let mut chooser = chooser(&[("b", 2), ("c", 3), ("d", 4)]);
        let before = ["a".to_owned(), "b".to_owned()];
        assert_eq!(chooser.choose(&before, 2, 10), ["c", "b"]);
        assert_eq!(chooser.choose(&before, 2, 10), ["d", "b"]);
    }

    #[test]
    fn a_customer_gets_fewer_names_if_there_are_fewer_hosts() {
        assert_eq!(chooser(&[("a", 1), ("b", 1)]).choose(&[], 2, 1), ["a"]);
        assert!(chooser(&[]).choose(&["x".to_owned()], 2, 1).is_empty());
    }

    #[test]
    fn new_names_relieve_busy_hosts_and_few_customers_change() {
        let mut chooser = chooser(&[("a", 1), ("b", 2), ("new", 3)]);
        let mut customers: Vec<Assignment> = (0..100)
            .map(|n| {
                let load = if n == 0 { 60 } else { 1 };
                let names = if n % 2 == 0 { ["a", "b"] } else { ["b", "a"] };
                Assignment { names: names.map(str::to_owned).to_vec(), load }
            })
            .collect();
        customers.iter().for_each(|row| chooser.add_customer(&row.names, row.load));
        let total: u64 = chooser.hosts.values().sum();
        chooser.relieve(&["new".to_owned()], customers.iter_mut().collect());
        let loads: Vec<u64> = chooser.hosts.values().copied().collect();
        assert_eq!(loads.iter().sum::<u64>(), total);
        let load_max = total.div_ceil(3) * TOLERANCE_PERCENT / 100;
        assert!(loads.iter().all(|load| *load <= load_max), "{loads:?} above {load_max}");
        let is_changed = |row: &&Assignment| row.names.contains(&"new".to_owned());
        let changed = customers.iter().filter(is_changed).count();
        assert!(customers[0].names[0] == "new" && changed <= 25, "{changed}: {loads:?}");
        assert!(customers.iter().all(|row| row.names.len() == 2 && row.names[0] != row.names[1]));
    }

    #[test]
    fn customers_keep_their_names_if_no_host_is_too_busy() {
        let mut chooser = chooser(&[("a", 1), ("b", 2), ("new", 3)]);
        let names = ["a", "b"].map(str::to_owned).to_vec();
        chooser.hosts.insert(3, 4);
        let mut customer = Assignment { names: names.clone(), load: 1 };
        chooser.add_customer(&names, 1);
        chooser.relieve(&["new".to_owned()], vec![&mut customer]);
        assert_eq!(customer.names, names);
    }
}
