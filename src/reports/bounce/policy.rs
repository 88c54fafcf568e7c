//! Decides, without I/O, whether the sender of a message receives a DSN.
//!
//! Most mail that fails here has a forged sender, so that a bounce would be backscatter. Only
//! senders confirmed by SPF or DKIM receive one, unless the setting `bounce.non_customer` allows
//! others. RFC 5321 section 6.2 permits this for abusive mail. Suppressed bounces are in the
//! trace.

use mxfleet_base::smtp::{DsnKind, Notify, Recipient, ReversePath};
use mxfleet_state::settings::NonCustomerBounces;
use strum::IntoStaticStr;

/// The event that a DSN would report about a recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    /// The server rejected the message, or no server can accept it.
    Rejected,
    /// `queue.lifetime` is over, or an operator returned the message.
    Expired,
    /// The message has been queued for `queue.warn_after`.
    Delayed,
    /// A server without DSN support accepted the message.
    Relayed,
}

impl Cause {
    /// Returns the kind of DSN that reports this cause.
    pub fn kind(self) -> DsnKind {
        match self {
            Self::Rejected | Self::Expired => DsnKind::Failed,
            Self::Delayed => DsnKind::Delayed,
            Self::Relayed => DsnKind::Relayed,
        }
    }
}

/// The facts from which the bounce policy decides about one recipient.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BounceInput<'a> {
    /// The event that the DSN would report.
    pub cause: Cause,
    /// The envelope sender (MAIL FROM), who would receive the DSN.
    pub sender: &'a ReversePath,
    pub recipient: &'a Recipient,
    /// Whether the sender's domain is a name of this host.
    pub is_own: bool,
    /// Whether the sender's domain belongs to a customer.
    pub is_customer: bool,
    /// The setting `bounce.non_customer`, which governs DSNs to senders outside customers' domains.
    pub non_customers: NonCustomerBounces,
}

/// The decision of the bounce policy for one recipient, before the sender is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Rule {
    /// The sender gets a DSN without being verified.
    Send(DsnRestrictions),
    /// The sender gets a DSN if SPF or DKIM confirms the address.
    SendIfAuthentic(DsnRestrictions),
    /// The sender gets no DSN, for the given reason.
    Suppress(NoBounce),
}

/// The restrictions under which a DSN is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct DsnRestrictions {
    /// Whether the DSN includes only the original header, even if RET requests the full message.
    pub headers_only: bool,
    /// Whether the DSN counts toward `bounce.budget`. A DSN to a sender that only DKIM confirms
    /// always counts, because anybody can replay a signed message.
    pub budgeted: bool,
}

/// Why the sender receives no DSN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum NoBounce {
    /// The message has no sender: it is a DSN itself.
    NullSender,
    /// The sender is an address of this host, which would cause a loop.
    OwnAddress,
    /// The sender's NOTIFY parameter does not request this kind of DSN (RFC 3461 section 4.1).
    #[strum(serialize = "not_asked")]
    NotRequested,
    /// The sender's domain is not a customer's.
    #[strum(serialize = "not_a_customer")]
    NotCustomer,
    /// Neither SPF nor DKIM confirms the sender.
    NotAuthentic,
    /// `bounce.budget` is exceeded for the sender's domain.
    #[strum(serialize = "budget_spent")]
    BudgetExceeded,
    /// The mail that waits for the sender's party has used up its share of the spool.
    ShareFull,
    /// The success DSN could not be stored, and the message was already delivered.
    NotStored,
    /// The message has failed before, and was queued again.
    Requeued,
}

impl NoBounce {
    /// Returns the label of this reason in metrics and the trace.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns `reply` followed by the reason why no bounce was sent, as in the delivery log.
    pub fn append_to(self, reply: &str) -> String {
        format!("{reply}, no bounce: {}", self.explain())
    }

    /// Returns this reason in the words of the delivery log.
    pub fn explain(self) -> &'static str {
        match self {
            Self::NullSender => "the return path is empty",
            Self::OwnAddress => "the sender is an address of this host",
            Self::NotRequested => "the sender requested none",
            Self::NotCustomer => "the sender's domain is not a customer's",
            Self::NotAuthentic => "the sender passes neither SPF nor DKIM",
            Self::BudgetExceeded => "the sender's domain has used up its budget of bounces",
            Self::ShareFull => "waiting bounces have used up their share of the spool",
            Self::NotStored => "it could not be stored",
            Self::Requeued => "the message had failed without one before",
        }
    }
}

/// Decides whether the sender gets a DSN about one recipient.
pub(crate) fn rule(input: BounceInput<'_>) -> Rule {
    use NoBounce::{NotCustomer, NotRequested, NullSender, OwnAddress};
    let external = DsnRestrictions { headers_only: true, budgeted: true };
    let customer = DsnRestrictions { headers_only: false, budgeted: false };
    match input {
        BounceInput { sender: None, .. } => Rule::Suppress(NullSender),
        BounceInput { is_own: true, .. } => Rule::Suppress(OwnAddress),
        BounceInput { cause, recipient, .. } if !is_requested(cause, recipient.notify) => {
            Rule::Suppress(NotRequested)
        }
        BounceInput { is_customer: true, .. } => Rule::SendIfAuthentic(customer),
        BounceInput { cause, non_customers, .. } => match (cause, non_customers) {
            (Cause::Relayed, _) => Rule::Suppress(NotCustomer),
            (_, NonCustomerBounces::Send) => {
                Rule::Send(DsnRestrictions { headers_only: false, ..external })
            }
            (Cause::Expired, _) | (_, NonCustomerBounces::Verified) => {
                Rule::SendIfAuthentic(external)
            }
            (Cause::Rejected | Cause::Delayed, NonCustomerBounces::Suppress) => {
                Rule::Suppress(NotCustomer)
            }
        },
    }
}

/// Returns whether the NOTIFY parameter requests a DSN for `cause`. Without NOTIFY, failures are
/// reported, and delays may be (RFC 3461 section 4.1).
fn is_requested(cause: Cause, notify: Option<Notify>) -> bool {
    match (cause, notify) {
        (Cause::Relayed, notify) => notify.is_some_and(|notify| notify.success),
        (_, None) => true,
        (Cause::Delayed, Some(notify)) => notify.delay,
        (Cause::Rejected | Cause::Expired, Some(notify)) => notify.failure,
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::Address;

    use super::*;

    const CUSTOMER: Rule =
        Rule::SendIfAuthentic(DsnRestrictions { headers_only: false, budgeted: false });
    const EXTERNAL: Rule =
        Rule::SendIfAuthentic(DsnRestrictions { headers_only: true, budgeted: true });

    fn address() -> Address {
        Address::parse("a@acme.test", false).unwrap()
    }

    fn recipient(notify: Option<Notify>) -> Recipient {
        Recipient { notify, ..Recipient::new(address()) }
    }

    #[test]
    fn senders_are_notified_according_to_the_policy() {
        use Cause::{Delayed, Expired, Rejected, Relayed};
        use NoBounce::NotCustomer;
        use NonCustomerBounces::{Send, Suppress, Verified};
        let anybody = Rule::Send(DsnRestrictions { headers_only: false, budgeted: true });
        let sender = Some(address());
        let success = recipient(Some(Notify { success: true, failure: true, delay: true }));
        for (cause, is_customer, non_customers, expected) in [
            (Rejected, true, Suppress, CUSTOMER),
            (Expired, true, Suppress, CUSTOMER),
            (Delayed, true, Suppress, CUSTOMER),
            (Relayed, true, Suppress, CUSTOMER),
            (Rejected, true, Send, CUSTOMER),
            (Expired, true, Send, CUSTOMER),
            (Rejected, false, Suppress, Rule::Suppress(NotCustomer)),
            (Rejected, false, Verified, EXTERNAL),
            (Rejected, false, Send, anybody),
            (Expired, false, Suppress, EXTERNAL),
            (Expired, false, Send, anybody),
            (Delayed, false, Suppress, Rule::Suppress(NotCustomer)),
            (Delayed, false, Verified, EXTERNAL),
            (Delayed, false, Send, anybody),
            (Relayed, false, Send, Rule::Suppress(NotCustomer)),
        ] {
            let (sender, recipient, is_own) = (&sender, &success, false);
            let input =
                BounceInput { cause, sender, recipient, is_own, is_customer, non_customers };
            assert_eq!(rule(input), expected, "{input:?}");
            let none = BounceInput { sender: &None, ..input };
            assert_eq!(rule(none), Rule::Suppress(NoBounce::NullSender));
            let own = BounceInput { is_own: true, ..input };
            assert_eq!(rule(own), Rule::Suppress(NoBounce::OwnAddress));
        }
    }

    #[test]
    fn the_notify_parameter_is_respected() {
        let only = |success, failure, delay| Some(Notify { success, failure, delay });
        for (notify, failed, late, relayed) in [
            (None, true, true, false),
            (Some(Notify::NEVER), false, false, false),
            (only(true, false, false), false, false, true),
            (only(false, true, false), true, false, false),
            (only(false, false, true), false, true, false),
        ] {
            assert_eq!(is_requested(Cause::Rejected, notify), failed, "{notify:?}");
            assert_eq!(is_requested(Cause::Expired, notify), failed, "{notify:?}");
            assert_eq!(is_requested(Cause::Delayed, notify), late, "{notify:?}");
            assert_eq!(is_requested(Cause::Relayed, notify), relayed, "{notify:?}");
        }
        let sender = Some(address());
        let recipient = recipient(Some(Notify::NEVER));
        let input = BounceInput {
            cause: Cause::Rejected,
            sender: &sender,
            recipient: &recipient,
            is_own: false,
            is_customer: true,
            non_customers: NonCustomerBounces::Send,
        };
        assert_eq!(rule(input), Rule::Suppress(NoBounce::NotRequested));
    }
}
