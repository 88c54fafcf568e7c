//! Decides which recipients are offered to which server during one attempt. This module does no
//! I/O.

use std::collections::BTreeSet;

use super::{AttemptResults, MessageForm, RecipientResult};
use crate::verdict::DeferralScope;

/// The most servers that may reject this relay before the attempt ends.
const REJECTIONS_MAX: u32 = 2;
/// The most recipients in a row at which a server may close the connection in one attempt. A server
/// that does so more often is probably overloaded.
const HANG_UPS_MAX: u32 = 5;

/// What follows a transaction in the same attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// The message is offered to the same server for the remaining recipients.
    SameServer,
    /// The message is offered to the next server, for the recipients that the current server did
    /// not accept.
    NextServer,
    /// The attempt ends, because another server cannot help, or could deliver the message twice.
    Finish,
}

/// The state of an attempt across its transactions and servers: which recipients remain, and what
/// the servers have replied.
#[derive(Debug)]
pub struct Progress {
    /// The recipients without a final result, in the order in which servers are asked about them.
    open: Vec<u32>,
    /// The recipients that the current server is asked about next.
    left: Vec<u32>,
    /// The recipients that some server has deferred, and may accept later.
    deferred: BTreeSet<u32>,
    /// The number of servers that have rejected this relay in this attempt.
    rejections: u32,
    server: CurrentServer,
}

/// What the replies of the current server have shown.
#[derive(Debug, Default)]
struct CurrentServer {
    /// The position of the server in the route.
    position: usize,
    /// How many recipients the server accepts in one transaction, if it has shown a limit.
    recipients_max: Option<usize>,
    /// Whether the server has deferred some recipients before it was asked about all. The deferred
    /// recipients are not offered again, because they would again use up the rejections that one
    /// connection may have.
    has_skipped: bool,
    /// The number of recipients at which the server has closed the connection since its last final
    /// reply.
    hang_ups: u32,
    form: MessageForm,
}

impl Progress {
    /// Begins an attempt for `recipients`, which are offered in the order of their `rank`.
    pub fn new<R: Ord>(recipients: &[u32], rank: impl Fn(u32) -> R) -> Self {
        let mut open = recipients.to_vec();
        open.sort_by_key(|recipient| rank(*recipient));
        Self {
            left: open.clone(),
            open,
            deferred: BTreeSet::new(),
            rejections: 0,
            server: CurrentServer::default(),
        }
    }

    /// Returns the recipients of the next transaction with the server at this position of the
    /// route, and the recipients that follow later.
    pub fn recipients(&mut self, position: usize) -> (&[u32], &[u32]) {
        if position != self.server.position {
            self.server = CurrentServer { position, ..CurrentServer::default() };
            self.left.clone_from(&self.open);
        }
        self.left.split_at(self.left.len().min(self.server.recipients_max.unwrap_or(usize::MAX)))
    }

    /// Returns the form in which the current server gets the message.
    pub fn form(&mut self) -> &mut MessageForm {
        &mut self.server.form
    }

    /// Returns whether a server has deferred this recipient in this attempt, and may accept it
    /// later.
    pub fn is_deferred(&self, recipient: u32) -> bool {
        self.deferred.contains(&recipient)
    }

    /// Returns whether every reply so far was final, so that a new attempt would continue where
    /// this attempt stops.
    pub fn can_pause(&self) -> bool {
        self.deferred.is_empty()
    }

    /// Records the results of a transaction, and decides how the attempt continues.
    pub fn advance(&mut self, judged: &AttemptResults) -> NextStep {
        self.server.recipients_max = recipients_max(judged).or(self.server.recipients_max);
        let mut rejects_relay = false;
        for RecipientResult { recipient, verdict, .. } in &judged.results {
            match verdict.scope() {
                None | Some(DeferralScope::Unconfirmed) => {
                    self.open.retain(|open| open != recipient)
                }
                Some(DeferralScope::Unsupported) => {}
                Some(scope) => {
                    self.deferred.insert(*recipient);
                    rejects_relay |=
                        matches!(scope, DeferralScope::Relay | DeferralScope::Authentication);
                }
            }
        }
        self.rejections += u32::from(rejects_relay);
        let step = self.step(judged);
        let skips = self.server.has_skipped && !judged.untried.is_empty();
        self.left.clone_from(if skips { &judged.untried } else { &self.open });
        step
    }

    fn step(&mut self, judged: &AttemptResults) -> NextStep {
        let AttemptResults { results, untried, .. } = judged;
        let is_open = |result: &RecipientResult| result.verdict.may_try_next_server();
        if self.open.is_empty() || results.iter().any(RecipientResult::is_unconfirmed) {
            return NextStep::Finish;
        }
        let has_final = !results.iter().all(is_open);
        let before = if has_final { 0 } else { self.server.hang_ups };
        let has_hung_up = results.iter().any(RecipientResult::is_hang_up);
        self.server.hang_ups = before + u32::from(has_hung_up);
        let is_about_recipients = (has_hung_up || !has_final)
            && self.server.hang_ups < HANG_UPS_MAX
            && !results.iter().any(RecipientResult::stops_others);
        if !untried.is_empty() && is_about_recipients {
            self.server.has_skipped = true;
            return NextStep::SameServer;
        }
        let is_limited = !untried.is_empty() || recipients_max(judged).is_some();
        if is_limited && has_final {
            return NextStep::SameServer;
        }
        if self.rejections < REJECTIONS_MAX { NextStep::NextServer } else { NextStep::Finish }
    }
}

/// Returns how many recipients the server seems to accept in one transaction, if it accepted some
/// and deferred all others after them. Some servers reply `451` instead of `452 4.5.3` at their
/// limit.
fn recipients_max(judged: &AttemptResults) -> Option<usize> {
    let accepted = judged.results.iter().filter(|result| result.is_delivered()).count();
    (accepted > 0 && judged.results.last().is_some_and(RecipientResult::is_deferred))
        .then_some(accepted)
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::{Cause, Failure, Stage};

    use super::NextStep::{Finish, NextServer, SameServer};
    use super::*;
    use crate::attempt::tests::replies;
    use crate::verdict::{FailureContext, judge};

    #[test]
    fn the_replies_determine_who_gets_the_message_next() {
        let after = |codes: &[u16], untried: &[u32]| {
            let all: Vec<u32> = (0..).take(codes.len() + untried.len()).collect();
            let mut progress = Progress::new(&all, |_| 0);
            let step = progress.advance(&replies(codes, untried));
            (step, progress.recipients(usize::from(step == NextServer)).0.to_vec())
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
            let untried = progress.recipients(0).0[1..].to_vec();
            progress.advance(&replies(&[421], &untried))
        });
        assert_eq!(steps, [SameServer, SameServer, SameServer, SameServer, NextServer]);
    }

    #[test]
    fn the_next_server_gets_all_recipients_if_the_first_one_is_gone_after_a_hang_up() {
        let mut progress = Progress::new(&[0, 1], |_| 0);
        assert_eq!(progress.advance(&replies(&[421], &[1])), SameServer);
        assert_eq!(progress.recipients(0).0, [1]);
        assert_eq!(progress.recipients(1).0, [0, 1]);
    }

    #[test]
    fn an_attempt_ends_if_the_message_could_arrive_twice() {
        let mut lost = replies(&[451], &[]);
        let failure = Failure::broken(Stage::FinalDot, Cause::Closed, "lost connection");
        lost.results.push(RecipientResult::new(1, judge(failure, &FailureContext::NONE)));
        assert_eq!(Progress::new(&[0, 1], |_| 0).advance(&lost), Finish);
    }
}
