//! Settings of queues, deliveries and bounces.

super::settings! {
    /// Settings that decide who receives bounces.
    bounce {
        BUDGET: Rate {
            name: "bounce.budget", default: "100/1h",
            kind: SettingKind::Rate { count_max: 1_000_000, period_max: days(7) },
            about: "bounces that a node sends to one domain that is not a customer's, and as many \
                    warnings of a delay",
            caution: "too low: senders are not notified of failures; too high: forged senders turn \
                      this relay into a source of unwanted mail",
        }
        NON_CUSTOMER: NonCustomerBounces {
            name: "bounce.non_customer", default: "verified",
            kind: SettingKind::Choice(NonCustomerBounces::WORDS),
            about: "who receives a bounce when a customer's server rejects mail from a domain that \
                    is not a customer's: `suppress`: no one; `verified`: senders that pass SPF or \
                    DKIM (headers only); `send`: everyone; senders at customers' domains must \
                    always pass SPF or DKIM",
            caution: "`suppress` deletes rejected mail without notifying its sender; `send` makes \
                      this relay a source of backscatter, which gets it on blocklists",
        }
    }

    /// Settings of outbound SMTP connections.
    delivery {
        ADDRESS_NOTICE: Duration {
            name: "delivery.address_notice", default: "7d",
            kind: SettingKind::Duration { min: Duration::ZERO, max: days(60) },
            about: "how long the addresses of a new host are published on the page /help/delivery \
                    before MX names can point to it",
            caution: "too low: customers' servers that do not know the new addresses reject mail; \
                      too high: a new host helps late; `0s` uses new hosts at once",
        }
        CONNECTIONS_MAX: u64 {
            name: "delivery.connections_max", default: "20",
            kind: SettingKind::Count { min: 1, max: 1000 },
            about: "maximum number of connections from each host to a customer's server, \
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
        }
    }

    /// Settings for how long and how often delivery is attempted.
    queue {
        KEEP_FAILED: Duration {
            name: "queue.keep_failed", default: "5d",
            kind: SettingKind::Duration { min: Duration::ZERO, max: days(60) },
            about: "how long a message that failed or expired is kept, so that it \
                    can be delivered again; `0` keeps none",
            caution: "too low: mail that a customer's server rejects by mistake is lost; too high: \
                      the texts of rejected mail stay on disk for longer",
        }
        LIFETIME: Duration {
            name: "queue.lifetime", default: "5d", kind: UP_TO_60_DAYS,
            about: "how long delivery of a message is attempted before it is bounced",
            caution: "too low: an outage over a weekend loses mail; too high: senders are notified \
                      late",
        }
        RETRY_MAX: Duration {
            name: "queue.retry_max", default: "1h",
            kind: SettingKind::Duration { min: SECOND, max: DAY },
            about: "maximum time between two attempts for a message",
            caution: "too low: useless attempts; too high: mail is late after a server recovers",
        }
        RETRY_MIN: Duration {
            name: "queue.retry_min", default: "5m",
            kind: SettingKind::Duration { min: Duration::from_millis(100), max: DAY },
            about: "time between the first and the second attempt; doubles up to queue.retry_max",
            caution: "too low: greylisting servers reject every attempt; too high: greylisted mail \
                      is late",
        }
        WARN_AFTER: Duration {
            name: "queue.warn_after", default: "4h", kind: UP_TO_60_DAYS,
            about: "how long a message is queued before its sender is notified of the delay, if \
                    `bounce.non_customer` allows it a bounce, and the message is not on hold then",
            caution: "too low: needless notifications; too high: senders learn of a delay only \
                      when the message has failed",
        }
    }

    /// Settings of VERP return paths.
    return_path {
        LIFETIME: Duration {
            name: "return_path.lifetime", default: "10d", kind: UP_TO_60_DAYS,
            about: "how long bounces to a VERP return path are accepted",
            caution: "too low: bounces that a customer's server sends after days are lost; too \
                      high: a leaked return path can be misused for longer",
        }
    }

    /// Settings for the copies of queued mail on a second host.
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
            name: "spool.isolation_wait", default: "10m",
            kind: SettingKind::Duration { min: SECOND, max: days(5) },
            about: "how long a host that is cut off from the fleet waits before it delivers \
                    messages that have a copy on another host; `mxfleet queue retry` on that host \
                    ends the wait",
            caution: "too low: recipients receive messages twice if other hosts deliver them, too; \
                      too high: these messages wait when most hosts are down",
        }
    }
}
