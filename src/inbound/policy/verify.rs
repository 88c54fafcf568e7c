//! Decides about recipients that have passed all checks but depend on their server: either a
//! callout is needed, or only known recipients are accepted while the server is down.

use mxfleet_base::smtp::{Enhanced, Recipient, Reply};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::State;
use mxfleet_state::domains::{OutageRecipients, Verify};
use mxfleet_state::recipients::{Verification, split_extension};
use mxfleet_util::UnixTime;

use super::checks::{self, BLACKLIST, CALLOUT, CHECKS, CheckInput, RECIPIENT_LIST};
use super::{Decision, Policy};
use crate::callout::{Answer, Callout};

/// The name of the check that defers recipients while their server is down.
pub const OUTAGE: &str = "outage";

/// What the replicated state leaves undecided about a recipient, so that its server must be
/// consulted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Undecided {
    /// Whether the domain uses callouts and no cached callout has confirmed the recipient.
    needs_callout: bool,
    /// Whether the domain has a recipient list that lacks the recipient.
    is_unlisted: bool,
    /// Whether the recipient is accepted even after a negative callout; see
    /// [`CheckInput::outweighs_callout`].
    outweighs_callout: bool,
    /// Whether the recipient has received mail, or `None` if its domain does not limit recipients
    /// during outages.
    is_known: Option<bool>,
}

impl Undecided {
    /// Returns what remains to be verified, or `None` if the recipient is accepted without
    /// consulting its server.
    pub(super) fn of(input: &CheckInput<'_>) -> Option<Self> {
        let limits = input.state.domains().options(input.to.domain_or_wildcard()).outage_recipients;
        let limits = limits == OutageRecipients::Known;
        if !limits && !input.uses_callouts() || input.recipient.is_postmaster() {
            return None;
        }
        let is_listed = input.is_listed();
        let needs_callout = checks::verification(input) != Verification::Passes;
        // A positive callout proves nothing if the server is a catch-all.
        let is_verified =
            input.uses_callouts() && !needs_callout && input.catch_all() != Some(true);
        if is_listed == Some(true) || is_verified {
            return None;
        }
        let is_known = limits.then(|| input.is_known());
        let (is_unlisted, outweighs_callout) =
            (is_listed == Some(false), input.outweighs_callout());
        let doubt = Self { needs_callout, is_unlisted, outweighs_callout, is_known };
        (needs_callout || is_known == Some(false)).then_some(doubt)
    }
}

impl CheckInput<'_> {
    pub(super) fn uses_callouts(&self) -> bool {
        self.row.is_some_and(|row| row.options.verify == Verify::Callout)
    }

    /// Returns whether the recipient is on its domain's recipient list, or `None` if there is no
    /// list or it matches everybody.
    pub(super) fn is_listed(&self) -> Option<bool> {
        self.recipient_list().filter(|list| !list.has("*")).map(|list| self.is_on(list))
    }

    /// Returns whether the recipient's server accepts any recipient, or `None` if no callout has
    /// tested that.
    pub(super) fn catch_all(&self) -> Option<bool> {
        self.state.recipients().is_catch_all(&self.route()?.name, self.clock.latest())
    }

    /// Returns whether there is no evidence that a customer's recipient exists. VERP domains are
    /// exempt: their servers accept everybody, so there could never be evidence.
    pub(super) fn is_unknown(&self, callout: Option<&Callout>) -> bool {
        let is_verified = || {
            self.uses_callouts()
                && self.catch_all() != Some(true)
                && callout.and_then(|it| it.cached_result(self.key(), self.to.domain_or_wildcard()))
                    == Some(true)
        };
        self.row.is_some()
            && !self.recipient.is_postmaster()
            && !self.state.domains().uses_verp(self.to.domain_or_wildcard())
            && self.is_listed() != Some(true)
            && !self.is_known()
            && !is_verified()
    }

    /// Returns whether the recipient is accepted despite a negative callout, because it has
    /// received mail and the server's directory may be broken for the moment. If the mailbox is
    /// really gone, the blacklist soon takes over.
    pub(super) fn outweighs_callout(&self) -> bool {
        // A server may accept a mailbox but reject some of its address extensions.
        (self.to.without_extension(self.delimiters()).is_none() || self.accepts_any_extension())
            && self.is_listed().is_none()
            && self.state.recipients().is_known(self.key(), self.clock.earliest())
    }

    /// Returns whether the recipient has received mail, with or without its extension. The record
    /// does not expire early if this host's clock is ahead.
    fn is_known(&self) -> bool {
        let is_known = |key: &str| self.state.recipients().is_known(key, self.clock.earliest());
        let local = self.to.address.plain_local_part();
        let mailbox = || self.to.with_local_part(split_extension(&local, self.delimiters())?.0);
        is_known(self.key()) || mailbox().is_some_and(|mailbox| is_known(&mailbox.key()))
    }
}

impl Policy {
    /// Decides about a recipient with the help of its server, and counts the result. Takes at most
    /// twice `callout_timeout`, and never returns [`Decision::Callout`].
    pub async fn verify(&self, to: &Recipient, now: UnixTime) -> Decision {
        let doubt = Undecided::of(&self.input(&self.view.state(), to, now));
        let rejection = match (&self.callout, doubt) {
            (Some(callout), Some(doubt)) => self.resolve(callout, to, doubt).await,
            (None, _) | (_, None) => None,
        };
        let Some((reply, check)) = rejection else {
            self.counted.accepted.inc();
            self.count_in_monitor(&self.view.state(), to, now, true);
            return Decision::Accept;
        };
        if check == OUTAGE || self.is_in_outage(&self.view.state(), to, check) {
            return defer_for_outage(to);
        }
        let index = CHECKS.iter().position(|one| one.name == check);
        if let Some(counter) = index.and_then(|index| self.counted.rejected.get(index)) {
            counter.inc();
        }
        self.count_in_monitor(&self.view.state(), to, now, false);
        Decision::Reject { reply, check }
    }

    /// Counts a decision in the rejection monitor if the recipient has received mail, which
    /// excludes junk that is accepted until it is blacklisted. Recipients without a domain row
    /// count too, because removing a domain also removes its known recipients.
    pub(super) fn count_in_monitor(
        &self,
        state: &State,
        to: &Recipient,
        now: UnixTime,
        is_accepted: bool,
    ) {
        let input = self.input(state, to, now);
        if input.row.is_none() || input.is_known() {
            self.monitor.count(to.domain_or_wildcard(), is_accepted);
        }
    }

    /// Consults the recipient's server. Returns the reply and the name of the check if the
    /// recipient is refused.
    async fn resolve(
        &self,
        callout: &Callout,
        to: &Recipient,
        Undecided { needs_callout, is_unlisted, outweighs_callout, is_known }: Undecided,
    ) -> Option<(Reply, &'static str)> {
        let answer = if needs_callout { callout.ask(to, is_unlisted).await } else { Answer::Open };
        // The domain may have a new server or list that this host does not know yet.
        let unknown = || match self.view.is_current() {
            true => checks::no_such_user(to.given_address()),
            false => checks::try_later(to.given_address()),
        };
        match (answer, is_known) {
            (Answer::Exists, _) | (Answer::Open | Answer::Skipped, Some(true)) => None,
            (Answer::Unknown, _) if outweighs_callout => None,
            (Answer::Unknown, _) => Some((unknown(), CALLOUT)),
            (Answer::AcceptsAll, _) => Some((unknown(), RECIPIENT_LIST)),
            (Answer::Open, _) if is_unlisted => {
                Some((checks::try_later(to.given_address()), RECIPIENT_LIST))
            }
            // A skipped callout would leave no cached answer for the client's retry, so the
            // recipient is not deferred, but counts as a guess.
            (Answer::Open | Answer::Skipped, None) => None,
            (Answer::Open | Answer::Skipped, Some(false)) => {
                (!callout.admits_unknown(to).await).then(|| (outage_reply(to), OUTAGE))
            }
        }
    }

    /// Returns whether a rejection by `check` is replaced with [`outage_reply`]. While a server is
    /// down, it cannot correct a wrong rejection.
    pub(super) fn is_in_outage(&self, state: &State, to: &Recipient, check: &str) -> bool {
        state.domains().options(to.domain_or_wildcard()).outage_recipients
            == OutageRecipients::Known
            && [BLACKLIST, RECIPIENT_LIST, CALLOUT].contains(&check)
            && self.callout.as_ref().is_some_and(|callout| callout.is_down(to))
    }
}

/// Defers a recipient because its server is down, and counts the decision.
pub(super) fn defer_for_outage(to: &Recipient) -> Decision {
    METRICS.policy_decisions_total.with_label_values(&[OUTAGE, "reject"]).inc();
    Decision::Reject { reply: outage_reply(to), check: OUTAGE }
}

/// Returns the reply for a recipient whose server is down: `450 4.4.1`, "no answer from host"
/// (RFC 3463 section 3.5).
pub(super) fn outage_reply(to: &Recipient) -> Reply {
    let why = "the mail server of this domain is not available, try again later";
    Reply::new(450, Enhanced(4, 4, 1), format!("<{}>: {why}", to.given_address()))
}
