//! Decides which recipients are accepted. An ordered list of pure checks is run, and the
//! first that fails decides. `mxfleet explain rcpt` shows its name.
//!
//! **Invariant:** mail is accepted only for customers' domains, for role addresses of the service
//! ([`Role`], with `postmaster` as required by RFC 5321 section 4.5.1), and for return paths that
//! we have issued. No spelling of an address makes us relay elsewhere.

mod checks;
pub mod contacts;
mod extensions;
mod guesses;
pub mod list;
mod rejection_monitor;
mod replay;
mod spool_shares;
mod verify;

use std::cell::OnceCell;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use checks::{BLACKLIST, CHECKS, CUSTOMER_ACTIVE, CheckInput, ROLE};
pub use extensions::blacklisted_mailbox;
pub(crate) use guesses::PendingGuess;
pub use guesses::{GUESSES, GuessLimiter, QueuedGuesses};
use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Address, Enhanced, Recipient, Reply, ReversePath, Role};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::route::resolve;
use mxfleet_state::domains::Domain;
use mxfleet_state::{State, StateView, settings};
use mxfleet_util::UnixTime;
use prometheus::IntCounter;
pub use rejection_monitor::{RateChange, RejectionMonitor};
pub use replay::{PastMail, Refused};
pub use spool_shares::{IncomingMessage, SpoolShares};
pub use verify::OUTAGE;
use verify::Undecided;

use crate::callout::Callout;

/// The part of a domain's message size limit that is reserved for the header fields that this relay
/// adds.
const OWN_FIELDS_BYTES: u64 = 1024;
/// The name of the check that refuses mail without TLS.
const REQUIRE_TLS: &str = "require_tls";

/// The decision about one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The recipient is accepted.
    Accept,
    /// A check has rejected or deferred the recipient.
    Reject {
        /// The SMTP reply to the client's RCPT command.
        reply: Reply,
        /// The name of the failed check, as logs and metrics show it.
        check: &'static str,
    },
    /// The customer's server must be asked with [`Policy::verify`].
    Callout,
    /// The recipient is a role address, whose mail goes to the operators.
    Operators,
    /// The recipient is a return path, but the sender is not null. RCPT is accepted, since
    /// customers' servers verify the address this way, but no message is accepted for it.
    OnlyBounces,
}

/// What would happen to mail for an address.
#[derive(Debug)]
pub struct ExplainedDecision {
    /// The decision of the checks. Filters and quotas are not asked.
    pub decision: Decision,
    /// The recipient that the mail would be delivered to.
    pub recipient: Recipient,
    state: Arc<State>,
}

impl ExplainedDecision {
    /// Returns the domain row that matches the given address, which may be a wildcard or an alias.
    pub fn matched_row(&self) -> Option<&Domain> {
        match &self.recipient.original {
            Some(given) => self.state.row_of(given.domain()),
            None => self.row(),
        }
    }

    /// Returns the domain row whose options apply, which is never an alias.
    pub fn row(&self) -> Option<&Domain> {
        self.state.domains().get(self.recipient.domain_or_wildcard())
    }

    /// Returns the row of the route that the mail would take.
    pub fn route(&self) -> Option<&Domain> {
        Some(self.state.route_for(self.row()?, &self.recipient.address.plain_local_part()))
    }
}

/// Decides at RCPT which recipients are accepted.
pub struct Policy {
    view: Arc<dyn StateView>,
    hostnames: Vec<String>,
    callout: Option<Callout>,
    guesses: Option<GuessLimiter>,
    counted: DecisionCounters,
    monitor: RejectionMonitor,
}

/// The result of running all recipient checks.
enum CheckOutcome {
    /// The check with this index in `CHECKS` has failed.
    Rejected(usize, Reply),
    /// All checks have passed, but the customer's server must be asked.
    NeedsCallout,
    /// All checks have passed, and the recipient is a role address.
    Role,
    /// All checks have passed, and the recipient is a return path that accepts no mail from this
    /// sender.
    OnlyBounces,
    /// All checks have passed, and the recipient is accepted.
    Passed,
}

/// The metrics of decisions: a rejection counter for each check, and a counter of accepted
/// recipients.
struct DecisionCounters {
    accepted: IntCounter,
    rejected: Vec<IntCounter>,
}

impl Policy {
    /// Returns the size of the largest message that the fleet accepts.
    pub fn message_bytes_max(&self) -> u64 {
        self.state().settings().get(settings::smtp::MESSAGE_SIZE_MAX)
    }

    /// Returns the maximum message size for a recipient, if its domain has a limit.
    pub fn bytes_max(&self, to: &Recipient) -> Option<u64> {
        bytes_max(&self.state(), to)
    }

    /// Creates the policy of a host. `hostnames` lists all names of the host, in lowercase.
    pub fn new(view: impl StateView, hostnames: Vec<String>) -> Self {
        let counter = |check: &str, decision: &str| {
            METRICS.policy_decisions_total.with_label_values(&[check, decision])
        };
        let counted = DecisionCounters {
            accepted: counter("all", "accept"),
            rejected: CHECKS.iter().map(|check| counter(check.name, "reject")).collect(),
        };
        let window = Limits::default().rejections_window;
        let monitor = RejectionMonitor::new(window, Instant::now());
        Self { view: Arc::new(view), hostnames, callout: None, guesses: None, counted, monitor }
    }

    /// Verifies recipients with `callout`, in domains that have callouts enabled.
    #[must_use]
    pub fn with_callout(self, callout: Callout) -> Self {
        Self { callout: Some(callout), ..self }
    }

    /// Enables the limit on guessed recipients, which slows down dictionary attacks.
    #[must_use]
    pub fn with_guesses(self, guesses: GuessLimiter) -> Self {
        Self { guesses: Some(guesses), ..self }
    }

    /// Replaces the default monitor of rejection rates.
    #[must_use]
    pub fn with_monitor(self, monitor: RejectionMonitor) -> Self {
        Self { monitor, ..self }
    }

    /// Decides about one recipient, and counts the decision. The sender matters only for return
    /// paths: anybody may write to customers.
    pub fn rcpt(&self, sender: &ReversePath, recipient: &Recipient, now: UnixTime) -> Decision {
        let state = self.view.state();
        match self.check(&state, sender, recipient, now) {
            CheckOutcome::Rejected(index, _)
                if self.is_in_outage(&state, recipient, CHECKS[index].name) =>
            {
                verify::defer_for_outage(recipient)
            }
            CheckOutcome::Rejected(index, reply) => {
                if CHECKS[index].name == BLACKLIST {
                    METRICS.blacklist_hits_total.inc();
                    if let Some(callout) = &self.callout {
                        // Recheck the address with and without its extension: either may be
                        // blacklisted, and either may work by now.
                        let delimiters = state.settings().get(settings::recipient::DELIMITER);
                        if let Some(to) = recipient.without_extension(delimiters) {
                            callout.recheck(&to);
                        }
                        callout.recheck(recipient);
                    }
                }
                self.counted.rejected[index].inc();
                // Rejections for a suspended customer or missing operators must not trigger the
                // rejection monitor.
                if ![CUSTOMER_ACTIVE, ROLE].contains(&CHECKS[index].name) {
                    self.count_in_monitor(&state, recipient, now, false);
                }
                Decision::Reject { reply, check: CHECKS[index].name }
            }
            CheckOutcome::Role => {
                self.counted.accepted.inc();
                Decision::Operators
            }
            CheckOutcome::OnlyBounces => Decision::OnlyBounces,
            // The decision is counted after the callout.
            CheckOutcome::NeedsCallout if self.callout.is_some() => Decision::Callout,
            CheckOutcome::NeedsCallout | CheckOutcome::Passed => {
                self.counted.accepted.inc();
                self.count_in_monitor(&state, recipient, now, true);
                Decision::Accept
            }
        }
    }

    /// Sets `is_unknown` on an accepted recipient, and returns a deferral if its domain has had too
    /// many unknown recipients. `client` is the client's address and whether it is a known sender.
    pub(crate) fn limit_guesses(
        &self,
        to: &mut Recipient,
        client: (IpAddr, bool),
        pending: &mut Vec<PendingGuess>,
    ) -> Option<Reply> {
        let state = self.view.state();
        let input = self.input(&state, to, wall_time());
        let is_unknown = input.is_unknown(self.callout.as_ref());
        to.is_unknown = is_unknown;
        let guesses = self.guesses.as_ref().filter(|_| is_unknown)?;
        let reply =
            guesses.admit_or_defer((to, &to.routed(&state)), client, pending, Instant::now())?;
        METRICS.policy_decisions_total.with_label_values(&[GUESSES, "reject"]).inc();
        Some(reply)
    }

    /// Decides about a recipient whose client does not use TLS, if its domain requires that.
    /// `postmaster` is exempt, so that a sender can ask for help (RFC 5321 section 4.5.1).
    pub(crate) fn refuse_plaintext(&self, to: &Recipient, offers_tls: bool) -> Option<Decision> {
        let is_required = self.view.state().domains().options(to.domain_or_wildcard()).require_tls;
        if !is_required || to.address.is_postmaster() {
            return None;
        }
        METRICS.policy_decisions_total.with_label_values(&[REQUIRE_TLS, "reject"]).inc();
        // The replies are those of RFC 3207 section 4. Our own settings and faults bounce no mail.
        let address = to.given_address();
        let reply = if !offers_tls {
            let text = format!("<{address}>: TLS is required, but not offered to this client");
            Reply::new(454, Enhanced(4, 7, 0), text)
        } else if !self.view.is_current() {
            checks::try_later(address)
        } else {
            Reply::new(530, Enhanced(5, 7, 0), "Must issue a STARTTLS command first")
        };
        Some(Decision::Reject { reply, check: REQUIRE_TLS })
    }

    /// Returns the domains that are under a dictionary attack, sorted by name.
    pub fn attacked_domains(&self) -> Vec<String> {
        self.guesses
            .as_ref()
            .map(|guesses| guesses.attacked_domains(Instant::now()))
            .unwrap_or_default()
    }

    /// Returns the monitor of each domain's rejection rate.
    pub fn monitor(&self) -> &RejectionMonitor {
        &self.monitor
    }

    /// Returns what [`Policy::target`] and [`Policy::rcpt`] would decide about an address. Nothing
    /// is counted, and no server is asked.
    pub fn explain(
        &self,
        sender: &ReversePath,
        address: Address,
        now: UnixTime,
    ) -> ExplainedDecision {
        let state = self.view.state();
        let recipient = self.recipient(&state, address);
        let decision = match self.check(&state, sender, &recipient, now) {
            CheckOutcome::Rejected(index, _)
                if self.is_in_outage(&state, &recipient, CHECKS[index].name) =>
            {
                Decision::Reject { reply: verify::outage_reply(&recipient), check: OUTAGE }
            }
            CheckOutcome::Rejected(index, reply) => {
                Decision::Reject { reply, check: CHECKS[index].name }
            }
            CheckOutcome::NeedsCallout => Decision::Callout,
            CheckOutcome::Role => Decision::Operators,
            CheckOutcome::OnlyBounces => Decision::OnlyBounces,
            CheckOutcome::Passed => Decision::Accept,
        };
        ExplainedDecision { decision, recipient, state }
    }

    fn input<'a>(&'a self, state: &'a State, to: &'a Recipient, now: UnixTime) -> CheckInput<'a> {
        let recipient = to.given_address();
        CheckInput {
            view: &*self.view,
            state,
            own_names: &self.hostnames,
            recipient,
            to,
            row: state.domains().get(to.domain_or_wildcard()),
            key: OnceCell::new(),
            clock: self.view.clock(now),
        }
    }

    fn check(
        &self,
        state: &State,
        sender: &ReversePath,
        to: &Recipient,
        now: UnixTime,
    ) -> CheckOutcome {
        let recipient = to.given_address();
        let input = self.input(state, to, now);
        for (index, check) in CHECKS.iter().enumerate() {
            let Some(reply) = (check.run)(&input) else { continue };
            // An outdated state may lack a new domain or mailbox, and a 5xx would make the sender
            // return the mail for good (RFC 5321 section 4.2.1).
            if check.depends_on_state && !reply.is_transient() && !self.view.is_current() {
                return CheckOutcome::Rejected(index, checks::try_later(recipient));
            }
            return CheckOutcome::Rejected(index, reply);
        }
        if checks::role(&input).is_some() {
            return CheckOutcome::Role;
        }
        // A bounce has no sender (RFC 5321 section 4.5.5), and only bounces go to a return path.
        if sender.is_some() && checks::is_return_path(&input) {
            return CheckOutcome::OnlyBounces;
        }
        if Undecided::of(&input).is_some() {
            return CheckOutcome::NeedsCallout;
        }
        CheckOutcome::Passed
    }

    /// Finds the queue for a recipient that has [`Recipient::has_own_mx`] set. Takes at most
    /// `callout_timeout`.
    pub(crate) async fn share_queue(&self, recipient: &mut Recipient) {
        if let Some(callout) = &self.callout {
            callout.share_queue(recipient).await;
        }
    }

    /// Resolves the address of a RCPT command to a recipient. `None` stands for `<Postmaster>`
    /// without a domain.
    ///
    /// # Errors
    ///
    /// Returns a 550 reply if `given` is `None` and neither the service's domain nor a hostname
    /// yields a postmaster address.
    pub fn target(&self, given: Option<Address>) -> Result<Recipient, Reply> {
        let state = self.view.state();
        let to = match given {
            Some(address) => self.recipient(&state, address),
            None => resolve(
                &state,
                self.role_address(&state, Role::Postmaster).ok_or_else(no_postmaster)?,
            ),
        };
        let is_local = state.domains().get(to.domain_or_wildcard()).is_none()
            && checks::is_own_domain(&state, &self.hostnames, to.domain_or_wildcard());
        Ok(Recipient { is_local, ..to })
    }

    /// Resolves an address to a recipient. A role address at a host or MX name becomes the one at
    /// the service's domain if somebody reads it, so that any host can forward the mail.
    fn recipient(&self, state: &State, address: Address) -> Recipient {
        let role = Role::of(&address).filter(|_| {
            checks::is_host(state, &self.hostnames, address.domain())
                && checks::has_reader(state, &self.hostnames)
        });
        let address = role.and_then(|role| self.role_address(state, role)).unwrap_or(address);
        let to = resolve(state, address);
        // The local hostnames are checked here, because the replicated state learns them only after
        // the node has started.
        let is_host =
            |to: &Recipient| self.hostnames.iter().any(|name| name == to.given_address().domain());
        let is_indirect = to.wildcard.is_some() || to.original.is_some();
        if is_indirect && is_host(&to) { Recipient::new(to.given_address().clone()) } else { to }
    }

    fn role_address(&self, state: &State, role: Role) -> Option<Address> {
        let own = self.hostnames.first().map(String::as_str);
        role_at(role, state.settings().service_domain().or(own)?)
    }

    /// Returns a snapshot of the current replicated state.
    pub fn state(&self) -> Arc<State> {
        self.view.state()
    }
}

fn bytes_max(state: &State, to: &Recipient) -> Option<u64> {
    let limit = state.target_of(to.address.domain())?.options.message_size_max?;
    Some(limit.0.saturating_sub(OWN_FIELDS_BYTES))
}

fn role_at(role: Role, domain: &str) -> Option<Address> {
    Address::parse(&format!("{}@{domain}", role.as_str()), false).ok()
}

fn no_postmaster() -> Reply {
    Reply::new(550, Enhanced(5, 1, 1), "No postmaster is configured yet")
}

#[cfg(test)]
mod tests;
