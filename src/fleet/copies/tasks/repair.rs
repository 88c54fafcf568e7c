//! The owner stores the copies that are missing, and moves those that belong on another host.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::share::Party;
use mxfleet_spool::{EntryId, Ownership};
use mxfleet_state::HostId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::copies::context::{Context, copy_rules, wants_copies};

/// How often the set of possible holders is checked for changes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The shortest pause between two rounds of repair, since each round reads the whole index of the
/// spool.
const PAUSE: Duration = Duration::from_millis(250);
/// The longest pause between two rounds of repair while there is mail.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// How long one round of repair waits for its copies. Unfinished copies continue during the next
/// round.
const REPLACE_FOR: Duration = Duration::from_secs(4);
/// The most missing copies that are stored at the same time, so that new mail comes first.
const REPLACED_AT_ONCE: usize = 16;

/// Replaces missing copies until the node stops.
pub(crate) async fn run(cx: &Arc<Context>) {
    let (mut copying, mut rules) = (JoinSet::new(), Vec::new());
    loop {
        let (state, hosts, start) = (cx.cluster.view(), cx.rightful_holders(), Instant::now());
        let now = Vec::from_iter(copy_rules(&state).map(|(name, rule)| (name.to_owned(), rule)));
        if std::mem::replace(&mut rules, now) != rules {
            cx.track(|tracker| tracker.exempt = HashSet::new());
        }
        // No copy is missing in a fleet of one host, which has nowhere to copy its messages.
        let own = match wants_copies(&state) && cx.has_others() {
            true => cx.spool.select(|_, it| it.owner() == cx.node),
            false => Vec::new(),
        };
        drop(state);
        let lacking = count_and_select(cx, own, &hosts);
        let has_more = !hosts.is_empty()
            && timeout(REPLACE_FOR, replace(cx, lacking, &mut copying)).await.is_err();
        sleep(PAUSE).await;
        while !has_more && cx.rightful_holders() == hosts && start.elapsed() < ROUND_EVERY {
            tokio::select! {
                () = cx.wake.repair.notified() => break,
                () = cx.pause(CHECK_EVERY) => {}
            }
            // New mail in the quarantine need not wait for a round, which also repeats what fails.
            let new = Vec::from_iter(cx.track(|tracker| std::mem::take(&mut tracker.quarantined)));
            if !hosts.is_empty() {
                let _ = timeout(CHECK_EVERY, replace(cx, new, &mut copying)).await;
            }
        }
    }
}

/// Counts the messages among `own` that lack a copy, or one in another zone. Returns those whose
/// holder is not one of `rightful`, and that can get another one now, the most urgent first.
fn count_and_select(
    cx: &Context,
    mut own: Vec<(EntryId, Ownership)>,
    rightful: &[HostId],
) -> Vec<EntryId> {
    let (usable, same_zone) = (cx.usable_holders(), cx.same_zone_hosts());
    let is_on =
        |it: &Ownership, hosts: &[HostId]| it.holder().is_some_and(|at| hosts.contains(&at));
    let in_one_zone = own.iter().filter(|(_, it)| is_on(it, &same_zone)).count() as u64;
    own.retain(|(id, it)| !is_on(it, rightful) && !cx.spool.is_storing(*id));
    let mut lacking: Vec<_> = cx.track(|tracker| {
        own.retain(|(id, _)| !tracker.exempt.contains(id) && cx.spool.owns(*id));
        // A steady stream of spam must not look like a lasting lack of copies.
        let new = std::mem::take(&mut tracker.quarantined);
        let uncopied = own.iter().filter(|(id, it)| !is_on(it, &usable) && !new.contains(id));
        (tracker.uncopied, tracker.in_one_zone) = (uncopied.map(|it| it.0).collect(), in_one_zone);
        let ids = own.into_iter().map(|(id, _)| id);
        ids.filter(|id| !tracker.unverified.contains_key(id) && !cx.copying.is_locked(*id))
            .collect()
    });
    cx.sort_by_urgency(&mut lacking);
    lacking
}

/// Replaces the copies of `ids`. Holders may refuse those of one party, so only its own failures
/// make a party wait for the next round.
async fn replace(cx: &Arc<Context>, ids: Vec<EntryId>, copying: &mut JoinSet<(Party, bool)>) {
    let mut failures: BTreeMap<Party, usize> = BTreeMap::new();
    for id in ids {
        let Some(party) = cx.spool.party_of(id) else { continue };
        if failures.get(&party).is_some_and(|in_a_row| *in_a_row > REPLACED_AT_ONCE) {
            continue;
        }
        if copying.len() >= REPLACED_AT_ONCE {
            match copying.join_next().await {
                Some(Ok((party, true))) => _ = failures.remove(&party),
                Some(Ok((party, false))) => *failures.entry(party).or_default() += 1,
                Some(Err(_)) | None => {}
            }
        }
        if failures.len() > REPLACED_AT_ONCE {
            break; // the hosts fail, not the messages
        }
        let cx = Arc::clone(cx);
        copying.spawn(async move { (party, cx.replace_copy(id).await || !cx.spool.owns(id)) });
    }
    while copying.join_next().await.is_some() {}
}

impl Context {
    /// Returns the hosts on which copies may stay, because no better host could store them.
    fn rightful_holders(&self) -> Vec<HostId> {
        let mut hosts = self.usable_holders();
        hosts.retain(|host| self.choose_holder(&[*host], &[]) == Some(*host));
        hosts
    }

    /// Returns `Tracker::in_one_zone`, which an idle host does not update.
    pub(crate) fn in_one_zone(&self) -> u64 {
        self.spool.stats().entries().min(self.track(|tracker| tracker.in_one_zone))
    }

    /// Returns the other hosts that are in service and neither lost nor down. A copy on any other
    /// host counts as missing.
    pub(super) fn usable_holders(&self) -> Vec<HostId> {
        let mut hosts = self.live_peers();
        hosts.retain(|host| self.is_in_service(*host) && !self.track(|it| it.peer(*host).is_down));
        hosts
    }
}
