//! The recipient checks at RCPT, in the order in which they run.

use std::cell::OnceCell;

use mxfleet_base::smtp::{Address, Enhanced, Recipient, Reply, Role};
use mxfleet_reports::bounce::verp::{VerpToken, is_verp_token, signing_keys};
use mxfleet_state::customers::CustomerStatus;
use mxfleet_state::domains::Domain;
use mxfleet_state::recipients::Verification;
use mxfleet_state::{State, StateView, domain_of, settings};
use mxfleet_util::FleetClock;

/// The name of the blacklist check, whose hits have a metric of their own.
pub(super) const BLACKLIST: &str = "blacklist";
pub(super) const CUSTOMER_ACTIVE: &str = "customer_active";
pub(super) const CALLOUT: &str = "callout";
pub(super) const RECIPIENT_LIST: &str = "recipient_list";
pub(super) const SERVED_DOMAIN: &str = "served_domain";
const RETURN_PATH: &str = "return_path";
pub(super) const ROLE: &str = "role_address";

/// Everything that the checks need to decide about one recipient.
pub(super) struct CheckInput<'a> {
    /// The view, which decrypts the signing keys of return paths.
    pub(super) view: &'a dyn StateView,
    pub(super) state: &'a State,
    /// All names of this host.
    pub(super) own_names: &'a [String],
    /// The address that the client gave, which is the one that replies quote.
    pub(super) recipient: &'a Address,
    /// The recipient that the client's address resolves to.
    pub(super) to: &'a Recipient,
    /// The domain row of `to`, if it belongs to a customer. The row is never an alias.
    pub(super) row: Option<&'a Domain>,
    /// The key of `to` in the blacklist and the callout cache, computed when a check first needs
    /// it.
    pub(super) key: OnceCell<String>,
    /// The fleet's clock. Table entries expire by its latest time, even if this host's clock is
    /// years behind. Return paths expire by its earliest time, even if this host's clock is ahead.
    pub(super) clock: FleetClock,
}

impl CheckInput<'_> {
    pub(super) fn key(&self) -> &str {
        self.key.get_or_init(|| self.to.key())
    }
}

/// One check of a recipient.
pub(super) struct Check {
    /// The name of the check in metrics, logs and `mxfleet explain rcpt`.
    pub(super) name: &'static str,
    /// Returns the reply if the recipient is rejected.
    pub(super) run: fn(&CheckInput<'_>) -> Option<Reply>,
    /// Whether the result may change with the replicated state, for example when a domain is added.
    /// While the state is out of date, such a check rejects only temporarily.
    pub(super) depends_on_state: bool,
}

impl Check {
    const fn state_dependent(
        name: &'static str,
        run: fn(&CheckInput<'_>) -> Option<Reply>,
    ) -> Self {
        Self { name, run, depends_on_state: true }
    }
}

/// All recipient checks, in the order in which they run.
pub(super) const CHECKS: &[Check] = &[
    Check::state_dependent(RETURN_PATH, valid_return_path),
    Check::state_dependent(ROLE, role_has_reader),
    Check::state_dependent(SERVED_DOMAIN, served_domain),
    Check { name: "relay_syntax", run: relay_syntax, depends_on_state: false },
    Check::state_dependent(CUSTOMER_ACTIVE, customer_active),
    Check::state_dependent(BLACKLIST, not_blacklisted),
    Check::state_dependent(RECIPIENT_LIST, on_recipient_list),
    Check::state_dependent(CALLOUT, known_to_server),
];

/// Rejects a return path that lacks our signature or has expired.
fn valid_return_path(input: &CheckInput<'_>) -> Option<Reply> {
    if !is_return_path(input) {
        return None;
    }
    let local_part = input.recipient.local_part();
    let Ok(keys) = signing_keys(input.view) else {
        let why = "the return path cannot be verified yet, try again later";
        return Some(rejection(450, Enhanced(4, 3, 0), input, why));
    };
    let forged = VerpToken::open_at(&keys, local_part, input.clock.earliest().secs()).err()?;
    Some(rejection(550, Enhanced(5, 7, 1), input, &format!("invalid return path: {forged}")))
}

/// Returns whether the address has the form of one of our return paths. `valid_return_path` checks
/// the signature.
pub(super) fn is_return_path(input: &CheckInput<'_>) -> bool {
    let recipient = input.recipient;
    is_verp_token(recipient.local_part())
        && input.own_names.iter().any(|name| name == recipient.domain())
}

/// Defers mail to role addresses while no operators are configured. Mail to `postmaster` must be
/// accepted (RFC 5321 section 4.5.1), and is kept in the queue.
fn role_has_reader(input: &CheckInput<'_>) -> Option<Reply> {
    let role = role(input)?;
    let is_accepted = role == Role::Postmaster || has_reader(input.state, input.own_names);
    (!is_accepted)
        .then(|| rejection(450, Enhanced(4, 3, 5), input, "no operators are configured yet"))
}

/// Returns the role of a recipient at the service's domain, at this host or at an MX name.
/// Customers' domains have no role addresses.
pub(super) fn role(input: &CheckInput<'_>) -> Option<Role> {
    if input.row.is_some() {
        return None;
    }
    let role = Role::of(input.recipient)?;
    is_own_domain(input.state, input.own_names, input.recipient.domain()).then_some(role)
}

/// Returns whether `domain` is the service's domain or the name of a host.
pub(super) fn is_own_domain(state: &State, own_names: &[String], domain: &str) -> bool {
    state.settings().service_domain() == Some(domain) || is_host(state, own_names, domain)
}

/// Returns whether `domain` is a name of this host, an MX name, or the domain of test messages,
/// whose sender some servers verify.
pub(super) fn is_host(state: &State, own_names: &[String], domain: &str) -> bool {
    own_names.iter().any(|name| name == domain)
        || state.names().get(domain).is_some()
        || state.settings().get(settings::service::TEST_DOMAIN) == Some(domain)
}

/// Returns whether mail to role addresses reaches an operator with a mailbox elsewhere.
pub(super) fn has_reader(state: &State, own_names: &[String]) -> bool {
    let is_elsewhere = |operator: &str| {
        let at = domain_of(operator);
        !own_names.iter().any(|name| name.eq_ignore_ascii_case(at))
    };
    state.settings().operators().any(is_elsewhere)
}

/// Rejects a recipient whose domain belongs to no customer. A subdomain needs a row of its own, or
/// a wildcard.
fn served_domain(input: &CheckInput<'_>) -> Option<Reply> {
    if is_return_path(input) || role(input).is_some() {
        return None;
    }
    match input.row {
        Some(_) => None,
        None => Some(rejection(550, Enhanced(5, 7, 1), input, "relaying denied")),
    }
}

/// Rejects source routing such as `user%other`, which asks the customer's server to relay. That
/// server trusts us, and might comply (see `allow_untrusted_routing` in Postfix).
fn relay_syntax(input: &CheckInput<'_>) -> Option<Reply> {
    let routed = input.recipient.local_part().bytes().any(|b| matches!(b, b'@' | b'%' | b'!'));
    routed.then(|| rejection(550, Enhanced(5, 7, 1), input, "no source routing"))
}

/// Defers mail for suspended customers.
fn customer_active(input: &CheckInput<'_>) -> Option<Reply> {
    match input.state.customers().get(&input.row?.customer)?.status {
        CustomerStatus::Active => None,
        CustomerStatus::Suspended => {
            Some(rejection(450, Enhanced(4, 2, 1), input, "mail for this domain is suspended"))
        }
    }
}

/// Rejects a blacklisted recipient. `postmaster` is exempt (RFC 5321 section 4.5.1).
fn not_blacklisted(input: &CheckInput<'_>) -> Option<Reply> {
    let recipient = input.recipient;
    if recipient.is_postmaster() {
        return None;
    }
    let listed = input.state.blacklist().is_listed(input.key(), input.clock.latest())
        || input.is_mailbox_blacklisted();
    let text = || format!("<{recipient}>... too many failures for this recipient");
    listed.then(|| Reply::new(550, Enhanced(5, 7, 1), text()))
}

/// Rejects a recipient that the domain's recipient list lacks. If callouts are enabled, the server
/// decides about such recipients instead, unless it is a catch-all.
fn on_recipient_list(input: &CheckInput<'_>) -> Option<Reply> {
    let list = input.recipient_list()?;
    let passes = input.recipient.is_postmaster()
        || input.is_on(list)
        || input.uses_callouts() && input.catch_all() != Some(true);
    (!passes).then(|| no_such_user(input.recipient))
}

/// Rejects a recipient that a recent callout found to be unknown.
fn known_to_server(input: &CheckInput<'_>) -> Option<Reply> {
    (verification(input) == Verification::Unknown).then(|| no_such_user(input.recipient))
}

/// Returns what earlier callouts show about the recipient, in domains that use callouts.
/// `postmaster` always exists.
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
        // Only a server that is known not to be a catch-all can overrule the recipient list.
        _ if is_listed == Some(false) && input.catch_all() != Some(false) => Verification::Ask,
        Verification::Ask if !input.accepts_any_extension() => Verification::Ask,
        Verification::Ask | Verification::Passes => Verification::Passes,
    }
}

/// Returns the temporary reply that replaces a rejection based on an outdated state.
pub(super) fn try_later(recipient: &Address) -> Reply {
    let text = format!("<{recipient}>: cannot be verified at the moment, try again later");
    Reply::new(450, Enhanced(4, 3, 2), text)
}

/// Returns the "no such user" reply, worded as in the examples of RFC 5321.
pub(super) fn no_such_user(recipient: &Address) -> Reply {
    Reply::new(550, Enhanced(5, 1, 1), format!("<{recipient}>... no such user here"))
}

fn rejection(code: u16, enhanced: Enhanced, input: &CheckInput<'_>, why: &str) -> Reply {
    Reply::new(code, enhanced, format!("<{}>: {why}", input.recipient))
}
