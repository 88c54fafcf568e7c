//! The values of a domain. The command line, the API, `export` and `apply` all use this one type,
//! so that what can be read can be written.

use std::sync::LazyLock;

use clap::Args;
use mxfleet_cluster::{
    Domain, FilterPolicy, RecipientPolicy, Route, SenderRule, SmtpOptions, State, render_duration,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::own::{Own, present};

const TRUST: &str = "Servers that trust this fleet";

macro_rules! values {
    ($($(#[$($about:tt)*])* $field:ident: $type:ty,)*) => {
        /// Values of a domain. One that is absent stays as it is; `null` restores its default.
        #[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
        #[serde(default)]
        pub struct DomainValues {$(
            $(#[$($about)*])*
            #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
            pub $field: Option<Own<$type>>,
        )*}

        impl DomainValues {
            /// The names of the fields, in the order in which people see them.
            pub const FIELDS: &[&str] = &[$(stringify!($field)),*];

            /// The values that differ from the other ones.
            #[must_use]
            pub fn unlike(&self, other: &Self) -> Self {
                Self {$(
                    $field: self.$field.as_ref().filter(|_| self.$field != other.$field).cloned(),
                )*}
            }
        }
    };
}

values! {
    /// ID of the customer that owns the domain
    #[arg(long)]
    customer: String,
    /// Customer's mail servers in order of preference, with `=` instead of `,` between servers of
    /// equal preference; `mx` if the fleet is the backup MX: the MX hosts preferred to it; or
    /// `mx:NAME[:PORT]`: the MX hosts of another name
    #[arg(long, value_name = "HOST:PORT,...")]
    route: String,
    /// Instead of a route: another domain of the customer. Mail goes to the recipients with the
    /// same local parts there, with the options of that domain
    #[arg(long, value_name = "DOMAIN", conflicts_with = "route")]
    alias_of: String,
    /// TLS to the servers: `opportunistic`, `encrypt` (any certificate), `require` (a valid
    /// certificate) or `pinned:NAME[,NAME]` (a valid certificate for one of these names)
    #[arg(long, value_name = "POLICY")]
    tls: String,
    /// Maximum number of connections from all hosts together to each of the domain's servers; 0
    /// restores the setting delivery.connections_max
    #[arg(long, value_name = "COUNT")]
    connections_max: u32,
    /// Whether its mail is copied to a second host before it is accepted: `off`, `prefer` or
    /// `require`; `default` restores the setting spool.copies
    #[arg(long, value_name = "RULE")]
    copies: String,
    /// SMTP extensions not to use, even if the servers announce them: `none`, or a comma-separated
    /// list of `pipelining`, `dsn`, `size`, `8bitmime`, `smtputf8`, `starttls` and `ehlo`
    #[arg(long, value_name = "LIST")]
    without: String,
    /// Envelope sender of relayed mail: `plain` is the original one. `verp` is an address of the
    /// fleet, which then receives the server's bounces and blacklists unknown recipients
    #[arg(long, value_name = "KIND")]
    return_path: String,
    /// Keep undelivered mail for longer than the setting queue.lifetime; 0s restores it
    #[arg(long, value_name = "DURATION")]
    queue_lifetime: String,
    /// Host an MTA-STS policy for the domain: `off`, `testing` (senders only report problems) or
    /// `enforce` (they deliver only with TLS and a valid certificate). `domain show` has the two
    /// DNS records that the customer must add
    #[arg(long, value_name = "MODE")]
    mta_sts: String,
    /// Send the address of the original client to the domain's servers with XCLIENT
    #[arg(long, value_name = "ON|OFF", help_heading = TRUST)]
    xclient: bool,
    /// Send the address of the original client with the PROXY protocol, version 2
    #[arg(long, value_name = "ON|OFF", help_heading = TRUST)]
    proxy_protocol: bool,
    /// Present the host's certificate in the TLS handshake
    #[arg(long, value_name = "ON|OFF", help_heading = TRUST)]
    client_certificate: bool,
    /// Whether recipients are blacklisted when the domain's servers keep rejecting them
    #[arg(long, value_name = "ON|OFF", help_heading = "Recipients")]
    blacklist: bool,
    /// Rejections before a recipient is blacklisted; 0 restores the setting blacklist.threshold
    #[arg(long, value_name = "COUNT", help_heading = "Recipients")]
    blacklist_threshold: u64,
    /// How long a rejection counts; 0s restores the setting blacklist.window
    #[arg(long, value_name = "DURATION", help_heading = "Recipients")]
    blacklist_window: String,
    /// How long a recipient stays blacklisted; 0s restores the setting blacklist.hold
    #[arg(long, value_name = "DURATION", help_heading = "Recipients")]
    blacklist_hold: String,
    /// `callout` asks the domain's servers whether a recipient exists before mail is accepted;
    /// `off` does not. With a recipient list, they are asked only about those that it lacks
    #[arg(long, value_name = "HOW", help_heading = "Recipients")]
    verify: String,
    /// Who is accepted while the domain's servers are down: `all`, or `known` for recipients that
    /// received mail before and a few others per hour. The rest is deferred
    #[arg(long, value_name = "WHO", help_heading = "Recipients")]
    outage_recipients: String,
    /// What happens to spam: `reject`, `tag` or `off`; `default` restores the setting filter.mode
    #[arg(long, value_name = "MODE", help_heading = "Spam")]
    filter: String,
    /// What happens to mail while a filter does not work: `accept` or `defer`; `default` restores
    /// the setting filter.on_failure
    #[arg(long, value_name = "RULE", help_heading = "Spam")]
    filter_failure: String,
    /// Minimum Rspamd score at which a message is marked as spam; 0 uses Rspamd's own threshold
    #[arg(long, value_name = "SCORE", help_heading = "Spam")]
    tag_score: String,
    /// Minimum Rspamd score at which a message is rejected; 0 uses Rspamd's own threshold
    #[arg(long, value_name = "SCORE", help_heading = "Spam")]
    reject_score: String,
    /// All senders whose mail is never treated as spam
    #[arg(skip)]
    allowed_senders: Vec<String>,
    /// All senders whose mail is rejected
    #[arg(skip)]
    blocked_senders: Vec<String>,
    /// All valid recipients: local parts and patterns. Without a list, mail to any recipient is
    /// accepted. Lists of domains leave it out
    #[arg(skip)]
    recipients: Vec<String>,
}

/// The values of a domain that has none of its own.
pub static DEFAULTS: LazyLock<DomainValues> = LazyLock::new(|| DomainValues {
    customer: Own::given(None),
    route: Own::given(None),
    ..DomainValues::with_list(&State::default(), &Domain::new("", "", Route::Mx))
});

impl DomainValues {
    /// All values of a domain.
    pub(in super::super) fn with_list(state: &State, domain: &Domain) -> Self {
        let list = state.recipients().list(&domain.name);
        let entries = list.map(|list| list.iter().map(str::to_owned).collect());
        Self { recipients: Own::given(entries), ..Self::of(state, domain) }
    }

    /// All values but the recipients. A new field of a domain does not compile until it is here.
    pub(crate) fn of(state: &State, domain: &Domain) -> Self {
        let Domain {
            name,
            customer,
            route,
            tls,
            connections_max,
            copies,
            smtp,
            recipients,
            filter,
        } = domain;
        let SmtpOptions { without, xclient, proxy_protocol, client_certificate } = *smtp;
        let RecipientPolicy { blacklist_off, threshold, window_ms, hold_ms, verify } = *recipients;
        let FilterPolicy { mode, on_failure, tag_score, reject_score, senders } = filter;
        let text = |text: Option<&str>| Own::given(text.map(str::to_owned));
        let duration = |ms: Option<u64>| Own::given(ms.map(render_duration));
        let score =
            |tenths: &Option<u32>| Own::given(tenths.map(|t| format!("{}.{}", t / 10, t % 10)));
        let senders = |wanted: SenderRule| {
            let rules = senders.iter().filter(|(_, rule)| **rule == wanted);
            Own::given(rules.map(|(sender, _)| sender.clone()).collect::<Vec<_>>())
        };
        let uses_verp = state.return_paths().uses_verp(name);
        Self {
            customer: text(Some(customer)),
            route: Own::given(domain.alias_of().is_none().then(|| route.to_string())),
            alias_of: text(domain.alias_of()),
            tls: Own::given(tls.to_string()),
            connections_max: Own::given(*connections_max),
            copies: text(copies.map(|rule| rule.as_str())),
            without: Own::given(without.to_string()),
            return_path: text(Some(if uses_verp { "verp" } else { "plain" })),
            queue_lifetime: duration(state.incidents().waiting(name).lifetime_ms),
            mta_sts: Own::given(state.mta_sts().mode(name).to_string()),
            xclient: Own::given(xclient),
            proxy_protocol: Own::given(proxy_protocol),
            client_certificate: Own::given(client_certificate),
            blacklist: Own::given(!blacklist_off),
            blacklist_threshold: Own::given(threshold),
            blacklist_window: duration(window_ms),
            blacklist_hold: duration(hold_ms),
            verify: Own::given(verify.to_string()),
            outage_recipients: Own::given(state.recipients().during_outage(name).to_string()),
            filter: text(mode.map(|mode| mode.as_str())),
            filter_failure: text(on_failure.map(|rule| rule.as_str())),
            tag_score: score(tag_score),
            reject_score: score(reject_score),
            allowed_senders: senders(SenderRule::Allow),
            blocked_senders: senders(SenderRule::Block),
            recipients: None,
        }
    }
}
