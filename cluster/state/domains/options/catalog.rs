//! The options of a domain. The row, the command line, the API, `export`, `apply`, the audit log
//! and the reference all follow from these declarations.

/// Passes the declarations of all domain options to another macro. Each has its help text, its
/// attributes for clap, and then `NAME: TYPE = DEFAULT`. It may end with `, check: FUNCTION` for
/// limits that the type does not enforce. An option that is added after a release ends with
/// `, since: CLUSTER_VERSION`.
#[macro_export]
macro_rules! domain_options {
    ($generate:ident) => {
        $generate! {
            /// TLS to the servers: `opportunistic`, `encrypt` (any certificate), `require` (a valid
            /// certificate) or `pinned:NAME[,NAME]` (a valid certificate for one of these names)
            [value_name = "POLICY"]
            tls: $crate::TlsPolicy = TlsPolicy::Opportunistic, check: pinned_names;

            /// Refuse mail from senders that do not use TLS, except mail to postmaster
            [value_name = "ON|OFF"]
            require_tls: bool = false, since: 19;

            /// Maximum number of connections from each host to each of the domain's servers;
            /// 0 restores the setting delivery.connections_max
            [value_name = "COUNT"]
            connections_max: Option<u32> = None, check: connections;

            /// Whether its mail is copied to a second host before it is accepted: `off`, `prefer`
            /// or `require`; `default` restores the setting spool.copies
            [value_name = "RULE"]
            copies: Option<$crate::settings::CopyRule> = None;

            /// SMTP extensions not to use, even if the servers announce them: `none`, or a
            /// comma-separated list of `pipelining`, `dsn`, `size`, `8bitmime`, `smtputf8`,
            /// `starttls` and `ehlo`
            [value_name = "LIST"]
            without: $crate::domains::Extensions = Extensions::default();

            /// Begin each connection with the TLS handshake instead of STARTTLS. On port 465, that
            /// always happens
            [value_name = "ON|OFF"]
            implicit_tls: bool = false;

            /// Maximum number of recipients in one transaction with the domain's servers; 0 learns
            /// it from their replies
            [value_name = "COUNT"]
            recipients_max: Option<u32> = None;

            /// Largest message that the domain's servers accept, such as 10240000 or 25MiB. Larger
            /// ones are rejected during the session; 0 leaves only smtp.message_size_max
            [value_name = "SIZE"]
            message_size_max: Option<$crate::Size> = None, check: message_size;

            /// Envelope sender of relayed mail: `plain` is the original one. `verp` is an address
            /// of the fleet, which then receives the server's bounces and blacklists unknown
            /// recipients
            [value_name = "KIND"]
            return_path: $crate::domains::ReturnPath = ReturnPath::Plain;

            /// Keep undelivered mail for longer than the setting queue.lifetime; 0s restores it
            [value_name = "DURATION"]
            queue_lifetime: Option<Duration> = None, check: lifetime;

            /// Host an MTA-STS policy for the domain: `off`, `testing` (senders only report
            /// problems) or `enforce` (they deliver only with TLS and a valid certificate). `domain
            /// show` has the two DNS records that the customer must add
            [value_name = "MODE"]
            mta_sts: $crate::domains::MtaStsMode = MtaStsMode::Off;

            /// Other servers, for the recipients in `second_recipients`: HOST:PORT,... or
            /// `mx:NAME[:PORT]`, as in `route`; `default` removes the second route with its list
            [value_name = "HOST:PORT,...", help_heading = "Second route"]
            second_route: Option<$crate::Route> = None, check: second_route, since: 19;

            /// TLS to the servers of the second route, as in `tls`; `default` is the policy of `tls`,
            /// with `require` in place of pinned names
            [value_name = "POLICY", help_heading = "Second route"]
            second_tls: Option<$crate::TlsPolicy> = None, check: second_tls, since: 19;

            /// Send the address of the original client to the domain's servers with XCLIENT
            [value_name = "ON|OFF", help_heading = "Servers that trust this fleet"]
            xclient: bool = false;

            /// Send the address of the original client with the PROXY protocol, version 2
            [value_name = "ON|OFF", help_heading = "Servers that trust this fleet"]
            proxy_protocol: bool = false;

            /// Present the host's certificate in the TLS handshake
            [value_name = "ON|OFF", help_heading = "Servers that trust this fleet"]
            client_certificate: bool = false;

            /// Whether recipients are blacklisted when the domain's servers keep rejecting them
            [value_name = "ON|OFF", help_heading = "Recipients"]
            blacklist: bool = true;

            /// Rejections before a recipient is blacklisted; 0 restores the setting
            /// blacklist.threshold
            [value_name = "COUNT", help_heading = "Recipients"]
            blacklist_threshold: Option<u64> = None, check: like(blacklist::THRESHOLD);

            /// How long a rejection counts; 0s restores the setting blacklist.window
            [value_name = "DURATION", help_heading = "Recipients"]
            blacklist_window: Option<Duration> = None, check: like(blacklist::WINDOW);

            /// How long a recipient stays blacklisted; 0s restores the setting blacklist.hold
            [value_name = "DURATION", help_heading = "Recipients"]
            blacklist_hold: Option<Duration> = None, check: like(blacklist::HOLD);

            /// Parts of 5xx replies to RCPT that mean an unknown recipient, separated by `|`. They
            /// add to the setting blacklist.unknown_replies
            [value_name = "PHRASES", help_heading = "Recipients"]
            unknown_replies: $crate::settings::Phrases = Phrases::default();

            /// `callout` asks the domain's servers whether a recipient exists before mail is
            /// accepted; `off` does not. With a recipient list, they are asked only about those
            /// that it lacks
            [value_name = "HOW", help_heading = "Recipients"]
            verify: $crate::domains::Verify = Verify::Off;

            /// Who is accepted while the domain's servers are down: `all`, or `known` for
            /// recipients that received mail before and a few others per hour. The rest is deferred
            [value_name = "WHO", help_heading = "Recipients"]
            outage_recipients: $crate::domains::OutageRecipients = OutageRecipients::All;

            /// What happens to spam: `reject`, `tag` or `off`; `default` restores the setting
            /// filter.mode
            [value_name = "MODE", help_heading = "Spam"]
            filter: Option<$crate::settings::FilterMode> = None;

            /// What happens to mail that fails DMARC: `reject`, `tag` or `off`; `default` restores
            /// the milder one of the setting filter.dmarc and the domain's `filter`
            [value_name = "MODE", help_heading = "Spam"]
            dmarc: Option<$crate::settings::FilterMode> = None;

            /// What happens to mail while a filter does not work: `accept` or `defer`; `default`
            /// restores the setting filter.on_failure
            [value_name = "RULE", help_heading = "Spam"]
            filter_failure: Option<$crate::settings::FilterFailure> = None;

            /// Whether mail that is rejected after its text is kept, so that it can be released:
            /// `on` or `off`; `default` restores the setting filter.quarantine
            [value_name = "ON|OFF", help_heading = "Spam"]
            quarantine: Option<$crate::settings::QuarantineMode> = None;

            /// Minimum Rspamd score at which a message is marked as spam; 0 uses Rspamd's own
            /// threshold
            [value_name = "SCORE", help_heading = "Spam"]
            tag_score: Option<$crate::domains::Score> = None;

            /// Minimum Rspamd score at which a message is rejected; 0 uses Rspamd's own threshold
            [value_name = "SCORE", help_heading = "Spam"]
            reject_score: Option<$crate::domains::Score> = None;
        }
    };
}
