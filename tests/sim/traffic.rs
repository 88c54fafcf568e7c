//! The senders of mail, and the operators who hold and delete it.

use std::sync::Arc;

use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::testing::envelope;
use mxfleet_delivery::matcher::Matcher;
use mxfleet_spool::{EntryId, Hold, SpoolError};

use crate::chance::{one_of, percent, wait};
use crate::history::{self, Situation};
use crate::host::{HOSTS, Host};
use crate::node::Node;
use crate::oracle::{self, Order};
use crate::servers::{SERVERS, UNKNOWN};

const OPERATOR: &str = "jane";

/// Send about three messages a second, some of them in bursts.
pub(crate) async fn send() {
    loop {
        wait(0..1200).await;
        let host = Host::any();
        let Some(node) = host.node() else { continue };
        for _ in 0..one_of(&[1, 1, 1, 4]) {
            let recipients = (0..one_of(&[1, 1, 2, 3])).map(recipient).collect();
            node.tasks.spawn_on(session(host, Arc::clone(&node), recipients), &node.runtime);
        }
    }
}

fn recipient(at: usize) -> String {
    let local = if percent(5) { UNKNOWN } else { "user" };
    format!("{local}{at}@{}", one_of(&SERVERS.each_ref()).domain())
}

/// Send a message through each host to a server that refuses some of them. Without new mail, a host
/// may report an old failure of that server for longer than a run lasts, and no mail moves to it.
pub(crate) fn send_through_all() {
    for server in SERVERS.iter().filter(|server| !server.refused.is_empty()) {
        for (host, node) in HOSTS.iter().filter_map(|host| Some((host, host.node()?))) {
            let recipients = vec![format!("user0@{}", server.domain())];
            node.tasks.spawn_on(session(host, Arc::clone(&node), recipients), &node.runtime);
        }
    }
}

/// What `src/inbound` does with a message that it accepts.
async fn session(host: &'static Host, node: Arc<Node>, recipients: Vec<String>) {
    if !node.is_serving() || node.stop.is_cancelled() {
        return;
    }
    let Ok(mut draft) = node.spool.begin(0) else { return };

    let number = oracle::submitted(host, draft.id(), &recipients);
    let mut envelope = envelope(&Vec::from_iter(recipients.iter().map(String::as_str)))
        .with_owners(&node.cluster.view(), None);
    envelope.mail_from = Some(Address::parse(&format!("{number}@sender.test"), false).unwrap());
    envelope.origin.received_at_us = wall_us();
    let stall = draft.stall();
    let store = async {
        draft.push(oracle::text(number).as_bytes()).await?;
        draft.commit(envelope).await
    };
    let stored = tokio::select! {
        stored = store => stored,
        () = stall => Err(SpoolError::Disk("it has stalled".to_owned())),
    };
    match stored {
        Ok(queued) => {
            oracle::acknowledged(number, host);
            node.queue.accept(queued);
            host.activity.notify_waiters();
        }
        Err(error) => {
            history::note(Some(number), format!("replies 451: {error}"));
            history::reach(Situation::NotAcknowledged);
        }
    }
}

/// Hold, release or delete a message now and then, like `mxfleet queue`.
pub(crate) async fn operate() {
    loop {
        wait(0..5000).await;
        let Some(node) = Host::any().node().filter(|node| !node.stop.is_cancelled()) else {
            continue;
        };
        let own = node.spool.with_hold(Hold::is_ours);
        if !own.is_empty() {
            let (id, hold) = one_of(&own);
            let change = if hold.is_held() { Order::Release } else { Order::Hold };
            let order = one_of(&[change, Order::Delete]);
            node.tasks.spawn_on(carry_out(Arc::clone(&node), id, order), &node.runtime);
        }
    }
}

async fn carry_out(node: Arc<Node>, id: EntryId, order: Order) {
    let turn = oracle::ordered(id, order);
    let is_done = match order {
        Order::Hold => node.queue.hold(id, OPERATOR).await.is_ok_and(|is_changed| is_changed),
        Order::Release => node.queue.release(id, OPERATOR).await.is_ok(),
        Order::Delete => node.queue.delete(id, &Matcher::default(), OPERATOR).await.is_ok(),
    };
    if is_done && node.copies.confirm(&[id]).await == 0 {
        oracle::confirmed(id, turn);
    }
}

/// Release all held messages. Returns whether no host has a message or a copy.
pub(crate) async fn release_all() -> bool {
    for host in HOSTS.iter() {
        let release = host.run(|node| async move {
            for (id, hold) in node.spool.with_hold(Hold::is_ours) {
                if hold.is_held() {
                    carry_out(Arc::clone(&node), id, Order::Release).await;
                } else if oracle::is_backing_off(id) && percent(10) {
                    let _ = node.queue.retry(id, OPERATOR).await; // it may be in delivery
                }
            }
        });
        release.await;
    }
    HOSTS.iter().all(|host| host.node().is_some_and(|node| node.remaining() == 0))
}
