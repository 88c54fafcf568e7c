//! The senders of mail, and the operators who hold and delete it.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::{micros, wall_us};
use mxfleet_base::testing::envelope;
use mxfleet_delivery::matcher::Matcher;
use mxfleet_spool::{EntryId, SpoolError};

use crate::chance::{one_of, percent, wait};
use crate::history::now;
use crate::host::{EPOCH_US, HOSTS, Host};
use crate::kept_mail;
use crate::node::Node;
use crate::oracle::{self, Answer, Order};
use crate::servers::{SERVERS, UNKNOWN};

pub(crate) const OPERATOR: &str = "jane";
/// After this time, a fault is a long one, and less mail is enough.
const BUSY_FOR: Duration = Duration::from_mins(1);

/// The operator runs one command at a time.
static TERMINAL: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Send about three messages a second, some of them in bursts.
pub(crate) async fn send() {
    let start = now();
    loop {
        wait(0..if now() < start + BUSY_FOR { 1200 } else { 12_000 }).await;
        let host = Host::any();
        let Some(node) = host.node() else { continue };
        for _ in 0..one_of(&[1, 1, 1, 4]) {
            let recipients = (0..one_of(&[1, 1, 2, 3])).map(recipient).collect();
            node.tasks.spawn_on(session(host, Arc::clone(&node), recipients), &node.runtime);
        }
    }
}

/// Each host relays a message, and then the next minute begins. So its files of tombstones have a
/// past, as in a real fleet, which the mail of a later fault does not share.
pub(crate) async fn make_history() {
    const MINUTE_US: u64 = 60_000_000;
    for host in HOSTS.iter() {
        let Some(node) = host.node() else { continue };
        let recipients = vec![format!("user0@{}", SERVERS[0].domain())];
        node.tasks.spawn_on(session(host, Arc::clone(&node), recipients), &node.runtime);
    }
    wait(3000..4000).await;
    let passed_us = (*EPOCH_US + micros(now())) % MINUTE_US;
    tokio::time::sleep(Duration::from_micros(MINUTE_US - passed_us)).await;
}

fn recipient(at: usize) -> String {
    let local = if percent(7) { UNKNOWN } else { "user" };
    let server = &SERVERS[if percent(10) { 3 } else { one_of(&[0, 1, 2]) }];
    format!("{local}{at}@{}", server.domain())
}

/// What `src/inbound` does with a message that it accepts.
async fn session(host: &'static Host, node: Arc<Node>, recipients: Vec<String>) {
    if !node.is_serving() || node.workers.stop.is_cancelled() {
        return;
    }
    let Ok(mut draft) = node.host.spool.begin(0) else { return };

    let number = oracle::submitted(host, draft.id(), &recipients);
    let mut envelope = envelope(&Vec::from_iter(recipients.iter().map(String::as_str)))
        .with_owners(&node.host.cluster.view(), None);
    envelope.mail_from = Some(Address::parse(&format!("{number}@sender.test"), false).unwrap());
    envelope.origin.received_at_us = wall_us();
    if percent(10) {
        return kept_mail::quarantine(number, draft, envelope).await;
    }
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
            oracle::acknowledged(number, node.copies.lacks_copy(queued.id));
            node.queue.accept(queued);
            host.activity.notify_waiters();
        }
        Err(error) => oracle::refused(number, &error.to_string()),
    }
}

/// Hold, release or delete a message now and then, like `mxfleet queue`.
pub(crate) async fn operate() {
    loop {
        wait(0..4000).await;
        let host = Host::any();
        let Some(node) = host.node().filter(|node| !node.workers.stop.is_cancelled()) else {
            continue;
        };
        let mut own =
            node.host.spool.select(|id, it| it.owner() == node.host.id && oracle::knows(id));
        own.retain(|(id, _)| node.host.spool.is_waiting(*id));
        if !own.is_empty() && TERMINAL.try_lock().is_ok() {
            let (id, hold) = one_of(&own);
            let change = if hold.is_held() { Order::Release } else { Order::Hold };
            let order = one_of(&[change, change, Order::Delete]);
            node.tasks.spawn_on(carry_out(host, Arc::clone(&node), id, order), &node.runtime);
        }
    }
}

async fn carry_out(host: &'static Host, node: Arc<Node>, id: EntryId, order: Order) {
    let _turn = TERMINAL.lock().await;
    oracle::ordered(host, id, order);
    let result = match order {
        Order::Hold => node.queue.hold(id, OPERATOR).await.map(drop),
        Order::Release => node.queue.release(id, OPERATOR).await.map(drop),
        Order::Delete => node.queue.delete(id, &Matcher::default(), OPERATOR).await,
    };
    let answer = match result {
        Ok(()) if node.copies.sync_records(&[id]).await == 0 => Answer::Done,
        Ok(()) => Answer::Warning,
        Err(_) => Answer::Error,
    };
    oracle::answered(id, answer);
}

/// The last act of the operator: release the messages that they have put on hold.
pub(crate) async fn release_all() {
    drop(TERMINAL.lock().await);
    let held = |host: &'static Host| {
        let node = host.node()?;
        let mut held = node.host.spool.select(|_, it| it.is_held());
        held.retain(|(id, _)| node.host.spool.is_waiting(*id) && oracle::may_be_held(*id));
        Some(Vec::from_iter(
            held.into_iter().map(|(id, it)| (host, id, it.owner() == node.host.id)),
        ))
    };
    // A message that its owner gives up is only a copy for some seconds, and is released afterward.
    while let Some((host, id, is_own)) =
        HOSTS.iter().filter_map(held).flatten().max_by_key(|(_, _, is_own)| *is_own)
    {
        if is_own {
            host.run(|node| carry_out(host, node, id, Order::Release)).await;
        }
        wait(10..100).await;
    }
}
