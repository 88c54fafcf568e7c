//! Calls about customers' domains.

mod changes;
mod incidents;
mod onboarding;
mod ownership;
mod recipients;
mod rows;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use mxfleet_cluster::DomainCommand;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::incidents::{IncidentRow, MaintenanceRow};
pub use self::onboarding::OnboardingRow;
pub use self::ownership::OwnershipRow;
pub use self::recipients::RecipientListRow;
use self::rows::domain_row;
pub use self::rows::{Blacklisting, DomainRow, RecipientCheck, WorkaroundRow, rows_of_customer};
use super::answer::answers;
use super::protocol::{ApiError, CallOptions, Changed};
use super::time::parse;
use super::{Admin, Answer, domain_name};
use crate::base::smtp::Destination;
use crate::delivery::client::Hop;

/// Calls about domains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum DomainCall {
    /// Add a domain
    #[command(mut_arg("customer", |arg| arg.required(true)))]
    #[command(mut_arg("route", |arg| arg.required(true)))]
    #[command(after_help = "Examples:\n  \
        mxfleet domain add acme.test --customer acme --route mail.acme.test:25\n  \
        mxfleet domain add acme.test --customer acme --route mx --tls require")]
    Add {
        /// The domain
        #[command(flatten)]
        #[serde(flatten)]
        domain: NewDomain,
        /// Its valid recipients
        #[command(flatten)]
        #[serde(flatten)]
        recipients: RecipientFile,
    },
    /// List all domains
    List,
    /// Show one domain
    Show {
        /// The domain
        name: String,
    },
    /// Change a domain
    #[command(after_help = "Examples:\n  \
        mxfleet domain set acme.test --recipients users.txt\n  \
        mxfleet domain set acme.test --verify callout")]
    Set(DomainSet),
    /// Schedule maintenance of a domain's servers: its mail stays queued, and no alerts are sent
    #[command(after_help = "Examples:\n  \
        mxfleet domain maintenance acme.test --ends 4h\n  \
        mxfleet domain maintenance acme.test --starts 7d --ends 8d\n  \
        mxfleet domain maintenance acme.test --over")]
    Maintenance {
        /// The domain
        name: String,
        /// Start; now by default
        #[arg(long = "starts", value_name = "TIME", value_parser = parse)]
        starts_ms: Option<u64>,
        /// End
        #[arg(long = "ends", value_name = "TIME", value_parser = parse)]
        #[arg(required_unless_present = "over")]
        ends_ms: Option<u64>,
        /// End or cancel the maintenance, and deliver now
        #[arg(long, conflicts_with_all = ["starts_ms", "ends_ms"])]
        #[serde(default)]
        over: bool,
    },
    /// Show the valid recipients of a domain, or add and remove some
    #[command(after_help = "Examples:\n  \
        mxfleet domain recipients acme.test\n  \
        mxfleet domain recipients acme.test --add jane --add 'sales-*' --remove bob\n\n\
        `mxfleet domain set NAME --recipients FILE` replaces the whole list.")]
    Recipients {
        /// The domain
        name: String,
        /// Recipient to add: `jane`, `jane@acme.test` or a pattern; may be repeated
        #[arg(long, value_name = "RECIPIENT")]
        #[serde(default)]
        add: Vec<String>,
        /// Recipient or pattern to remove; may be repeated
        #[arg(long, value_name = "RECIPIENT")]
        #[serde(default)]
        remove: Vec<String>,
        /// The whole list, one recipient a line.
        #[arg(skip)]
        entries: Option<Vec<String>>,
    },
    /// Show how the domain's mail servers must be configured to accept our mail, and test them
    ///
    /// Mail servers see the addresses of this fleet instead of the sender's, and reject legitimate
    /// mail until they trust them. This lists the addresses, with steps for common servers. Give
    /// the text to the customer, who also finds it on the page /help/delivery.
    #[command(after_help = "Examples:\n  \
        mxfleet domain onboarding acme.test\n  \
        mxfleet domain onboarding acme.test --server postfix\n  \
        mxfleet domain onboarding acme.test --test jane")]
    Onboarding {
        /// The domain
        name: String,
        /// Show only the steps for this server, such as `postfix` or `microsoft-365`
        #[arg(long, value_name = "SERVER")]
        #[serde(default)]
        server: Option<String>,
        /// Send a test message to this recipient, from a sender whose SPF record allows no server,
        /// and show the reply. Ask the customer first. Without a value: postmaster
        #[arg(long, value_name = "RECIPIENT", num_args = 0..=1)]
        #[arg(default_missing_value = "postmaster")]
        #[serde(default)]
        test: Option<String>,
    },
    /// Remove a domain, so that mail to it is rejected
    #[command(after_help = "Deliver or delete queued mail first (`mxfleet queue list --domain \
        NAME`). Otherwise it is bounced after queue.lifetime.")]
    Remove {
        /// The domain
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        #[serde(skip)]
        yes: bool,
    },
    /// Add or change many domains from a CSV file
    #[command(after_help = "The first line names the columns: name,customer,route and optionally \
        tls,connections_max,blacklist,blacklist_threshold,blacklist_window,blacklist_hold,verify. \
        A missing value sets the default, even if the domain exists and has another value. If a \
        line has an error, nothing is changed.\n\n\
        Example:\n  name,customer,route\n  acme.test,acme,mail.acme.test:25\n\n\
        If the import is interrupted, repeat it with the --request-id that it printed.")]
    Import {
        /// The CSV file
        #[serde(skip)]
        file: PathBuf,
        /// The file is sent in parts, which change nothing until they are committed. This is the
        /// request ID of the commit, in hexadecimal.
        #[arg(skip)]
        import: String,
        /// The number of this part, counted from 0.
        #[arg(skip)]
        part: u32,
        /// The domains in this part.
        #[arg(skip)]
        domains: Vec<NewDomain>,
    },
    /// Apply all parts of an import, or none.
    #[command(skip)]
    Commit {
        /// As in `Import`.
        import: String,
        /// The number of parts.
        parts: u32,
    },
}

/// A domain to add, or to change to these values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NewDomain {
    /// The domain
    pub name: String,
    /// Its values; customer and route are required.
    #[command(flatten)]
    #[serde(flatten)]
    pub options: DomainOptions,
}

/// Changes to a domain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct DomainSet {
    /// The domain
    pub name: String,
    /// New values.
    #[command(flatten)]
    #[serde(flatten)]
    pub options: DomainOptions,
    /// A new recipient list.
    #[command(flatten)]
    #[serde(flatten)]
    pub recipients: RecipientFile,
    /// Remove the recipient list, so that mail to any recipient is accepted again
    #[arg(long, conflicts_with = "recipients", help_heading = "Recipients")]
    #[serde(default)]
    pub no_recipients: bool,
    /// Envelope sender of relayed mail
    #[arg(long, value_name = "KIND")]
    pub return_path: Option<ReturnPath>,
    /// Keep undelivered mail for longer than the setting queue.lifetime; 0s restores it
    #[arg(long, value_name = "DURATION")]
    pub queue_lifetime: Option<String>,
}

/// Values of a domain. Absent ones keep their value, or have their default in a new domain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(default)]
pub struct DomainOptions {
    /// ID of the customer that owns the domain
    #[arg(long)]
    pub customer: Option<String>,
    /// Customer's mail servers in order of preference, with `=` instead of `,` between servers of
    /// equal preference; or `mx` if the fleet is the backup MX: the MX hosts preferred to it
    #[arg(long, value_name = "HOST:PORT,...")]
    pub route: Option<String>,
    /// TLS to these servers: `opportunistic`, `require` (a valid certificate) or
    /// `pinned:NAME[,NAME]` (a valid certificate for one of these names)
    #[arg(long, value_name = "POLICY")]
    pub tls: Option<String>,
    /// Maximum number of connections from all hosts together to each of the domain's servers; 0
    /// restores the setting delivery.connections_max
    #[arg(long, value_name = "COUNT")]
    pub connections_max: Option<u32>,
    /// Whether its mail is copied to a second host before it is accepted: `off`, `prefer` or
    /// `require`; `default` restores the setting spool.copies
    #[arg(long, value_name = "RULE")]
    pub copies: Option<String>,
    /// SMTP extensions not to use, even if the servers announce them: `none`, or a comma-separated
    /// list of `pipelining`, `dsn`, `size`, `8bitmime`, `smtputf8`, `starttls` and `ehlo`
    #[arg(long, value_name = "LIST")]
    pub without: Option<String>,
    /// Send the address of the original client to the domain's servers with XCLIENT
    #[arg(long, value_name = "ON|OFF", help_heading = "Servers that trust this fleet")]
    pub xclient: Option<String>,
    /// Send the address of the original client with the PROXY protocol, version 2
    #[arg(long, value_name = "ON|OFF", help_heading = "Servers that trust this fleet")]
    pub proxy_protocol: Option<String>,
    /// Present the host's certificate in the TLS handshake
    #[arg(long, value_name = "ON|OFF", help_heading = "Servers that trust this fleet")]
    pub client_certificate: Option<String>,
    /// Whether recipients are blacklisted when the domain's servers keep rejecting them
    #[arg(long, value_name = "ON|OFF", help_heading = "Recipients")]
    pub blacklist: Option<String>,
    /// Rejections before a recipient is blacklisted; 0 restores the setting blacklist.threshold
    #[arg(long, value_name = "COUNT", help_heading = "Recipients")]
    pub blacklist_threshold: Option<u64>,
    /// How long a rejection counts; 0s restores the setting blacklist.window
    #[arg(long, value_name = "DURATION", help_heading = "Recipients")]
    pub blacklist_window: Option<String>,
    /// How long a recipient stays blacklisted; 0s restores the setting blacklist.hold
    #[arg(long, value_name = "DURATION", help_heading = "Recipients")]
    pub blacklist_hold: Option<String>,
    /// `callout` asks the domain's servers whether a recipient exists before mail is accepted;
    /// `off` does not
    #[arg(long, value_name = "HOW", help_heading = "Recipients")]
    pub verify: Option<String>,
    /// What happens to spam: `reject`, `tag` or `off`; `default` restores the setting filter.mode
    #[arg(long, value_name = "MODE", help_heading = "Spam")]
    pub filter: Option<String>,
    /// What happens to mail while a filter does not work: `accept` or `defer`; `default` restores
    /// the setting filter.on_failure
    #[arg(long, value_name = "RULE", help_heading = "Spam")]
    pub filter_failure: Option<String>,
    /// Minimum Rspamd score at which a message is marked as spam; 0 uses Rspamd's own threshold
    #[arg(long, value_name = "SCORE", help_heading = "Spam")]
    pub tag_score: Option<String>,
    /// Minimum Rspamd score at which a message is rejected; 0 uses Rspamd's own threshold
    #[arg(long, value_name = "SCORE", help_heading = "Spam")]
    pub reject_score: Option<String>,
    /// Never treat mail from this address, domain or network as spam; may be repeated. An
    /// address or domain must pass SPF
    #[arg(long = "allow-sender", value_name = "SENDER", help_heading = "Spam")]
    pub allow_senders: Vec<String>,
    /// Reject mail from this address, domain or network; may be repeated
    #[arg(long = "block-sender", value_name = "SENDER", help_heading = "Spam")]
    pub block_senders: Vec<String>,
    /// Remove the rule for this sender; may be repeated
    #[arg(long = "forget-sender", value_name = "SENDER", help_heading = "Spam")]
    pub forget_senders: Vec<String>,
}

/// A list of valid recipients.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(default)]
pub struct RecipientFile {
    /// File with all valid recipients. Mail to others is rejected, except to postmaster
    ///
    /// One recipient per line: `jane`, `jane@acme.test` or a pattern such as `sales-*`. Lines that
    /// begin with # are ignored.
    #[arg(long = "recipients", id = "recipients", value_name = "FILE")]
    #[arg(help_heading = "Recipients")]
    #[serde(skip)]
    pub file: Option<PathBuf>,
    /// The lines of the file.
    #[arg(skip)]
    pub entries: Option<Vec<String>>,
    /// Accept an empty file, so that all mail is rejected, except to postmaster
    #[arg(long, requires = "recipients", help_heading = "Recipients")]
    pub allow_empty: bool,
}

/// The return path of relayed mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReturnPath {
    /// The original sender
    Plain,
    /// An address of the fleet for each recipient. If the server bounces mail to unknown recipients
    /// instead of rejecting it, the fleet receives the bounces and blacklists the recipients
    Verp,
}

answers! {
    DomainCall(admin: &Admin, options: &CallOptions);
    List => Vec<DomainRow> = list(admin);
    Show { name } => DomainRow = show(admin, &domain_name(&name)?).await?;
    Add { domain, recipients } => Changed =
        changes::add(admin, &domain, &recipients, options).await?;
    Set(set) => Changed = changes::set(admin, &set, options).await?;
    Remove { name, .. } => Changed =
        admin.change(DomainCommand::Remove { name: domain_name(&name)? }, options).await?;
    Maintenance { name, starts_ms, ends_ms, .. } => Changed =
        incidents::set_maintenance(admin, &domain_name(&name)?, starts_ms, ends_ms, options).await?;
    Recipients { name, add, remove, entries: None } if add.is_empty() && remove.is_empty() =>
        Vec<String> = recipients::listed(&admin.view(), &domain_name(&name)?)?;
    Recipients { name, add, remove, entries: None } => Changed = {
        let domain = domain_name(&name)?;
        recipients::listed(&admin.view(), &domain)?;
        admin.change(recipients::change(domain, &add, &remove)?, options).await?
    };
    Recipients { name, add, remove, entries: Some(lines) } => Changed = {
        let domain = domain_name(&name)?;
        if !add.is_empty() || !remove.is_empty() {
            return Err(ApiError::invalid(
                "nothing was changed: `entries` replaces the whole list; send `add` and `remove` \
                 without it",
            ));
        }
        let entries = recipients::parse(&domain, &lines)?;
        recipients::check_not_empty(&domain, &entries)?;
        changes::upload(admin, &domain, &entries, options).await?
    };
    Onboarding { name, server, test } => OnboardingRow =
        onboarding::answer(admin, &name, server.as_deref(), test.as_deref()).await?;
    Import { import, part, domains, .. } => Changed =
        changes::stage(admin, &import, part, &domains, options).await?;
    Commit { import, parts } => Changed = {
        let import = changes::import_id(&import)?;
        let options = CallOptions { request_id: Some(import), ..options.clone() };
        admin.change(DomainCommand::Commit { import, parts }, &options).await?
    };
}

fn list(admin: &Admin) -> Vec<DomainRow> {
    let state = admin.view();
    let open = state.incidents().open(admin.now());
    let incident = |name: &str| {
        let found = open.binary_search_by(|incident| incident.domain.cmp(name));
        found.ok().map(|at| &open[at])
    };
    state.domains().iter().map(|row| domain_row(&state, row, incident(&row.name))).collect()
}

async fn show(admin: &Admin, name: &str) -> Answer<DomainRow> {
    let state = admin.view();
    let domain = state.domains().get(name).ok_or_else(|| no_such_domain(name))?;
    let incident = state.incidents().of_domain(name, admin.now());
    let row = domain_row(&state, domain, incident.as_ref());
    let ownership = OwnershipRow::look_up(&admin.router, domain);
    let (workarounds, ownership) = tokio::join!(workarounds(admin, name), ownership);
    Ok(DomainRow { workarounds, ownership: Some(ownership), ..row })
}

async fn workarounds(admin: &Admin, domain: &str) -> Vec<WorkaroundRow> {
    let destination = Destination::Relayed(domain.into());
    // Without a route there is nothing to show.
    let hops = admin.router.hops(&destination).await.unwrap_or_default();
    admin.client.memory().recall().await;
    let row = |hop: &Hop| {
        let (known, left) = admin.client.known(hop)?;
        let (server, workaround) = (hop.relay(), known.to_string());
        Some(WorkaroundRow { server, workaround, expires_in_seconds: left.as_secs() })
    };
    hops.iter().filter_map(row).collect()
}

/// The error for a domain that belongs to no customer.
pub(super) fn no_such_domain(name: &str) -> ApiError {
    ApiError::no_such("domain", name, "domain list")
}
