//! What an operator does with the fleet.

use std::collections::BTreeSet;
use std::sync::Arc;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, MemberRole};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::hosts::{ClusterCommand, HostCommand};
use mxfleet_state::settings::{CopyRule, SettingCommand};
use mxfleet_state::{Command, State};

use crate::chance::wait;
use crate::history::{self, Situation};
use crate::host::{HOSTS, Host};
use crate::node::cluster_config;
use crate::oracle;
use crate::servers::{SECOND_SERVERS, SERVERS};
use crate::settings::SETTINGS;

pub(crate) async fn create() {
    let first = &HOSTS[0];
    Cluster::init(&cluster_config(first), &first.name).unwrap();
    first.start();
    history::note(None, format!("{:?}", *SETTINGS));
    history::count(format!("hosts: {}", HOSTS.len()));
    history::note(None, format!("zones: {:?}", Vec::from_iter(HOSTS.iter().map(|it| it.zone))));
    history::count(format!("timers: {:?}", SETTINGS.timers));
    for (name, value) in SETTINGS.values() {
        let set = SettingCommand::Set { name: name.to_owned(), value: Some(value) };
        assert!(try_change(set.into()).await, "{name}");
    }
    for server in SERVERS.iter() {
        let (id, name, status) =
            (server.customer.to_owned(), String::new(), CustomerStatus::Active);
        let customer = CustomerCommand::Add(Customer { id, name, contacts: Vec::new(), status });
        let route = server.address.to_string().parse().unwrap();
        let mut domain = Domain::new(&server.domain(), server.customer, route);
        domain.options.copies = server.requires_copies.then_some(CopyRule::Require);
        let second = SECOND_SERVERS.iter().find(|second| second.customer == server.customer);
        domain.options.second_route = second.map(|it| it.address.to_string().parse().unwrap());
        let domain = DomainCommand::Add(domain);
        assert!(try_change(customer.into()).await && try_change(domain.into()).await);
    }
    set_zone(first).await;
    for host in first.others() {
        join(host).await;
    }
    await_recovery().await;
    // The hosts learn the zones, and that the last one has started.
    tokio::time::sleep(oracle::RECONNECT).await;
}

async fn running_host() -> &'static Host {
    loop {
        let host = Host::any();
        if host.node().is_some() {
            return host;
        }
        wait(10..20).await;
    }
}

/// The newest state of any host.
pub(crate) fn state() -> Option<Arc<State>> {
    let states = HOSTS.iter().filter_map(|host| Some(host.node()?.host.cluster.view()));
    states.max_by_key(|state| state.applied_index())
}

pub(crate) async fn try_change(command: Command) -> bool {
    let host = running_host().await;
    let done =
        host.run(|node| async move { node.host.cluster.change("op", wall_time(), command).await });
    matches!(done.await, Some(Ok(Ok(_))))
}

/// Repeat a command until the state shows its effect.
pub(crate) async fn change(command: impl Into<Command>, is_done: impl Fn(&State) -> bool) {
    let command = command.into();
    while !state().is_some_and(|state| is_done(&state)) {
        try_change(command.clone()).await;
        wait(100..500).await;
    }
}

pub(crate) async fn await_state(is_reached: impl Fn(&State) -> bool) {
    while !state().is_some_and(|state| is_reached(&state)) {
        wait(100..200).await;
    }
}

async fn remove(host: &Host, force: bool) {
    let remove = ClusterCommand::Remove { name: host.name.clone(), force };
    change(remove, |state| state.hosts().named(&host.name).is_none()).await;
}

/// Remove a host that is off, and let it join again.
pub(crate) async fn replace(host: &'static Host, force: bool) {
    remove(host, force).await;
    host.note("is removed");
    wait(0..5000).await;
    join(host).await;
}

async fn join(host: &'static Host) {
    loop {
        let (config, sponsor) = (cluster_config(host), running_host().await);
        let admit =
            sponsor.run(|node| async move { node.host.cluster.admit(&config, &host.name).await });
        if matches!(admit.await, Some(Ok(()))) {
            // Until a host has its zone, others take it for one in another zone.
            set_zone(host).await;
            return host.start();
        }
        wait(100..500).await;
        remove(host, true).await; // only the answer may have been lost
    }
}

async fn set_zone(host: &Host) {
    let (name, zone) = (host.name.clone(), host.zone.map(str::to_owned));
    let is_set = |state: &State| state.hosts().named(&name).is_some_and(|row| row.zone == zone);
    change(HostCommand::SetZone { name: name.clone(), zone: zone.clone() }, is_set).await;
}

/// Wait until all hosts run and agree that none is lost, and all vote that should.
pub(crate) async fn await_recovery() {
    let wanted = if HOSTS.len() == 4 { 3 } else { HOSTS.len() };
    for host in HOSTS.iter() {
        let is_ready = || {
            host.run(|node| async move {
                let (state, status) =
                    (node.host.cluster.view(), node.host.cluster.status().await.unwrap());
                let voters =
                    status.members.iter().filter(|member| member.role == MemberRole::Voter);
                node.host.cluster.is_current()
                    && lost(&state).is_empty()
                    && voters.count() >= wanted
            })
        };
        while is_ready().await != Some(true) {
            wait(200..300).await;
        }
    }
}

fn lost(state: &State) -> BTreeSet<u16> {
    state
        .hosts()
        .iter()
        .map(|host| host.id)
        .filter(|id| state.losses().epoch(*id).is_some())
        .collect()
}

/// Count the hosts that are declared lost, and those that return.
pub(crate) async fn watch_losses() {
    let (mut before, mut applied) = (BTreeSet::new(), 0);
    loop {
        wait(50..51).await;
        let Some(state) = state().filter(|state| state.applied_index() > applied) else { continue };
        applied = state.applied_index();
        let now = lost(&state);
        for lost in now.difference(&before).filter_map(|id| state.hosts().get(*id)) {
            oracle::declared_lost(HOSTS.iter().find(|host| host.name == lost.name).unwrap());
        }
        let returned = before.difference(&now).filter(|id| state.hosts().get(**id).is_some());
        returned.for_each(|_| history::reach(Situation::HostReturned));
        before = now;
    }
}
