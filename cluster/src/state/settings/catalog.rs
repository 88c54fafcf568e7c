//! Every fleet-wide setting, declared once: type, default, range, purpose and risks.
//!
//! To add one, declare it here and read it with [`Settings::get`](super::Settings::get). A new
//! one needs `since`, the cluster version of the next release.

use std::net::SocketAddr;
use std::time::Duration;

use super::declare::settings;
use super::dns_lists::DnsList;
use super::unknown_domain::UnknownDomain;
use super::value::{
    AuthenticatedMail, CopyRule, FilterFailure, FilterMode, NonCustomers, Rate, SettingKind, Tlsa,
};
use super::{Key, Setting};
use crate::duration::{DAY_MS, SECOND_MS};
use crate::state::Route;

const UP_TO_60_DAYS: SettingKind = SettingKind::Duration { min_ms: SECOND_MS, max_ms: 60 * DAY_MS };

settings! {
    /// When recipients are blacklisted.
    blacklist {
        HOLD: Duration {
            name: "blacklist.hold", default: "5d", kind: UP_TO_60_DAYS,
            about: "how long a recipient stays on the blacklist",
            caution: "too low: mail for nonexistent recipients reaches customers' servers again; \
                      too high: a new mailbox receives no mail until then",
        }
        THRESHOLD: u64 {
            name: "blacklist.threshold", default: "10",
            kind: SettingKind::Count { min: 1, max: 10 },
            about: "rejections within blacklist.window that put a recipient on the blacklist",
            caution: "too low: a short failure of a customer's server blacklists valid recipients; \
                      too high: dictionary attacks reach the customer's server",
        }
        UNFREEZE_AFTER: Duration {
            name: "blacklist.unfreeze_after", default: "1h", kind: UP_TO_60_DAYS,
            about: "when a frozen domain is unfrozen: after its server has rejected no valid \
                    recipient for this long",
            caution: "too low: a directory that is still broken blacklists valid recipients; too \
                      high: after an outage, dictionary attacks reach the customer's server for \
                      longer",
        }
        WINDOW: Duration {
            name: "blacklist.window", default: "5d", kind: UP_TO_60_DAYS,
            about: "how long a rejection counts towards blacklist.threshold",
            caution: "too low: slow dictionary attacks are not detected; too high: a few \
                      rejections over a long time blacklist a valid recipient",
        }
    }

    /// Who receives bounces.
    bounce {
        BUDGET: Rate {
            name: "bounce.budget", default: "100/1h",
            kind: SettingKind::Rate { count_max: 1_000_000, period_max_ms: 7 * DAY_MS },
            about: "bounces that a node sends to one domain that is not a customer's",
            caution: "too low: senders are not notified of failures; too high: forged senders turn \
                      this relay into a source of unwanted mail",
        }
        NON_CUSTOMER: NonCustomers {
            name: "bounce.non_customer", default: "verified",
            kind: SettingKind::Choice(NonCustomers::WORDS),
            about: "who receives a bounce when a customer's server rejects mail from a domain that \
                    is not a customer's: `suppress`: no one; `verified`: senders that pass SPF or \
                    DKIM (headers only); `send`: everyone; senders at customers' domains must \
                    always pass SPF or DKIM",
            caution: "`suppress` deletes rejected mail without notifying its sender; `send` makes \
                      this relay a source of backscatter, which gets it on blocklists",
        }
    }

    /// Asking customers' servers whether a recipient exists.
    callout {
        NEGATIVE_LIFETIME: Duration {
            name: "callout.negative_lifetime", default: "2h", kind: UP_TO_60_DAYS,
            about: "how long the answer that a recipient does not exist is cached",
            caution: "too low: dictionary attacks reach the customer's server as callouts; too \
                      high: a new mailbox receives no mail until then",
        }
        POSITIVE_LIFETIME: Duration {
            name: "callout.positive_lifetime", default: "1d", kind: UP_TO_60_DAYS,
            about: "how long the answer that a recipient exists is cached",
            caution: "too low: more callouts to customers' servers; too high: mail for removed \
                      mailboxes is accepted and then bounces",
        }
    }

    /// The fleet itself.
    cluster {
        VOTERS_MAX: u64 {
            name: "cluster.voters_max", default: "5",
            kind: SettingKind::Count { min: 1, max: 7 },
            about: "maximum number of voters; the other nodes are learners and replace lost voters",
            caution: "too low: the loss of one node blocks changes; too high: changes are slower",
        }
    }

    /// The web console.
    console {
        URL: Option<&'static str> {
            name: "console.url", default: "", kind: SettingKind::WebSite,
            about: "address of the web console, such as https://support.relay.example",
            caution: "when empty, login links of operators have no host name",
        }
    }

    /// The customer page.
    customer {
        LINK_LIFETIME: Duration {
            name: "customer.link_lifetime", default: "1d",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: 30 * DAY_MS },
            about: "how long a login link to the customer page is valid",
            caution: "too low: the link expires before the customer reads the mail; too high: a \
                      leaked link is valid for longer",
        }
    }

    /// Connections to customers' servers.
    delivery {
        ADDRESS_NOTICE: Duration {
            name: "delivery.address_notice", default: "7d",
            kind: SettingKind::Duration { min_ms: 0, max_ms: 60 * DAY_MS },
            about: "how long the addresses of a new host are published on the page /help/delivery \
                    before MX names can point to it",
            caution: "too low: customers' servers that do not know the new addresses reject mail; \
                      too high: a new host helps late; `0s` uses new hosts at once",
        }
        CONNECTIONS_MAX: u64 {
            name: "delivery.connections_max", default: "20",
            kind: SettingKind::Count { min: 1, max: 1000 },
            about: "maximum number of connections from all hosts together to a customer's server, \
                    unless a domain of the server has its own limit",
            caution: "too low: a backlog takes longer to deliver; too high: small servers reject \
                      our connections",
        }
        SMARTHOST: Option<Route> {
            name: "delivery.smarthost", default: "", kind: SettingKind::Route,
            about: "server that receives the mail that hosts write themselves, such as bounces, \
                    unless it is for a customer's domain; port 465 uses implicit TLS",
            caution: "when empty, hosts must reach port 25 of any server; a login belongs in the \
                      section [smarthost] of each host's configuration",
            since: 3,
        }
    }

    /// Filters that check mail before it is accepted.
    filter {
        AUTHENTICATION: AuthenticatedMail {
            name: "filter.authentication", default: "all",
            kind: SettingKind::Choice(AuthenticatedMail::WORDS),
            about: "which mail is checked with SPF, DKIM and DMARC before it is accepted: `all`: \
                    all mail, so that customers' servers can rely on Authentication-Results; \
                    `needed`: only mail for which this relay uses the result",
            caution: "`all`: each message needs several DNS lookups, so run a caching name server \
                      on each host; `needed`: customers' servers cannot check SPF themselves",
        }
        AUTHSERV_ID: Option<&'static str> {
            name: "filter.authserv_id", default: "", kind: SettingKind::DomainName,
            about: "name of the fleet in Authentication-Results fields; when empty, the hostname \
                    that its first host had",
            caution: "customers' servers trust our results by this name, so set it early",
        }
        DNS_LISTS: Vec<DnsList> {
            name: "filter.dns_lists", default: "",
            kind: SettingKind::DnsLists { max: 40 },
            about: "DNS blocklists and allowlists of clients, each as zone=answer*weight as in \
                    Postfix; without `=answer` every answer counts, without `*weight` it counts 1",
            caution: "blocklists also contain servers of legitimate senders; most refuse queries \
                      through public name servers, so use your own (`[dns] servers`)",
        }
        DNS_THRESHOLD: u64 {
            name: "filter.dns_threshold", default: "1",
            kind: SettingKind::Count { min: 1, max: 100 },
            about: "minimum total weight of matching filter.dns_lists entries at which a client's \
                    mail is treated as spam",
            caution: "too low: one wrong entry rejects legitimate mail; too high: the lists have \
                      no effect",
        }
        MILTERS: Option<&'static str> {
            name: "filter.milters", default: "",
            kind: SettingKind::Sockets { max: 10 },
            about: "milters that each host asks, such as 127.0.0.1:8891, inet:rspamd:11332 or \
                    unix:/run/clamav/clamav-milter.ctl, in this order",
            caution: "a milter can reject and change mail; it cannot add recipients outside of \
                      customers' domains",
        }
        MODE: FilterMode {
            name: "filter.mode", default: "reject",
            kind: SettingKind::Choice(FilterMode::WORDS),
            about: "what happens to mail that a filter regards as spam: `reject`, `tag` accepts it \
                    with header fields that mark it, `off` does not filter",
            caution: "`off` and `tag`: customers' servers receive spam from this relay, and may \
                      reject or delay all its mail",
        }
        ON_FAILURE: FilterFailure {
            name: "filter.on_failure", default: "accept",
            kind: SettingKind::Choice(FilterFailure::WORDS),
            about: "what happens to mail while a filter fails its health test: `accept` marks it, \
                    `defer` lets the sender try again",
            caution: "`accept`: spam and malware pass during a failure; `defer`: no mail is \
                      accepted during a failure",
        }
        RSPAMD: Option<&'static str> {
            name: "filter.rspamd", default: "", kind: SettingKind::LocalServer,
            about: "URL of the Rspamd worker that each host asks, such as http://127.0.0.1:11333",
            caution: "when empty, Rspamd is not used",
        }
        TIMEOUT: Duration {
            name: "filter.timeout", default: "10s",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: 120 * SECOND_MS },
            about: "how long a message waits for a filter",
            caution: "too low: long messages are deferred; too high: clients may give up while \
                      a filter does not answer",
        }
    }

    /// The hosts of the fleet.
    host {
        LOST_AFTER: Duration {
            name: "host.lost_after", default: "30s",
            // A host that is cut off needs some seconds to notice it.
            kind: SettingKind::Duration { min_ms: 10 * SECOND_MS, max_ms: DAY_MS },
            about: "how long a host must be unreachable from all other hosts before they deliver \
                    their copies of its queued mail",
            caution: "too low: mail moves whenever a host restarts; too high: mail waits longer \
                      after the loss of a host",
        }
    }

    /// Faults of customers' servers.
    incident {
        AFTER: Duration {
            name: "incident.after", default: "1m",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: DAY_MS },
            about: "how long a customer's server must fail before it counts as an incident; the \
                    customer's contacts are notified after twice this time",
            caution: "too low: every restart of a server is an incident; too high: customers learn \
                      late that their mail is waiting",
        }
    }

    /// MX names, their DNS records and certificates.
    mx {
        ACME_DIRECTORY: Option<&'static str> {
            name: "mx.acme_directory", default: "", kind: SettingKind::Url,
            about: "ACME directory (RFC 8555) that issues certificates for MX names with DNS-01 \
                    challenges; setting it accepts the issuer's terms of service",
            caution: "when set, a new MX name is published only after it has a certificate, even \
                      if the issuer is down; when empty, add certificates with `mxfleet name cert \
                      add`",
        }
        DNS_PRIMARY: Option<SocketAddr> {
            name: "mx.dns_primary", default: "",
            kind: SettingKind::Servers { max: 1 },
            about: "name server that accepts dynamic updates (RFC 2136) of mx.zone, as \
                    address:port",
            caution: "when empty, publish the output of `mxfleet name zone` yourself",
        }
        DNS_SERVERS: Vec<SocketAddr> {
            name: "mx.dns_servers", default: "",
            kind: SettingKind::Servers { max: 16 },
            about: "all authoritative name servers of mx.zone, as address:port,...; a change \
                    counts as published when all of them return it",
            caution: "if one is missing here, a name can count as moved while that server still \
                      returns the old address",
        }
        NAMES_PER_CUSTOMER: u64 {
            name: "mx.names_per_customer", default: "2",
            kind: SettingKind::Count { min: 1, max: 8 },
            about: "MX names that a new customer is assigned",
            caution: "too low: the failure of one host stops a customer's mail; too high: long MX \
                      record sets",
        }
        SURVEY_INTERVAL: Duration {
            name: "mx.survey_interval", default: "1h",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: 7 * DAY_MS },
            about: "how often customers' MX records are checked during a migration",
            caution: "too low: load on name servers; too high: customers who have changed their \
                      records still count as pending",
        }
        TLSA: Tlsa {
            name: "mx.tlsa", default: "ignore",
            kind: SettingKind::Choice(Tlsa::WORDS),
            about: "TLSA records (RFC 7672) for MX names: `ignore` leaves them alone, `publish` \
                    creates them from the fleet's certificates, `remove` deletes them",
            caution: "`publish` requires a signed zone (DNSSEC); hosts must not use certificate \
                      files with other keys, or senders will not deliver to them",
        }
        TRAFFIC_INTERVAL: Duration {
            name: "mx.traffic_interval", default: "5m",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: DAY_MS },
            about: "how often a node reports the traffic of each customer",
            caution: "too low: needless log entries; too high: rebalancing uses old figures",
        }
        TTL: Duration {
            name: "mx.ttl", default: "1h",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: 7 * DAY_MS },
            about: "TTL of the address records of MX names",
            caution: "too low: more load on name servers; too high: after the loss of a host, \
                      senders try its address for longer",
        }
        TTL_DURING_MOVE: Duration {
            name: "mx.ttl_during_move", default: "1m",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: DAY_MS },
            about: "TTL of the address records shortly before and after an MX name moves to \
                    another host",
            caution: "too low: load on name servers during a move; too high: moves take longer",
        }
        UNUSED_AFTER: Duration {
            name: "mx.unused_after", default: "3d", kind: UP_TO_60_DAYS,
            about: "a customer counts as using a retiring MX name until no mail has arrived \
                    through it for this long",
            caution: "too low: a name is retired while it is in use; too high: names are retired \
                      late",
        }
        ZONE: Option<&'static str> {
            name: "mx.zone", default: "", kind: SettingKind::DomainName,
            about: "DNS zone of the MX names",
            caution: "required before you can add MX names; cannot be changed while there are any",
        }
    }

    /// Recipients while a customer's server is down.
    outage {
        KNOWN_LIFETIME: Duration {
            name: "outage.known_lifetime", default: "90d",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: 400 * DAY_MS },
            about: "how long the fleet remembers that a recipient received mail",
            caution: "too low: `--outage-recipients known` defers mail for rarely used mailboxes; \
                      too high: addresses of people are kept for longer",
            since: 3,
        }
        UNKNOWN_PER_HOUR: u64 {
            name: "outage.unknown_per_hour", default: "20",
            kind: SettingKind::Count { min: 0, max: 10_000 },
            about: "unknown recipients that each host accepts per hour for a domain with \
                    `--outage-recipients known` whose server is down",
            caution: "too low: mail for new mailboxes waits at its senders, and servers that work \
                      are tested more often; too high: more bounces after an outage",
            since: 3,
        }
    }

    /// How long and how often delivery is attempted.
    queue {
        LIFETIME: Duration {
            name: "queue.lifetime", default: "5d", kind: UP_TO_60_DAYS,
            about: "how long delivery of a message is attempted before it is bounced",
            caution: "too low: an outage over a weekend loses mail; too high: senders are notified \
                      late",
        }
        RETRY_MAX: Duration {
            name: "queue.retry_max", default: "1h",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: DAY_MS },
            about: "maximum time between two attempts for a message",
            caution: "too low: useless attempts; too high: mail is late after a server recovers",
        }
        RETRY_MIN: Duration {
            name: "queue.retry_min", default: "5m",
            kind: SettingKind::Duration { min_ms: 100, max_ms: DAY_MS },
            about: "time between the first and the second attempt; doubles up to queue.retry_max",
            caution: "too low: greylisting servers reject every attempt; too high: greylisted mail \
                      is late",
        }
        WARN_AFTER: Duration {
            name: "queue.warn_after", default: "4h", kind: UP_TO_60_DAYS,
            about: "how long a message is queued before its sender is notified of the delay",
            caution: "too low: needless notifications; too high: senders learn of a delay only \
                      when the message has failed",
        }
    }

    /// The recipients of customers' domains.
    recipient {
        DELIMITER: str {
            name: "recipient.delimiter", default: "+", kind: SettingKind::Delimiters,
            about: "characters that begin an address extension, as in jane+shop; empty for none",
            caution: "one that is missing: recipient lists reject addresses with it; one that \
                      customers' servers do not use: mail is accepted that they reject",
            since: 3,
        }
    }

    /// VERP return paths.
    return_path {
        LIFETIME: Duration {
            name: "return_path.lifetime", default: "10d", kind: UP_TO_60_DAYS,
            about: "how long bounces to a VERP return path are accepted",
            caution: "too low: bounces that a customer's server sends after days are lost; too \
                      high: a leaked return path can be misused for longer",
        }
    }

    /// Checks of senders.
    sender {
        UNKNOWN_DOMAIN: UnknownDomain {
            name: "sender.unknown_domain", default: "accept",
            kind: SettingKind::Choice(UnknownDomain::WORDS),
            about: "what happens to mail from a domain that has neither MX nor address records, \
                    or a null MX: `accept`, `defer` with 450, or `reject` with 550",
            caution: "`defer` and `reject`: mail from misconfigured devices is not accepted, and \
                      no mail is while the name servers fail",
            since: 3,
        }
    }

    /// The service and the people who run it.
    service {
        ADDRESS: Option<&'static str> {
            name: "service.address", default: "",
            kind: SettingKind::MailAddresses { max: 1 },
            about: "sender of mail to customers, and the address that receives their replies",
            caution: "when empty, this mail comes from postmaster@ at the hostname of the sending \
                      host; set an address whose mail people read",
        }
        DOMAIN: Option<&'static str> {
            name: "service.domain", default: "", kind: SettingKind::DomainName,
            about: "domain whose mailboxes support@, trouble@, postmaster@, abuse@, noc@ and \
                    security@ are forwarded to service.operators",
            caution: "its MX records must point to this fleet, and it cannot be a customer's \
                      domain; when empty, only mail to these mailboxes at the hosts' hostnames is \
                      forwarded",
        }
        LETTERS: str {
            name: "service.letters", default: "on", kind: SettingKind::Choice(&["on", "off"]),
            about: "whether the fleet writes to customers' contacts; `off` is for a pilot",
            caution: "`off`: customers get no login links and no letters about incidents, and \
                      migrations wait; `on`: letters about incidents that still last are sent",
            since: 3,
        }
        OPERATORS: str {
            name: "service.operators", default: "",
            kind: SettingKind::MailAddresses { max: 8 },
            about: "addresses of the operators, separated by commas; they must not depend on this \
                    fleet",
            caution: "when empty, mail to postmaster@, support@ and similar addresses is answered \
                      with 450; addresses that depend on this fleet receive nothing when it fails",
        }
        TEST_DOMAIN: Option<&'static str> {
            name: "service.test_domain", default: "", kind: SettingKind::DomainName,
            about: "domain of the sender of test messages to customers' servers; it needs the TXT \
                    record `v=spf1 -all` and an MX record",
            caution: "when empty, nobody can send test messages; use a domain that sends no other \
                      mail, because its SPF record forbids it",
        }
    }

    /// The status page.
    site {
        TITLE: str {
            name: "site.title", default: "Mail relay",
            kind: SettingKind::Line { bytes_max: 60 },
            about: "name of the service on the status page and in mail to customers",
            caution: "use the name that customers know",
        }
        URL: Option<&'static str> {
            name: "site.url", default: "", kind: SettingKind::WebSite,
            about: "public address of the status page, such as https://status.relay.example",
            caution: "when empty, mail to customers contains no links, and login links cannot be \
                      sent",
        }
    }

    /// The queues of the hosts.
    spool {
        COPIES: CopyRule {
            name: "spool.copies", default: "prefer",
            kind: SettingKind::Choice(CopyRule::WORDS),
            about: "whether a message is copied to a second host before it is acknowledged, so \
                    that it survives the loss of a host: `off`: no copy; `prefer`: accept the \
                    message even if no other host can store a copy; `require`: defer the message \
                    in that case",
            caution: "`off`: the mail in the queue of a lost host is lost; `require`: no mail is \
                      accepted while all other hosts are down; copies need twice the disk space; \
                      domains can have their own rule",
        }
        ISOLATION_WAIT: Duration {
            name: "spool.isolation_wait", default: "1h",
            kind: SettingKind::Duration { min_ms: SECOND_MS, max_ms: 5 * DAY_MS },
            about: "how long a host that is cut off from the fleet waits before it delivers \
                    messages that have a copy on another host",
            caution: "too low: recipients receive messages twice if other hosts deliver them, too; \
                      too high: these messages wait when most hosts are down",
        }
    }

    /// What happened to each message.
    trace {
        RETENTION: Duration {
            name: "trace.retention", default: "30d",
            kind: SettingKind::Duration { min_ms: DAY_MS, max_ms: 400 * DAY_MS },
            about: "how long each host keeps the records that `mxfleet trace` searches",
            caution: "too low: questions about older mail cannot be answered; too high: data about \
                      people is kept longer than necessary",
        }
    }
}
