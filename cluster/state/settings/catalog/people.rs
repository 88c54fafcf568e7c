//! Settings of the pages and notifications for operators and customers.

super::settings! {
    /// Settings of the web console.
    console {
        LINK_LIFETIME: Duration {
            name: "console.link_lifetime", default: "15m",
            kind: SettingKind::Duration { min: SECOND, max: DAY },
            about: "how long a new login link to the web console is valid; it works once",
            caution: "too low: the link expires before it is opened; too high: a leaked link that \
                      was not used is valid for longer",
        }
        SESSION_LIFETIME: Duration {
            name: "console.session_lifetime", default: "30d",
            kind: SettingKind::Duration { min: SECOND, max: days(365) },
            about: "how long a new session of the web console lasts, unless the operator logs out",
            caution: "too low: operators often need new login links, which only the command line \
                      creates; too high: a stolen cookie is valid for longer",
        }
        URL: Option<&'static str> {
            name: "console.url", default: "", kind: SettingKind::WebSite,
            about: "address of the web console, such as https://support.relay.example",
            caution: "when empty, login links of operators have no host name",
        }
    }

    /// Settings for customers' storage budgets, login links and reports.
    customer {
        BUDGET_MIB: u64 {
            name: "customer.budget_mib", default: "64",
            kind: SettingKind::Count { min: 1, max: 2048 },
            about: "memory that the domains, sender rules and recipient lists of one customer may \
                    take on each host, in MiB; a domain counts about 350 bytes, a rule 90 and a \
                    recipient 16",
            caution: "too low: changes of large customers are refused; too high: one customer can \
                      use up the memory of all hosts",
        }
        LINK_LIFETIME: Duration {
            name: "customer.link_lifetime", default: "1d",
            kind: SettingKind::Duration { min: SECOND, max: days(30) },
            about: "how long a login link to the customer page is valid",
            caution: "too low: the link expires before the customer reads the mail; too high: a \
                      leaked link is valid for longer",
        }
        REPORT: ReportFrequency {
            name: "customer.report", default: "off",
            kind: SettingKind::Choice(ReportFrequency::WORDS),
            about: "how often customers get a report of their quarantined and failed mail, unless \
                    they have chosen otherwise",
            caution: "`daily` and `weekly`: the mail in a report is kept until three days after it, \
                      even beyond queue.keep_failed; its links need site.url",
            since: 19,
        }
    }

    /// Settings for the sources of `mxfleet apply`.
    source {
        BUDGET_MIB: u64 {
            name: "source.budget_mib", default: "64",
            kind: SettingKind::Count { min: 1, max: 2048 },
            about: "memory that the customers, domains, recipient lists and pruned rows of one \
                    source of `apply` may take on each host, in MiB; a customer with a domain and \
                    ten recipients counts about 2 KiB",
            caution: "too low: pruning cannot be undone, and new rows are refused; too high: a \
                      compromised panel can use up the memory of all hosts",
        }
    }

    /// Settings that decide when a failure of a customer's server becomes an incident.
    incident {
        AFTER: Duration {
            name: "incident.after", default: "1m",
            kind: SettingKind::Duration { min: SECOND, max: DAY },
            about: "how long a customer's server must fail before it counts as an incident; the \
                    customer's contacts are notified after twice this time",
            caution: "too low: every restart of a server is an incident; too high: customers learn \
                      late that their mail is waiting",
        }
    }

    /// Settings for the service's own domains and addresses, and its operators.
    service {
        ADDRESS: Option<&'static str> {
            name: "service.address", default: "",
            kind: SettingKind::MailAddresses { max: 1 },
            about: "sender of mail to customers, and the address that receives their replies",
            caution: "when empty, this mail comes from support@ at service.domain, or else from \
                      postmaster@ at the hostname of the sending host",
        }
        DOMAIN: Option<&'static str> {
            name: "service.domain", default: "", kind: SettingKind::DomainName,
            about: "domain whose mailboxes support@, trouble@, postmaster@, abuse@, noc@ and \
                    security@ are forwarded to service.operators",
            caution: "its MX records must point to this fleet, and it cannot be a customer's \
                      domain; when empty, only mail to these mailboxes at the hosts' hostnames is \
                      forwarded",
        }
        NOTIFICATIONS: str {
            name: "service.notifications", default: "on", kind: SettingKind::Choice(&["on", "off"]),
            about: "whether the fleet writes to customers' contacts; `off` is for a pilot",
            caution: "`off`: customers get no login links and no notifications about incidents, \
                      and migrations wait; `on`: notifications about incidents that still last are \
                      sent",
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

    /// Settings of the public status page.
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
}
