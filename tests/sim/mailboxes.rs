//! The customers who move mailboxes between the two routes of their domains.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mxfleet_state::State;
use mxfleet_state::domains::second_route_name;
use mxfleet_state::recipients::RecipientsCommand;
use parking_lot::Mutex;

use crate::chance::{one_of, percent, wait};
use crate::host::{HOSTS, Host};
use crate::servers::{SECOND_SERVERS, Server};
use crate::{fleet, history};

/// The mailboxes that move. The first recipient of each message stays on the first route.
const MOVING: [&str; 3] = ["user1", "user2", "nobody1"];

/// A host, a mailbox and a server.
type Assignment = (IpAddr, String, SocketAddr);

/// When each host last had a mailbox at a server. A host without a quorum misses a move.
static ASSIGNED: Mutex<BTreeMap<Assignment, Duration>> = Mutex::new(BTreeMap::new());

/// Move a mailbox now and then, to either route.
pub(crate) async fn move_some() {
    loop {
        wait(0..6000).await;
        let (domain, local) = (SECOND_SERVERS[usize::from(percent(30))].domain(), one_of(&MOVING));
        let (mut add, mut remove) = (vec![local.to_owned()], Vec::new());
        if percent(50) {
            std::mem::swap(&mut add, &mut remove);
        }
        history::note(
            None,
            format!("the second route of {domain} gains {add:?}, loses {remove:?}"),
        );
        let domain = second_route_name(&domain);
        fleet::try_change(RecipientsCommand::Change { domain, add, remove }.into()).await;
    }
}

/// Record the assignments of all hosts, for the whole run.
pub(crate) async fn watch() {
    loop {
        HOSTS.iter().for_each(record);
        wait(50..51).await;
    }
}

fn record(host: &Host) {
    let Some(state) = host.node().map(|node| node.host.cluster.view()) else { return };
    for second in SECOND_SERVERS.iter() {
        for local in MOVING {
            let mailbox = format!("{local}@{}", second.domain());
            let server =
                if has_moved(&state, second, local) { second } else { Server::of(&mailbox) };
            ASSIGNED.lock().insert((host.ip, mailbox, server.address), history::now());
        }
    }
}

fn has_moved(state: &State, second: &Server, local: &str) -> bool {
    let list = state.recipients().list(&second_route_name(&second.domain()));
    list.is_some_and(|list| list.has(local))
}

/// When a host last had a mailbox at a server, if ever.
pub(crate) fn last_assigned(host: &Host, mailbox: &str, server: &Server) -> Option<Duration> {
    record(host);
    let is_moving = MOVING.iter().any(|local| mailbox.starts_with(local))
        && SECOND_SERVERS.iter().any(|second| mailbox.ends_with(&second.domain()));
    match is_moving {
        true => ASSIGNED.lock().get(&(host.ip, mailbox.to_owned(), server.address)).copied(),
        false => (Server::of(mailbox).address == server.address).then(history::now),
    }
}
