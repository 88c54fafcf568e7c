//! Decides which recipients are offered to which server during one attempt. Pure.

use std::collections::HashSet;

use super::{RecipientResult, Replies};

/// Servers of a route that may reject this relay in one attempt.
const REJECTIONS_MAX: u32 = 2;
/// Recipients in a row at which a server may close the connection in one attempt. If it does so at
/// more, it is probably overloaded.
const HANG_UPS_MAX: u32 = 5;

/// What follows a transaction in the same attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// Offer the message to the same server for the other recipients.
    SameServer,
    /// Offer it to the next server for the recipients that this one did not accept.
    NextServer,
    /// Nothing: another server cannot help, or could deliver the message twice.
    Finish,
}

/// How far an attempt has come.
#[derive(Debug)]
pub struct Progress {
    /// All recipients, in the order in which servers are asked about them.
    order: Vec<u32>,
    /// The recipients that the current server is asked about next.
    left: Vec<u32>,
    /// Servers that have rejected this relay.
    rejections: u32,
    server: Observed,
}

/// What the replies of the current server have shown.
#[derive(Debug, Default)]
struct Observed {
    /// How many recipients it accepts in one transaction.
    recipients_max: Option<usize>,
    /// It has deferred recipients before it was asked about all. They are not offered again,
    /// because they would again use up the rejections that one connection may have.
    has_skipped: bool,
    /// Recipients at which it has closed the connection since its last final reply.
    hang_ups: u32,
}

impl Progress {
    /// An attempt for these recipients. Those with the fewest `attempts` come first, because the
    /// last attempt may have ended before them.
    pub fn new(recipients: &[u32], attempts: impl Fn(u32) -> u32) -> Self {
        let mut order = recipients.to_vec();
        order.sort_by_key(|recipient| attempts(*recipient));
        Self { left: order.clone(), order, rejections: 0, server: Observed::default() }
    }

    /// The recipients of the next transaction, and those that follow later.
    pub fn recipients(&self) -> (&[u32], &[u32]) {
        self.left.split_at(self.left.len().min(self.server.recipients_max.unwrap_or(usize::MAX)))
    }

    /// Decide what follows a transaction. `earlier`: the replies before it that are not final.
    pub fn advance(&mut self, replies: &Replies, earlier: Option<&Replies>) -> NextStep {
        self.server.recipients_max = recipients_max(replies).or(self.server.recipients_max);
        self.rejections += u32::from(replies.rejects_relay());
        let is_answered = |recipient| replies.results.iter().any(|r| r.recipient == recipient);
        let earlier = earlier.iter().flat_map(|earlier| &earlier.results);
        let skipped = earlier.map(|result| result.recipient).filter(|one| !is_answered(*one));
        let skipped: Vec<u32> = skipped.collect();
        let step = self.step(replies, !skipped.is_empty());
        if step == NextStep::NextServer {
            self.server = Observed::default();
        }
        self.left.clone_from(&replies.untried);
        if step != NextStep::Finish && (!self.server.has_skipped || self.left.is_empty()) {
            let open = replies.results.iter().filter(|result| result.verdict.may_try_next_server());
            let open = open.map(|result| result.recipient).chain(skipped);
            let open: HashSet<u32> = open.chain(self.left.drain(..)).collect();
            self.left.extend(self.order.iter().filter(|recipient| open.contains(recipient)));
        }
        step
    }

    fn step(&mut self, replies: &Replies, has_earlier: bool) -> NextStep {
        let Replies { results, untried, .. } = replies;
        let is_open = |result: &RecipientResult| result.verdict.may_try_next_server();
        let has_skipped = has_earlier && self.server.has_skipped;
        if results.iter().any(RecipientResult::is_unconfirmed)
            || (untried.is_empty() && !results.iter().any(is_open) && !has_skipped)
        {
            return NextStep::Finish;
        }
        let has_final = !results.iter().all(is_open);
        let before = if has_final { 0 } else { self.server.hang_ups };
        self.server.hang_ups = before + u32::from(replies.has_hung_up);
        let is_about_recipients = match replies.has_hung_up {
            true => self.server.hang_ups < HANG_UPS_MAX,
            false => results.iter().all(RecipientResult::is_deferred),
        };
        if !untried.is_empty() && is_about_recipients {
            self.server.has_skipped = true;
            return NextStep::SameServer;
        }
        let is_limited = !untried.is_empty() || recipients_max(replies).is_some();
        if is_limited && has_final {
            return NextStep::SameServer;
        }
        if self.rejections < REJECTIONS_MAX { NextStep::NextServer } else { NextStep::Finish }
    }
}

/// How many recipients the server seems to accept in one transaction: it accepted some, and
/// deferred all others after them. Some servers reply `451` instead of `452 4.5.3` for that.
fn recipients_max(replies: &Replies) -> Option<usize> {
    let accepted = replies.results.iter().filter(|result| result.is_delivered()).count();
    (accepted > 0 && replies.results.last().is_some_and(RecipientResult::is_deferred))
        .then_some(accepted)
}

#[cfg(test)]
mod tests {
    use super::NextStep::{Finish, NextServer, SameServer};
    use super::*;
    use crate::attempt::tests::replies;
    use crate::smtp::{Response, Stage};

    #[test]
    fn the_replies_determine_who_gets_the_message_next() {
        let after = |codes: &[u16], untried: &[u32]| {
            let mut progress = Progress::new(&[0, 1, 2], |_| 0);
            let step = progress.advance(&replies(codes, untried), None);
            (step, progress.recipients().0.to_vec())
        };
        assert_eq!(after(&[250], &[]), (Finish, vec![]));
        assert_eq!(after(&[250, 552], &[]), (Finish, vec![]));
        assert_eq!(after(&[451, 451], &[]), (NextServer, vec![0, 1]));
        assert_eq!(after(&[250, 451, 250], &[]), (NextServer, vec![1]), "one mailbox is busy");
        assert_eq!(after(&[250, 451, 451], &[]), (SameServer, vec![1]), "one at a time");
        assert_eq!(after(&[250], &[1, 2]), (SameServer, vec![1, 2]));
        assert_eq!(after(&[552], &[1, 2]), (SameServer, vec![1, 2]));
        assert_eq!(after(&[451], &[1, 2]), (SameServer, vec![1, 2]));
    }

    #[test]
    fn a_server_that_hangs_up_at_each_recipient_is_not_asked_about_all() {
        let mut progress = Progress::new(&[0, 1, 2, 3, 4, 5, 6], |_| 0);
        let steps = [(); 5].map(|()| {
            let untried = progress.recipients().0[1..].to_vec();
            progress.advance(&replies(&[421], &untried), None)
        });
        assert_eq!(steps, [SameServer, SameServer, SameServer, SameServer, NextServer]);
    }

    #[test]
    fn an_attempt_ends_if_the_message_could_arrive_twice() {
        let mut lost = replies(&[451], &[]);
        lost.add(1, &Response::broken(Stage::FinalDot, "lost connection"));
        assert_eq!(Progress::new(&[0, 1], |_| 0).advance(&lost, None), Finish);
    }
}
