//! A resource that concurrent tasks take portions of, like a semaphore that knows the parties.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Ledger, Party, Resource, limited};

/// A party is named as limited when it has waited this long. Shorter waits are part of any burst.
const NAMED_AFTER: Duration = Duration::from_secs(2);

/// A resource of a fixed capacity. Clones are handles to the same pool.
#[derive(Debug, Clone)]
pub struct Pool {
    resource: Resource,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    ledger: Ledger<Party>,
    /// The tasks that wait for one unit, by party. The parties take turns.
    waiting: VecDeque<(Party, VecDeque<oneshot::Sender<Portion>>)>,
}

/// What a party holds of a pool for one piece of work. Dropping it gives that back.
#[derive(Debug)]
pub struct Portion {
    pool: Pool,
    party: Party,
    amount: u64,
}

impl Pool {
    pub fn new(resource: Resource, capacity: usize) -> Self {
        let state = State { ledger: Ledger::new(capacity as u64), waiting: VecDeque::new() };
        Self { resource, state: Arc::new(Mutex::new(state)) }
    }

    /// Returns an empty portion of `party`, which can grow.
    pub fn portion(&self, party: Party) -> Portion {
        Portion { pool: self.clone(), party, amount: 0 }
    }

    /// Waits until `party` may have one more unit, and takes it.
    pub async fn take(&self, party: Party) -> Portion {
        let (sender, mut granted) = oneshot::channel();
        self.state.lock().enqueue(party, sender);
        self.serve();
        loop {
            // The sender is dropped only with the pool, which `self` keeps alive.
            if let Ok(Ok(portion)) = timeout(NAMED_AFTER, &mut granted).await {
                return portion;
            }
            if self.state.lock().ledger.held(party) > 0 {
                limited::note(self.resource, party);
            }
        }
    }

    /// Grants a unit to each waiting task whose party has room.
    fn serve(&self) {
        loop {
            let Some((party, sender)) = self.state.lock().grant() else { return };
            // If the task has just given up, dropping the portion returns the unit.
            drop(sender.send(Portion { pool: self.clone(), party, amount: 1 }));
        }
    }
}

impl State {
    fn enqueue(&mut self, party: Party, sender: oneshot::Sender<Portion>) {
        match self.waiting.iter_mut().find(|(other, _)| *other == party) {
            Some((_, tasks)) => {
                // Tasks give up oldest first, and must not pile up while no unit is returned.
                tasks.pop_front_if(|task| task.is_closed());
                tasks.push_back(sender);
            }
            None => self.waiting.push_back((party, VecDeque::from([sender]))),
        }
    }

    /// Charges a unit to the next party that waits and has room. Returns its oldest task.
    fn grant(&mut self) -> Option<(Party, oneshot::Sender<Portion>)> {
        while self.ledger.free() > 0 {
            let next = self.waiting.iter().position(|(party, _)| self.ledger.has_room(*party, 1));
            let (party, mut tasks) = self.waiting.remove(next?)?;
            let task = std::iter::from_fn(|| tasks.pop_front()).find(|task| !task.is_closed());
            if !tasks.is_empty() {
                self.waiting.push_back((party, tasks));
            }
            if let Some(task) = task {
                self.ledger.add(party, 1);
                return Some((party, task));
            }
        }
        None
    }
}

impl Portion {
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Grows to `amount` if the party has room, and returns whether the portion has that size now.
    /// A party's only portion may take all that is free, so that the largest allowed item fits.
    pub fn grow_to(&mut self, amount: u64) -> bool {
        let more = amount.saturating_sub(self.amount);
        if more == 0 {
            return true;
        }
        let ledger = &mut self.pool.state.lock().ledger;
        let is_alone = ledger.held(self.party) == self.amount;
        let fits = ledger.has_room(self.party, more) || (is_alone && more <= ledger.free());
        if fits {
            ledger.add(self.party, more);
            self.amount = amount;
        } else {
            limited::note(self.pool.resource, self.party);
        }
        fits
    }
}

impl Drop for Portion {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.pool.state.lock().ledger.release(self.party, self.amount);
            self.pool.serve();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::{FutureExt as _, poll};

    use super::*;

    fn network(number: u8) -> Party {
        Party::of_client([192, 0, number, 1].into())
    }

    #[tokio::test]
    async fn a_party_waits_at_its_share_while_another_is_served() {
        let pool = Pool::new(Resource::FilterCalls, 4);
        let mut held = vec![pool.take(network(1)).await, pool.take(network(1)).await];
        assert!(pool.take(network(1)).now_or_never().is_none());
        let mut third = pin!(pool.take(network(1)));
        assert!(poll!(&mut third).is_pending());
        drop(pool.take(network(2)).await);
        assert!(poll!(&mut third).is_pending());
        held.pop();
        assert!(poll!(&mut third).is_ready(), "a task that has given up takes no turn");
    }

    #[tokio::test]
    async fn waiting_parties_take_turns() {
        let pool = Pool::new(Resource::FilterCalls, 1);
        let mut held = pool.take(network(1)).await;
        let mut waiting = [1, 1, 2].map(|number| Box::pin(pool.take(network(number))));
        for task in &mut waiting {
            assert!(poll!(task).is_pending());
        }
        for next in [0, 2, 1] {
            drop(held);
            held = (&mut waiting[next]).now_or_never().unwrap();
        }
    }

    #[test]
    fn only_a_single_portion_may_exceed_the_share() {
        let pool = Pool::new(Resource::FilterMemory, 100);
        let [mut first, mut second, mut other] = [7, 7, 8].map(|at| pool.portion(network(at)));
        assert!(first.grow_to(70) && !second.grow_to(1));
        assert!(other.grow_to(30) && !other.grow_to(31));
        drop((first, other));
        assert!(second.grow_to(20) && !pool.portion(network(7)).grow_to(31));
        assert!(limited::recent().contains(&(Resource::FilterMemory, network(7))));
    }
}
