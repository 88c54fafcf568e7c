//! Settings that decide which mail is accepted.

super::settings! {
    /// Settings that decide when recipients are blacklisted.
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
        UNKNOWN_REPLIES: Phrases {
            name: "blacklist.unknown_replies", default: "", kind: SettingKind::Phrases,
            about: "parts of 5xx replies to RCPT that mean an unknown recipient, besides those \
                    that mxfleet recognizes; `domain show` names candidates",
            caution: "one that servers also use for other reasons: that mail fails at once, and \
                      valid recipients are blacklisted",
        }
        WINDOW: Duration {
            name: "blacklist.window", default: "5d", kind: UP_TO_60_DAYS,
            about: "how long a rejection counts towards blacklist.threshold",
            caution: "too low: slow dictionary attacks are not detected; too high: a few \
                      rejections over a long time blacklist a valid recipient",
        }
    }

    /// Settings of callouts, which ask a customer's server whether a recipient exists.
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

    /// Settings of the filters that check mail before it is accepted.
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
        DMARC: FilterMode {
            name: "filter.dmarc", default: "tag", kind: SettingKind::Choice(FilterMode::WORDS),
            about: "what happens to mail that fails DMARC if its author's domain has the policy \
                    `quarantine` or `reject`: `tag` marks it as spam, `reject` rejects it under \
                    that policy, `off` only reports the result; needs filter.authentication `all`",
            caution: "`off`: forgeries reach customers, who cannot apply DMARC behind a relay; \
                      `reject`: mail through some mailing lists and forwarders is rejected",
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
            name: "filter.on_failure", default: "defer",
            kind: SettingKind::Choice(FilterFailure::WORDS),
            about: "what happens to mail while a filter or its virus scanner is down: `defer` lets \
                    the sender try again, `accept` marks it",
            caution: "`accept`: spam and malware pass during a failure; `defer`: no mail is \
                      accepted during a failure",
            default_before: [(19, "accept")],
        }
        QUARANTINE: QuarantineMode {
            name: "filter.quarantine", default: "on",
            kind: SettingKind::Choice(QuarantineMode::WORDS),
            about: "whether mail that a filter, DMARC or a sender rule rejects after its text is \
                    kept for queue.keep_failed, so that it can be released",
            caution: "`on`: hosts store spam, and customers and operators see its subjects; `off`: \
                      mail that is rejected by mistake must be sent again",
        }
        RSPAMD: Option<&'static str> {
            name: "filter.rspamd", default: "", kind: SettingKind::LocalServer,
            about: "URL of the Rspamd worker that each host asks, such as http://127.0.0.1:11333",
            caution: "when empty, Rspamd is not used",
        }
        TIMEOUT: Duration {
            name: "filter.timeout", default: "5m",
            kind: SettingKind::Duration { min: SECOND, max: Duration::from_secs(540) },
            about: "how long a filter may take for the text of a message; for a recipient it has \
                    at most 30 seconds",
            caution: "too low: long messages are deferred; too high: clients give up after ten \
                      minutes, and may send the message twice",
        }
    }

    /// Settings that decide which recipients are accepted while a customer's server is down.
    outage {
        KNOWN_LIFETIME: Duration {
            name: "outage.known_lifetime", default: "90d",
            kind: SettingKind::Duration { min: SECOND, max: days(400) },
            about: "how long the fleet remembers that a recipient received mail",
            caution: "too low: `--outage-recipients known` defers mail for rarely used mailboxes; \
                      too high: addresses of people are kept for longer",
        }
        UNKNOWN_PER_HOUR: u64 {
            name: "outage.unknown_per_hour", default: "20",
            kind: SettingKind::Count { min: 0, max: 10_000 },
            about: "unknown recipients that each host accepts per hour for a domain with \
                    `--outage-recipients known` whose server is down",
            caution: "too low: mail for new mailboxes waits at its senders, and servers that work \
                      are tested more often; too high: more bounces after an outage",
        }
    }

    /// Settings for the recipient addresses in customers' domains.
    recipient {
        DELIMITER: str {
            name: "recipient.delimiter", default: "+", kind: SettingKind::Delimiters,
            about: "characters that begin an address extension, as in jane+shop; empty for none",
            caution: "one that is missing: recipient lists reject addresses with it; one that \
                      customers' servers do not use: mail is accepted that they reject",
        }
    }

    /// Settings for the checks of sender addresses.
    sender {
        BLOCK_SCOPE: BlockScope {
            name: "sender.block_scope", default: "author",
            kind: SettingKind::Choice(BlockScope::WORDS),
            about: "where the fleet's rules that block senders apply: `envelope`: only to MAIL \
                    FROM, as in Postfix; `author`: also to the From field",
            caution: "`envelope`: newsletters of a blocked sender pass; `author`: a rule against \
                      forgeries of your own domain also rejects its posts to mailing lists",
        }
        UNKNOWN_DOMAIN: UnknownDomain {
            name: "sender.unknown_domain", default: "accept",
            kind: SettingKind::Choice(UnknownDomain::WORDS),
            about: "what happens to mail from a domain that has neither MX nor address records, \
                    or a null MX: `accept`, `defer` with 450, or `reject` with 550",
            caution: "`defer` and `reject`: mail from misconfigured devices is not accepted, and \
                      no mail is while the name servers fail",
        }
    }

    /// Settings of inbound SMTP sessions.
    smtp {
        MESSAGE_SIZE_MAX: Size {
            name: "smtp.message_size_max", default: "50MiB",
            // RFC 5321 section 4.5.3.1.7 requires servers to accept messages of at least 64 KiB.
            kind: SettingKind::Size { min: Size(64 << 10), max: Size(1 << 30) },
            about: "largest message that is accepted; a domain can have a lower limit",
            caution: "too low: large mail is returned to its senders; too high: filters and \
                      customers' servers refuse such mail, and the disks fill sooner; \
                      with milters that replace bodies, stay below limits.filter_body_bytes_max",
        }
        NO_STARTTLS_NETWORKS: Vec<IpNet> {
            name: "smtp.no_starttls_networks", default: "", kind: SettingKind::Networks,
            about: "clients that are not offered STARTTLS, because their handshakes fail and they \
                    do not fall back to plaintext",
            caution: "their mail is not encrypted, and those that require TLS cannot deliver",
        }
    }
}
