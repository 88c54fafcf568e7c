//! The checks in the order of their execution.

use std::cell::OnceCell;

use mxfleet_base::smtp::{Address, Enhanced, Recipient, Reply, Role};
use mxfleet_cluster::{
    Cluster, CustomerStatus, Domain, FleetClock, State, Verification, domain_of, settings,
};
use mxfleet_reports::bounce::verp::{VerpToken, is_verp_token, signing_keys};

/// Hits of this check have a metric of their own.
pub(super) const BLACKLIST: &str = "blacklist";
pub(super) const CUSTOMER_ACTIVE: &str = "customer_active";
pub(super) const CALLOUT: &str = "callout";
pub(super) const LIST: &str = "recipient_list";
pub(super) const SERVED: &str = "served_domain";
const RETURN_PATH: &str = "return_path";
pub(super) const ROLE: &str = "role_address";

/// The input of the checks.
pub(super) struct CheckInput<'a> {
    /// Has the signing keys of return paths.
    pub(super) cluster: &'a Cluster,
    pub(super) state: &'a State,
    /// All names of this host.
    pub(super) own_names: &'a [String],
    /// A webhook receives alerts for mail to `trouble`.
    pub(super) has_webhook: bool,
    /// The address that the client gave. Replies name this one.
    pub(super) recipient: &'a Address,
    /// The recipient that it stands for.
    pub(super) to: &'a Recipient,
    /// The row of `to`, if it belongs to a customer. It is no alias.
    pub(super) row: Option<&'a Domain>,
    /// The key of `to`, computed when a check needs it.
    pub(super) key: OnceCell<String>,
    /// Entries expire by its latest time, even if this host's clock is years behind; return
    /// paths by its earliest, even if it is ahead.
    pub(super) clock: FleetClock,
}

impl CheckInput<'_> {
    pub(super) fn key(&self) -> &str {
        self.key.get_or_init(|| self.to.key())
    }
}

/// One check of a recipient.
pub(super) struct Check {
    /// The name in metrics, logs and `mxfleet explain rcpt`.
    pub(super) name: &'static str,
    /// Returns the reply if the recipient is rejected.
    pub(super) run: fn(&CheckInput<'_>) -> Option<Reply>,
    /// The result may change with the replicated state, for example when a domain is added. While
    /// the state is out of date, the rejection is temporary.
    pub(super) depends_on_state: bool,
}

impl Check {
    const fn of_state(name: &'static str, run: fn(&CheckInput<'_>) -> Option<Reply>) -> Self {
        Self { name, run, depends_on_state: true }
    }
}

/// All checks, in order.
pub(super) const CHECKS: &[Check] = &[
    Check::of_state(RETURN_PATH, valid_return_path),
    Check::of_state(ROLE, role_has_reader),
    Check::of_state(SERVED, served_domain),
    Check { name: "relay_syntax", run: relay_syntax, depends_on_state: false },
    Check::of_state(CUSTOMER_ACTIVE, customer_active),
    Check::of_state(BLACKLIST, not_blacklisted),
    Check::of_state(LIST, on_recipient_list),
    Check::of_state(CALLOUT, known_to_server),
];

/// A return path needs our signature and must not be expired.
fn valid_return_path(input: &CheckInput<'_>) -> Option<Reply> {
    if !is_return_path(input) {
        return None;
    }
    let local_part = input.recipient.local_part();
    let Ok(keys) = signing_keys(input.cluster) else {
        let why = "the return path cannot be verified yet, try again later";
        return Some(rejection(450, Enhanced(4, 3, 0), input, why));
    };
    let forged = VerpToken::open_at(&keys, local_part, input.clock.earliest().secs()).err()?;
    Some(rejection(550, Enhanced(5, 7, 1), input, &format!("invalid return path: {forged}")))
}

/// Whether the address has the form of a return path. After the check above, it is a valid one.
pub(super) fn is_return_path(input: &CheckInput<'_>) -> bool {
    let recipient = input.recipient;
    is_verp_token(recipient.local_part())
        && input.own_names.iter().any(|name| name == recipient.domain())
}

/// Mail to role addresses is deferred while no operators are configured. Mail to `postmaster` must
/// be accepted (RFC 5321 section 4.5.1), and is kept in the queue.
fn role_has_reader(input: &CheckInput<'_>) -> Option<Reply> {
    let role = role(input)?;
    let is_accepted = role == Role::Postmaster
        || has_reader(input.state, input.own_names, input.has_webhook, role);
    (!is_accepted)
        .then(|| rejection(450, Enhanced(4, 3, 5), input, "no operators are configured yet"))
}

/// The role of a recipient at the service's domain, at this host or at an MX name. Customers'
/// domains have none.
pub(super) fn role(input: &CheckInput<'_>) -> Option<Role> {
    if input.row.is_some() {
        return None;
    }
    let role = Role::of(input.recipient)?;
    is_own(input.state, input.own_names, input.recipient.domain()).then_some(role)
}

/// Whether a domain is that of the service or of a host.
pub(super) fn is_own(state: &State, own_names: &[String], domain: &str) -> bool {
    state.settings().service_domain() == Some(domain) || is_host(state, own_names, domain)
}

/// Whether a domain is a name of this host, an MX name or the domain of test messages, whose sender
/// some servers verify.
pub(super) fn is_host(state: &State, own_names: &[String], domain: &str) -> bool {
    own_names.iter().any(|name| name == domain)
        || state.names().get(domain).is_some()
        || state.settings().get(settings::service::TEST_DOMAIN) == Some(domain)
}

/// Whether mail to this role reaches somebody: the webhook, or an operator with a mailbox
/// elsewhere.
pub(super) fn has_reader(
    state: &State,
    own_names: &[String],
    has_webhook: bool,
    role: Role,
) -> bool {
    let is_elsewhere = |operator: &str| {
        let at = domain_of(operator);
        !own_names.iter().any(|name| name.eq_ignore_ascii_case(at))
    };
    state.settings().operators().any(is_elsewhere) || (has_webhook && role == Role::Trouble)
}

/// The domain must belong to a customer. A subdomain needs a row of its own, or a wildcard.
fn served_domain(input: &CheckInput<'_>) -> Option<Reply> {
    if is_return_path(input) || role(input).is_some() {
        return None;
    }
    match input.row {
        Some(_) => None,
        None => Some(rejection(550, Enhanced(5, 7, 1), input, "relaying denied")),
    }
}

/// A local part such as `user%other` asks the customer's server to relay, and that server trusts us
/// (`allow_untrusted_routing` in Postfix).
fn relay_syntax(input: &CheckInput<'_>) -> Option<Reply> {
    let routed = input.recipient.local_part().bytes().any(|b| matches!(b, b'@' | b'%' | b'!'));
    routed.then(|| rejection(550, Enhanced(5, 7, 1), input, "no source routing"))
}

/// Mail for suspended customers is deferred.
fn customer_active(input: &CheckInput<'_>) -> Option<Reply> {
    match input.state.customers().get(&input.row?.customer)?.status {
        CustomerStatus::Active => None,
        CustomerStatus::Suspended => {
            Some(rejection(450, Enhanced(4, 2, 1), input, "mail for this domain is suspended"))
        }
    }
}

/// The recipient must not be blacklisted. `postmaster` never is (RFC 5321 section 4.5.1).
fn not_blacklisted(input: &CheckInput<'_>) -> Option<Reply> {
    let recipient = input.recipient;
    if recipient.is_postmaster() {
        return None;
    }
    let listed = input.state.blacklist().is_listed(input.key(), input.clock.latest())
        || input.blacklisted_mailbox().is_some();
    let text = || format!("<{recipient}>... too many failures for this recipient");
    listed.then(|| Reply::new(550, Enhanced(5, 7, 1), text()))
}

/// The recipient must be on the customer's recipient list, if there is one. With callouts the
/// server decides about the others, unless it accepts everybody.
fn on_recipient_list(input: &CheckInput<'_>) -> Option<Reply> {
    let list = input.list()?;
    let passes = input.recipient.is_postmaster()
        || input.is_on(list)
        || input.uses_callouts() && input.catch_all() != Some(true);
    (!passes).then(|| unknown(input.recipient))
}

/// A recent callout must not have found that the recipient is unknown.
fn known_to_server(input: &CheckInput<'_>) -> Option<Reply> {
    (verification(input) == Verification::Unknown).then(|| unknown(input.recipient))
}

/// The result of earlier callouts, in domains that use them. `postmaster` always exists.
pub(super) fn verification(input: &CheckInput<'_>) -> Verification {
    if !input.uses_callouts() || input.recipient.is_postmaster() {
        return Verification::Passes;
    }
    let is_listed = input.is_listed();
    if is_listed == Some(true) {
        return Verification::Passes;
    }
    match input.state.recipients().verification(input.key(), input.clock.latest()) {
        Verification::Unknown if input.outweighs_callout() => Verification::Passes,
        Verification::Unknown => Verification::Unknown,
        // Only a server that rejects somebody can overrule the list.
        _ if is_listed == Some(false) && input.catch_all() != Some(false) => Verification::Ask,
        Verification::Ask if !input.accepts_any_extension() => Verification::Ask,
        Verification::Ask | Verification::Passes => Verification::Passes,
    }
}

/// A temporary rejection in place of one that may be out of date.
pub(super) fn try_later(recipient: &Address) -> Reply {
    let text = format!("<{recipient}>: cannot be verified at the moment, try again later");
    Reply::new(450, Enhanced(4, 3, 2), text)
}

/// The text follows the examples of RFC 5321.
pub(super) fn unknown(recipient: &Address) -> Reply {
    Reply::new(550, Enhanced(5, 1, 1), format!("<{recipient}>... no such user here"))
}

fn rejection(code: u16, enhanced: Enhanced, input: &CheckInput<'_>, why: &str) -> Reply {
    Reply::new(code, enhanced, format!("<{}>: {why}", input.recipient))
}
