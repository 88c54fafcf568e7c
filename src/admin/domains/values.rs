//! The values of a domain. The command line, the API, `export` and `apply` all use this one type,
//! so that what can be read can be written.

use std::sync::LazyLock;
use std::time::Duration;

use clap::Args;
use mxfleet_state::domains::{Domain, DomainOptions, OptionValue};
use mxfleet_state::senders::SenderRule;
use mxfleet_state::{Route, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::own::{Own, present};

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
            /// The names of the fields, in display order.
            pub const FIELDS: &[&str] = &[$(stringify!($field)),*];

            /// Returns these values, with absent fields filled in from `other`.
            pub(crate) fn or(self, other: Self) -> Self {
                Self {$($field: self.$field.or(other.$field),)*}
            }

            /// Returns only the values that differ from `other`.
            #[must_use]
            pub fn unlike(&self, other: &Self) -> Self {
                Self {$(
                    $field: self.$field.as_ref().filter(|_| self.$field != other.$field).cloned(),
                )*}
            }
        }
    };
}

macro_rules! with_options { ($(
    $(#[doc = $help:literal])* [$($clap:tt)*]
    $name:ident: $type:ty = $default:expr $(, check: $check:expr)? $(, since: $since:literal)?;
)*) => {
impl DomainValues {
    fn of_options(options: &DomainOptions) -> Self {
        Self { $($name: Some(Own(options.$name.plain())),)* ..Self::default() }
    }

    /// Returns the options that are given, as the names and texts that [`DomainOptions::set`]
    /// takes.
    pub(super) fn options(&self) -> impl Iterator<Item = (&'static str, String)> {
        [$(self.$name.as_ref().map(|value| (stringify!($name), text(value)))),*]
            .into_iter()
            .flatten()
    }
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
    /// Give the customer this name although it overlaps one of another customer, whose mail it may
    /// then receive. Only admins can
    #[arg(long, value_name = "ON|OFF", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "on")]
    allow_overlap: bool,
    $(
        $(#[doc = $help])*
        #[arg(long, $($clap)*)]
        $name: <$type as OptionValue>::Plain,
    )*
    /// All senders whose mail is not treated as spam, if SPF or DKIM confirms them
    #[arg(skip)]
    allowed_senders: Vec<String>,
    /// All senders whose mail is rejected
    #[arg(skip)]
    blocked_senders: Vec<String>,
    /// All valid recipients: local parts and patterns. Without a list, mail to any recipient is
    /// accepted. Lists of domains leave it out
    #[arg(skip)]
    recipients: Vec<String>,
    /// All recipients that take the second route: local parts and patterns. Lists of domains leave
    /// it out
    #[arg(skip)]
    second_recipients: Vec<String>,
}}}

mxfleet_state::domain_options!(with_options);

fn text(Own(value): &Own<impl ToString>) -> String {
    value.as_ref().map_or_else(|| DomainOptions::DEFAULT.to_owned(), ToString::to_string)
}

/// The default values of a domain.
pub static DEFAULTS: LazyLock<DomainValues> = LazyLock::new(|| DomainValues {
    customer: Own::given(None),
    route: Own::given(None),
    ..DomainValues::with_list(&State::default(), &Domain::new("", "", Route::Mx))
});

impl DomainValues {
    /// Returns all values of a domain, including its recipient lists and `allow_overlap`.
    pub(in super::super) fn with_list(state: &State, domain: &Domain) -> Self {
        let list = state.recipients().list(&domain.name);
        let entries = list.map(|list| list.iter().map(str::to_owned).collect());
        let allow_overlap =
            Own::given(state.domains().overlap(&domain.name, domain.owner).is_some());
        let second = state.domains().own_routes(domain).nth(1).map(|route| {
            let list = state.recipients().list(&route.name);
            Vec::from_iter(list.iter().flat_map(|list| list.iter()).map(str::to_owned))
        });
        let (recipients, second_recipients) = (Own::given(entries), Own::given(second));
        Self { allow_overlap, recipients, second_recipients, ..Self::of(domain) }
    }

    /// Returns the values stored in a domain's own row, which excludes the recipient lists. Of an
    /// alias, only the values that have an effect are returned.
    pub fn of(domain: &Domain) -> Self {
        let mut alias = Domain::new(&domain.name, &domain.customer, domain.route.clone());
        alias.options.mta_sts = domain.options.mta_sts;
        let domain = if domain.alias_of().is_some() { &alias } else { domain };
        let senders = |wanted: SenderRule| {
            let rules = domain.senders.iter().filter(|(_, rule)| **rule == wanted);
            Own::given(rules.map(|(sender, _)| sender.clone()).collect::<Vec<_>>())
        };
        Self {
            customer: Own::given(domain.customer.clone()),
            route: Own::given(domain.alias_of().is_none().then(|| domain.route.to_string())),
            alias_of: Own::given(domain.alias_of().map(str::to_owned)),
            allowed_senders: senders(SenderRule::Allow),
            blocked_senders: senders(SenderRule::Block),
            ..Self::of_options(&domain.options)
        }
    }
}
