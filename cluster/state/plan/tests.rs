//! Properties of the planner, on random fleets.

use proptest::prelude::*;

use super::*;

/// Fleets with a few large names, many small ones, and some hosts that are out of service.
fn fleets() -> impl Strategy<Value = Fleet> {
    let load = prop_oneof![3 => 0_u64..100, 1 => 100_u64..1000];
    let names = prop::collection::vec((load, prop::option::weighted(0.95, 0..12_usize)), 1..60);
    let usable = prop::collection::vec(prop::bool::weighted(0.8), 2..12);
    let pairs = prop::collection::vec((0..60_usize, 0..60_usize), 0..60);
    (names, usable, pairs).prop_map(|(names, usable, pairs)| {
        let (name_count, host_count) = (names.len(), usable.len());
        let host = |(n, usable)| FleetHost { name: format!("mx{n}"), usable };
        let name = |(n, (load, host)): (usize, (u64, Option<usize>))| FleetName {
            name: format!("n{n}"),
            host: host.map(|host| host % host_count),
            load,
        };
        let pairs = pairs.into_iter().map(|(a, b)| (a % name_count, b % name_count));
        let mut shared: Vec<_> = pairs.map(|(a, b)| (a.min(b), a.max(b))).collect();
        shared.retain(|(a, b)| a != b);
        shared.sort_unstable();
        shared.dedup();
        Fleet {
            hosts: usable.into_iter().enumerate().map(host).collect(),
            names: names.into_iter().enumerate().map(name).collect(),
            shared,
        }
    })
}

/// The fleet after these moves.
fn moved(fleet: &Fleet, plan: &Plan) -> Fleet {
    let mut fleet = fleet.clone();
    for step in &plan.moves {
        let to = fleet.hosts.iter().position(|host| host.name == step.to);
        fleet.names.iter_mut().find(|name| name.name == step.name).unwrap().host = to;
    }
    fleet
}

fn load_max(fleet: &Fleet) -> u64 {
    let hosts: Vec<_> = fleet.names.iter().map(|name| name.host).collect();
    loads(fleet, &hosts).into_iter().max().unwrap()
}

fn clashes(fleet: &Fleet) -> usize {
    let host = |name: usize| fleet.names[name].host;
    fleet.shared.iter().filter(|(a, b)| host(*a).is_some() && host(*a) == host(*b)).count()
}

proptest! {
    #[test]
    fn a_rebalanced_fleet_uses_usable_hosts_only_and_needs_no_second_plan(fleet in fleets()) {
        let Some(plan) = fleet.rebalance() else {
            prop_assert!(fleet.hosts.iter().all(|host| !host.usable));
            return Ok(());
        };
        let again = fleet.rebalance().unwrap();
        prop_assert_eq!(&plan, &again, "the same input, the same plan");
        let after = moved(&fleet, &plan);
        prop_assert!(after.names.iter().all(|name| after.hosts[name.host.unwrap()].usable));
        prop_assert_eq!(after.rebalance().unwrap().moves, []);
    }

    #[test]
    fn rebalancing_never_makes_the_busiest_host_busier(mut fleet in fleets()) {
        fleet.hosts.iter_mut().for_each(|host| host.usable = true);
        fleet.names.iter_mut().for_each(|name| name.host = name.host.or(Some(0)));
        fleet.shared.clear();
        let after = moved(&fleet, &fleet.rebalance().unwrap());
        prop_assert!(load_max(&after) <= load_max(&fleet));
        // A name of the busiest host would not fit even on an average one.
        let largest = fleet.names.iter().map(|name| name.load).max().unwrap();
        let total: u64 = fleet.names.iter().map(|name| name.load).sum();
        let average = total / fleet.hosts.len() as u64;
        prop_assert!(load_max(&after) <= (average + largest) * 11 / 10 + 1);
    }

    #[test]
    fn names_of_one_customer_are_on_different_hosts_if_there_are_enough(fleet in fleets()) {
        let Some(plan) = fleet.rebalance() else { return Ok(()) };
        let usable = fleet.hosts.iter().filter(|host| host.usable).count();
        let degree = |name| fleet.shared.iter().filter(|(a, b)| *a == name || *b == name).count();
        if (0..fleet.names.len()).all(|name| degree(name) < usable) {
            prop_assert_eq!(clashes(&moved(&fleet, &plan)), 0);
        }
    }

    #[test]
    fn draining_moves_all_names_of_the_host_and_no_others(fleet in fleets()) {
        let Some(plan) = fleet.drain("mx1") else { return Ok(()) };
        prop_assert!(plan.moves.iter().all(|step| step.from.as_deref() == Some("mx1")));
        prop_assert!(moved(&fleet, &plan).names.iter().all(|name| name.host != Some(1)));
        let is_usable = |name: &str| fleet.hosts.iter().any(|row| row.name == name && row.usable);
        prop_assert!(plan.moves.iter().all(|step| step.to != "mx1" && is_usable(&step.to)));
    }
}

/// A fleet of usable hosts, from the loads of the names on each.
fn fleet(hosts: &[&[u64]]) -> Fleet {
    let host = |n| FleetHost { name: format!("mx{n}"), usable: true };
    let names = hosts.iter().enumerate().flat_map(|(host, loads)| {
        loads.iter().map(move |load| FleetName {
            name: String::new(),
            host: Some(host),
            load: *load,
        })
    });
    let mut names: Vec<FleetName> = names.collect();
    names.iter_mut().enumerate().for_each(|(n, name)| name.name = format!("n{n}"));
    Fleet { hosts: (0..hosts.len()).map(host).collect(), names, shared: Vec::new() }
}

fn moves(fleet: &Fleet) -> Vec<(String, String)> {
    let plan = fleet.rebalance().unwrap();
    plan.moves.into_iter().map(|step| (step.name, step.to)).collect()
}

#[test]
fn a_new_host_gets_names_from_the_busiest_hosts() {
    let to_new = |name: &str| (name.to_owned(), "mx2".to_owned());
    assert_eq!(moves(&fleet(&[&[30, 30, 30], &[30, 30], &[]])), [to_new("n2")]);
    assert_eq!(
        moves(&fleet(&[&[4], &[2, 2], &[]])),
        [to_new("n2")],
        "also if the busiest stays so"
    );
}

#[test]
fn names_stay_where_moving_them_gains_little() {
    assert_eq!(moves(&fleet(&[&[50, 4], &[50]])), [], "within the tolerance");
    assert_eq!(moves(&fleet(&[&[500, 1], &[10], &[10]])), [], "the large name is all that counts");
    assert_eq!(moves(&fleet(&[&[0, 0], &[]])), [], "nobody uses these names");
}

#[test]
fn the_last_usable_host_cannot_be_drained() {
    let alone = fleet(&[&[5]]);
    assert_eq!(alone.drain("mx0"), None);
    assert_eq!(alone.rebalance().unwrap().moves, []);
}
