//! Notifies all customers, from the leader, of new IP addresses that the fleet delivers from.
//!
//! Notifications are queued first and recorded after that. If the leader stops in between, the next
//! one sends some again with the same Message-ID.

use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_state::customers::Customer;
use mxfleet_state::hosts::{Announcement, HostCommand};
use mxfleet_state::{State, settings};
use mxfleet_util::tick;
use tokio::time::sleep;

use super::mail::variables::{HostAddress, KindVariables, Time};
use super::mail::{Draft, MailError, Mailer, NotificationKind, are_notifications_on};

/// The pause between two batches of notifications.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of customers that are notified in one batch.
const BATCH_CUSTOMERS_MAX: usize = 100;
/// How long an announcement waits for further changes, since hosts are often added together and a
/// mistyped address is corrected soon. The wait is at most a hundredth of
/// `delivery.address_notice`.
const DEBOUNCE_MAX: Duration = Duration::from_mins(15);
/// The pause after a notification could not be queued.
const RETRY_AFTER: Duration = Duration::from_mins(1);
/// The actor named in the commands that record the progress of an announcement.
const ACTOR: &str = "fleet";

/// Sends pending announcements whenever this node acts for the fleet, until the future is dropped.
pub async fn run(mailer: Mailer) {
    loop {
        tick(BATCH_INTERVAL).await;
        let (state, now) = (mailer.cluster.view(), wall_time());
        let settle =
            DEBOUNCE_MAX.min(state.settings().get(settings::delivery::ADDRESS_NOTICE) / 100);
        let open = state.hosts().announcement().filter(|open| open.at + settle <= now);
        let Some(open) = open.filter(|_| mailer.cluster.acts_for_fleet()) else { continue };
        match notify_next(&mailer, &state, open).await {
            Ok(until) => {
                let progress = HostCommand::Announced { at: open.at, until };
                while let Err(error) = mailer.cluster.change(ACTOR, now, progress.clone()).await {
                    tracing::debug!(%error, "cannot record notifications of new addresses yet");
                    tick(BATCH_INTERVAL).await;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot notify customers of new addresses yet");
                sleep(RETRY_AFTER).await;
            }
        }
    }
}

/// Notifies the next batch of customers. Returns the ID of the last, or `None` if nobody is left to
/// notify.
async fn notify_next(
    mailer: &Mailer,
    state: &State,
    open: &Announcement,
) -> Result<Option<String>, MailError> {
    let addresses = HostAddress::all(state);
    let mut new_addresses: Vec<String> = open.addresses.iter().map(ToString::to_string).collect();
    new_addresses.retain(|new| addresses.iter().any(|row| row.address == *new));
    // With notifications off, as in a pilot, the announcement is dropped: afterward, all addresses
    // are new to customers anyway.
    if new_addresses.is_empty() || !are_notifications_on(state) {
        return Ok(None);
    }
    let facts = KindVariables::Addresses { starts: Time(open.starts_at), new_addresses, addresses };
    let customers: Vec<&Customer> =
        state.customers().page(&open.notified, BATCH_CUSTOMERS_MAX, |_| true).collect();
    for customer in &customers {
        let to = contacts(customer);
        if !to.is_empty() && state.domains().of_customer(&customer.id).next().is_some() {
            let id = format!("addresses-{}.{}", open.at.ms(), customer.id);
            let draft = Draft::new(NotificationKind::Addresses, id, state, customer, facts.clone());
            mailer.queue(state, &to, &draft).await?;
        }
    }
    Ok(customers.last().map(|customer| customer.id.clone()))
}
