//! The `[limits]` section, with defaults and allowed values. The first part is for operators.
//! Internal limits are read in the same way, so that tests can reach them quickly, but they are
//! left out of the reference and may change in any release. A new limit that no test must change is
//! a constant.
//!
//! When a limit is reached, the node answers 4xx, waits, or drops the excess and counts it.

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use super::read::Section;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const KIB: usize = 1024;
const MIB: u64 = 1024 * 1024;
const GIB: u64 = 1024 * MIB;

/// Defines [`Limits`] from lines of the form `name: type = default, allowed values;`.
macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr, $allowed:expr;)*) => {
        /// The limits on one node's memory, disk, time and rates, from the `[limits]` section.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Limits { $($(#[$doc])* pub $name: $type,)* }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Limits {
            /// Reads the `[limits]` section. Missing and invalid limits get their defaults.
            pub(super) fn read(section: &Section<'_>) -> Self {
                section.allow_only(&[$(stringify!($name),)*]);
                Self { $($name: read(section, stringify!($name), $default, $allowed),)* }
            }
        }
    };
}

limits! {
    // Capacity: the limits to look at first.
    /// The maximum number of concurrent SMTP sessions; further clients are greeted with 421. Each
    /// session needs a file descriptor and 20 to 300 KiB of memory.
    sessions_max: usize = 5000, 1..;
    /// The maximum number of concurrent sessions of one client (IPv4 address or IPv6 /64) while the
    /// host is crowded; more are greeted with 421. An IPv4 /24 or IPv6 /56 may have twice as many,
    /// and an IPv6 /48 four times as many.
    sessions_per_network_max: usize = 64, 1..;
    /// The maximum number of concurrent connections to all customers' servers together. Each needs
    /// a file descriptor. A customer gets at most half of those that others leave free.
    outbound_connections_max: usize = 2000, 1..;
    /// The free disk space below which new mail is answered 452, so that delivery results can still
    /// be recorded.
    disk_reserve_bytes: u64 = 256 * MIB, 0..;
    /// A node exits if one write to its spool hangs this long, so that other hosts deliver its
    /// mail. Storage snapshots and failovers usually take less time.
    disk_hang_timeout: Duration = 2 * MINUTE, SECOND..;
    /// The percentage of the disk space not used by others that one customer's queued mail may
    /// take, with its envelopes. Bounces to strangers get half as much. Beyond this share, the
    /// customer's recipients are answered 452, so that one failing server cannot block all mail.
    spool_share_percent: u64 = 20, 0..=100;
    /// The maximum disk space for a host's own failed and quarantined mail, which is also limited to
    /// an eighth of the disk. The copies for other hosts take about as much again. A busy host
    /// rewrites all kept mail about once an hour.
    kept_bytes_max: u64 = 512 * MIB, 0..;
    /// The maximum size of the trace, which is also limited to a tenth of the disk. If the trace
    /// grows larger, its oldest days are deleted before `trace.retention` has passed.
    trace_bytes_max: u64 = 20 * GIB, MIB..;

    // What one client may do.
    /// The number of rejected or unknown commands after which a session ends with 421, as in
    /// Postfix. This slows down dictionary attacks. Deferred recipients do not count, nor do those
    /// rejected after an accepted recipient.
    session_errors_max: u32 = 20, 0..;
    /// The maximum number of recipients of one message; more are answered 452. RFC 5321 section
    /// 4.5.3.1.8 requires at least 100. The upper bound is 2,000, so that the recipients' states
    /// fit into one call to the host with the copy.
recipients_max: usize = 1000, 100..=2000;
    /// The maximum size of a message header, as in Exchange. DKIM and filters need the header in
    /// memory, and what they cannot see must not be delivered.
    header_bytes_max: usize = 256 * KIB, 4 * KIB..=256 * KIB;
    /// The maximum number of fields in a message header. Each field costs a request to each milter.
    /// Genuine mail has at most a few hundred.
    header_fields_max: usize = 2000, 100..=10_000;
    /// The number of Received fields that a message may have before it is rejected as a loop
    /// (RFC 5321 section 6.3).
    hops_max: usize = 100, 1..;
    /// How long a client may take to send a command line, from our last reply to the line's CRLF
    /// (RFC 5321 section 4.5.3.2.7).
    command_timeout: Duration = 5 * MINUTE, MILLISECOND..;
    /// How long a client may be silent during DATA or BDAT. The limit frees the sessions of dead
    /// clients.
    data_idle_timeout: Duration = 3 * MINUTE, MILLISECOND..;
    /// The minimum rate, in bytes per second, at which a client must send a message. A client that
    /// is always faster may take as long as it needs.
    data_rate_min: u64 = 500, 1..;
    /// How long a load balancer may take to send its PROXY header, as in Postfix.
    proxy_header_timeout: Duration = 5 * SECOND, MILLISECOND..;
    /// The maximum number of ETRN commands from one client per minute; more are answered 458.
    /// Larger networks get multiples, as in `sessions_per_network_max`.
    etrn_per_network_max: usize = 20, 0..;
    /// The shortest time between two retries of a domain that ETRN causes. A request that comes
    /// sooner waits.
    etrn_interval: Duration = 30 * SECOND, MILLISECOND..;
    /// The maximum number of messages from one client to role addresses per hour; more are
    /// answered 450. Larger networks get multiples, as in `sessions_per_network_max`. Customers'
    /// contacts whose address SPF confirms are counted separately.
    role_messages_per_network_max: usize = 10, 0..;
    /// The maximum number of messages from all clients to role addresses per hour. Half of the
    /// limit is reserved for clients that have sent none.
    role_messages_max: usize = 100, 0..;

    // Junk.
    /// How many unknown recipients of a domain may wait for the first reply of a server that
    /// rejects most of them. Beyond the limit, each client network gets 100 more in five minutes,
    /// and then 450 replies. Known senders may use twice as many. If the server is slow to answer,
    /// the limit is ten times as high.
    guesses_queued_max: u64 = 1000, 1..;
    /// How many rejections per domain and check are logged and traced in ten minutes; more are only
    /// counted. Each takes about 250 bytes in the log, and as much in the trace.
    rejections_logged_max: u64 = 2000, 1..;
    /// How long a client waits for a callout. An answer that arrives later is used for the client's
    /// next attempt.
    callout_timeout: Duration = 5 * SECOND, MILLISECOND..;
    /// The maximum number of concurrent callout connections to the servers of one domain. A higher
    /// limit puts more load on those servers during a dictionary attack.
    callout_connections_max: usize = 4, 1..;

    // Filters and DNS.
    /// The maximum number of connections to one milter that are checking a recipient or a message.
    /// Further checks wait for at most `filter.timeout`. With the idle connections, the default
    /// total is 100, as in Postfix. A client network gets at most half of those that others leave
    /// free.
    milter_sessions_max: usize = 80, 1..=100_000;
    /// The maximum number of connections to one milter that wait for an SMTP client. Beyond the
    /// limit, the oldest is closed, and its commands are replayed to the milter when the
    /// transaction continues.
    milter_idle_sessions_max: usize = 20, 0..;
    /// The memory for all bodies that milters have replaced and that are not stored yet. A message
    /// that does not fit is deferred. The limit must exceed `smtp.message_size_max`.
    filter_body_bytes_max: usize = 256 * KIB * KIB, KIB * KIB..=1024 * 1024 * KIB * KIB;
    /// The time limit for the parallel SPF, DKIM and DMARC lookups of one message, and again for
    /// the rest of DMARC. A timeout gives the result `temperror`.
    authentication_timeout: Duration = 3 * SECOND, Duration::ZERO..;
    /// The time limit for one DNS lookup with all its retries. A timeout is a temporary failure.
    dns_timeout: Duration = 10 * SECOND, MILLISECOND..;
    /// The time limit for one run of `dns.command`, after which its processes are killed and the
    /// command is retried. No other DNS change is made meanwhile.
    dns_command_timeout: Duration = 30 * SECOND, MILLISECOND..;

    // Delivery.
    /// The time limit for opening a TCP connection to a server, as in Postfix.
    connect_timeout: Duration = 30 * SECOND, MILLISECOND..;
    /// How long to wait for a server's banner, and for its replies to EHLO, MAIL and RCPT (RFC 5321
    /// section 4.5.3.2).
    reply_timeout: Duration = 5 * MINUTE, MILLISECOND..;
    /// How long to wait for a server's reply to the final dot (RFC 5321 section 4.5.3.2.6). A
    /// shorter time causes duplicates.
    final_reply_timeout: Duration = 10 * MINUTE, MILLISECOND..;
    /// How many recipients a server may reject before we close the connection. Servers slow down
    /// clients with many unknown recipients: Postfix does so from the tenth error on.
    rejections_per_connection_max: usize = 8, 1..;
    /// The longest pause before an unreachable destination is tried again. Mail can wait this long
    /// after the server is repaired.
    probe_pause_max: Duration = 5 * MINUTE, MILLISECOND..;
    /// The time after which the text of a delivered message is removed from the disk. Compaction
    /// takes up to 15 minutes more, so by default no text is left an hour after delivery.
    delivered_text_retention: Duration = 45 * MINUTE, Duration::ZERO..;
    /// The maximum size of the record of ended messages, which takes 16 bytes for each message of
    /// this host and each copy. A host that is away until its copies have dropped out of the record
    /// delivers them again.
    ended_bytes_max: u64 = 128 * MIB, 64 * KIB as u64..;

    // Pages and the HTTP API.
    /// The maximum number of HTTP connections. At the limit, a new connection replaces an idle one.
    http_connections_max: usize = 512, 1..;
    /// The maximum number of HTTP connections from one client network, with multiples as in
    /// `sessions_per_network_max`. A browser opens six. Behind a proxy, the limit applies to
    /// concurrent requests.
    http_connections_per_network_max: usize = 16, 1..;
    /// The maximum requests per minute of one operator, counting its token, its sessions and the
    /// customer links that it made. The default lets a billing system add a few thousand domains
    /// without a pause.
    operator_requests_per_minute_max: u32 = 3000, 1..;
    /// The maximum requests per minute of one customer, counting all its tokens and links.
    customer_requests_per_minute_max: u32 = 600, 1..;
    /// How many of a customer's requests per minute may be changes. Each change is an entry in the
    /// Raft log and in the audit log.
    customer_changes_per_minute_max: u32 = 120, 1..;
    /// How many searches for mail one operator or customer may run per minute. Each makes all hosts
    /// read their disks.
    searches_per_minute_max: u32 = 120, 1..;
    /// How many invalid tokens one client network may present per minute, and as many invalid links
    /// and cookies, with multiples as in `sessions_per_network_max`. Each costs a call to the
    /// leader. Valid credentials are never refused.
    failed_logins_per_minute_max: usize = 30, 1..;

    // Internal limits.

    // Sessions: what one client may do.
    /// The maximum length of an SMTP command line, including CRLF. RFC 5321 requires 512 bytes, and
    /// extensions need more.
    command_bytes_max: usize = 2 * KIB, 512..;
    /// The length up to which an overlong command line is answered 500. A longer line ends the
    /// session with 421, so that a line cannot be endless.
    command_discard_bytes_max: u64 = MIB, 0..;
    /// The number of commands after which a session ends with 421, so that no session lasts
    /// forever.
    session_commands_max: u32 = 100_000, 1..;
    /// How many commands such as NOOP and RSET may follow the last message before each further one
    /// counts as an error, like `smtpd_junk_command_limit` in Postfix.
    session_junk_commands_max: u32 = 100, 1..;
    /// The number of messages after which a session ends with 421. The limit is announced with
    /// MAILMAX (RFC 9422).
    session_messages_max: u32 = 25_000, 1..;
    /// The maximum size of the addresses and parameters in one envelope; more recipients are
    /// answered 452. The default holds a hundred recipients of the greatest length; a thousand
    /// would take a MiB in each session.
    envelope_bytes_max: usize = 64 * KIB, 4 * KIB..;
    /// The memory for all envelopes being received, not counting the first 4 KiB of each. Beyond its
    /// share, a client network's long lists of recipients are answered 452.
    all_envelopes_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// The percentage of `sessions_max` that is reserved for exempt networks and for networks
    /// without a session, so that clients with many sessions cannot take the last one.
    sessions_reserved_percent: usize = 10, 0..=100;
    /// The percentage of `sessions_max` at which the host counts as crowded:
    /// `sessions_per_network_max` applies, and silent clients are closed after `crowded_timeout`.
    /// Below this level, large providers may use as many sessions as they want.
    sessions_crowded_percent: usize = 80, 0..=100;
    /// How long a client may be silent while the host is short of sessions, as in Postfix under
    /// stress.
    crowded_timeout: Duration = 10 * SECOND, MILLISECOND..;
    /// The memory for all headers being received, not counting the first 64 KiB of each. Beyond its
    /// share, a client network's messages with larger headers are answered 452.
    all_headers_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// A message that is too long is read to its end, so that the client gets the reply 552. If it
    /// is too long by more than this, the session ends with 421.
    discard_bytes_max: u64 = GIB, 0..;
    /// How many Received fields of this host a message may have before it is rejected as a loop.
    /// Forwarded mail can pass through more than once.
    own_hops_max: usize = 4, 0..;
    /// The pause before the banner for new clients. A client that sends anything during the pause
    /// is disconnected.
    greet_pause: Duration = 2 * MILLISECOND, Duration::ZERO..;
    /// The maximum number of load balancer connections whose PROXY header has not arrived; more are
    /// greeted with 421. Such connections do not count as sessions yet.
    proxy_connections_max: usize = 1024, 1..=1_000_000;
    /// How long a client may send the text of a message slower than `data_rate_min`. Faster phases
    /// make up for slower ones.
    data_timeout: Duration = 5 * MINUTE, MILLISECOND..;
    /// After closing a session we discard what the client still sends for this time. Otherwise a
    /// TCP reset could destroy our last reply.
    linger_timeout: Duration = 2 * SECOND, Duration::ZERO..;
    /// The pause after `accept` has failed for lack of file descriptors or memory, which prevents a
    /// busy loop.
    accept_pause: Duration = 100 * MILLISECOND, MILLISECOND..;
    /// The time limit for a TLS handshake, so that a stalled handshake frees its connection.
    tls_handshake_timeout: Duration = 30 * SECOND, MILLISECOND..;
    /// How long running transactions may take to finish when the node stops. Keep this well below
    /// the time after which the supervisor kills the node.
    shutdown_timeout: Duration = 30 * SECOND, Duration::ZERO..;
    /// A starting node waits this long for the latest replicated state before it accepts mail.
    /// During an election, or without a quorum, it then uses the last state it has.
    catch_up_timeout: Duration = 5 * SECOND, Duration::ZERO..;

    // Spool: disk and memory of queued messages.
    /// The size of one preallocated segment file. The spool takes and frees disk space in steps of
    /// this size.
    segment_bytes: u64 = 64 * MIB, MIB..;
    /// The maximum size of all queued mail to our own role addresses, which anybody can write to.
    role_waiting_bytes_max: u64 = 64 * MIB, 0..;
    /// The maximum size of a message to our own postmaster while no operators are configured to
    /// read it.
    unread_message_bytes_max: u64 = MIB, 0..;
    /// A message up to this size is stored in one spool record, which is read whenever its envelope
    /// is needed.
    inline_message_bytes_max: usize = 64 * KIB, 0..;
    /// Messages up to this size are stored in one write, and are copied and first delivered from
    /// memory. That is about 98% of all mail. Larger ones are written in steps of this size.
    fresh_message_bytes_max: usize = KIB * KIB, 0..;
    /// The memory for the texts of all new messages up to `fresh_message_bytes_max`. When it is
    /// used up, messages are written in steps of 64 KiB.
    fresh_cache_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// The maximum amount of message text that waits to be written to disk. Beyond the limit,
    /// clients wait.
    spool_queue_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// The maximum size of one write to the spool. Larger writes save system calls, and smaller
    /// ones let other writers in between.
    spool_batch_bytes_max: usize = 4 * KIB * KIB, 0..;
    /// The maximum number of status updates that wait for a failing disk. Beyond the limit, updates
    /// that only postpone a retry are dropped.
    status_updates_waiting_max: usize = 100_000, 0..;
    /// A spool segment is compacted when its live data falls below this percentage. A higher value
    /// saves disk space and costs writes.
    compact_live_percent: u64 = 50, 0..=100;
    /// The maximum rate at which spool compaction writes, so that it does not delay new mail.
    compact_bytes_per_second: u64 = 16 * MIB, 1..;

    // Delivery.
    /// The number of concurrent connections to a destination before its capacity is known, as in
    /// Postfix.
    initial_destination_concurrency: u32 = 5, 1..;
    /// The number of messages after which an outbound connection is closed, so that no connection
    /// lasts forever.
    messages_per_connection_max: u32 = 1000, 1..;
    /// How long to wait for a server's reply to DATA (RFC 5321 section 4.5.3.2.4).
    data_reply_timeout: Duration = 2 * MINUTE, MILLISECOND..;
    /// The time limit for sending one block of message text (RFC 5321 section 4.5.3.2.5).
    data_block_timeout: Duration = 3 * MINUTE, MILLISECOND..;
    /// The maximum size of one SMTP reply with all its lines, so that a server cannot fill our
    /// memory.
    reply_bytes_max: usize = 8 * KIB, 512..;
    /// The maximum number of lines in one SMTP reply, so that a reply cannot be endless.
    reply_lines_max: usize = 128, 1..;
    /// The maximum number of commands that are sent before their replies are read. With more, both
    /// sides could wait for each other with full buffers (RFC 2920 section 3.1).
    pipelined_commands_max: usize = 100, 1..;
    /// How long to wait for a last reply after QUIT or a failed write. The wait is short, since
    /// that reply rarely matters.
    last_reply_timeout: Duration = 2 * SECOND, MILLISECOND..;
    /// The first pause before an unreachable destination is tried again. The pause doubles after
    /// each failure.
    probe_pause_min: Duration = 5 * SECOND, MILLISECOND..;
    /// The maximum number of attempts whose results are being reported, in bounces or to the
    /// blacklist. Beyond the limit, connections wait.
    results_waiting_max: usize = 1000, 1..;
    /// The maximum number of servers that are tried in one delivery attempt. Each can cost a
    /// timeout.
    servers_per_attempt_max: usize = 10, 1..;
    /// The maximum number of lines that wait to be written to the delivery log, and likewise to the
    /// node's log; more are dropped and counted.
    log_lines_max: usize = 10_000, 1..;
    /// The maximum number of addresses that are tried for one server name, so that other servers
    /// get a turn.
    addresses_per_host_max: usize = 4, 1..;
    /// The memory for cached DNS answers, which senders can fill. The default holds 25,000 typical
    /// answers.
    dns_cache_bytes_max: usize = 32 * KIB * KIB, 64 * KIB..;
    /// How many slow DNS lookups may continue, to fill the cache, after their callers have stopped
    /// waiting. Each needs sockets.
    dns_background_lookups_max: usize = 256, 0..=1_000_000;

    /// The maximum number of messages that Rspamd checks at the same time. Further ones wait here,
    /// where client networks take turns, and not in the single queue of Rspamd.
    rspamd_checks_max: usize = 200, 1..;

    // Authentication of senders.
    /// The maximum number of DNS lookups for the SPF check of one message. RFC 7208 section 4.6.4
    /// allows ten terms, some of which need several lookups.
    authentication_lookups_max: usize = 40, 0..;
    /// The maximum number of DKIM signatures that are verified per message, starting with those of
    /// the author's and the sender's domain. Each costs a DNS lookup and CPU time.
    authentication_signatures_max: usize = 5, 0..;
    /// How many lookups, for all messages together, may run in parallel with each message's SPF
    /// check and first DKIM key. Beyond the limit, lookups run sequentially. Each needs up to three
    /// sockets.
    authentication_parallel_lookups_max: usize = 1024, 0..=1_000_000;

    // Mail to the operators.
    /// How much of a message to a role address is forwarded to the operators. Anybody can write to
    /// those addresses.
    role_copy_bytes_max: usize = KIB * KIB, 0..;

    // Monitoring.
    /// A background worker counts as stalled if it makes no progress in its work for this long.
    /// `mxfleet doctor` and an alert then name it. Some workers wait a minute before they retry.
    worker_stall_timeout: Duration = 5 * MINUTE, SECOND..;
    /// Mail of a destination has stalled if it has been due for this time without an attempt.
    stalled_after: Duration = 15 * MINUTE, MILLISECOND..;
    /// The rejections of a domain are compared with its usual rate once per window.
    rejections_window: Duration = 5 * MINUTE, MILLISECOND..;

    // Callouts.
    /// The maximum number of callout connections for all domains together. Each needs a file
    /// descriptor.
    all_callout_connections_max: usize = 1000, 1..;
    /// The maximum number of callouts per domain whose clients have stopped waiting. At the limit,
    /// no new callouts are made.
    callouts_waiting_max: usize = 100, 0..;
    /// How long callouts to a server are suspended after it did not answer, so that clients do not
    /// wait for it.
    callout_pause: Duration = 30 * SECOND, Duration::ZERO..;

    // Trace, logs and VERP reports.
    /// The maximum number of events that wait to be written to the trace; more are dropped and
    /// counted.
    trace_events_max: usize = 50_000, 1..;
    /// A stopping node waits this long for each log to be written, in case its reader hangs.
    log_flush_timeout: Duration = 5 * SECOND, Duration::ZERO..;
    /// How many reports to VERP return paths are remembered, so that none counts twice. Further
    /// reports are ignored.
    verp_reports_max: usize = 1_000_000, 0..;
    /// Mail sent with a VERP return path counts as accepted if no failure was reported in this
    /// time. Servers report within minutes.
    verp_report_timeout: Duration = 24 * HOUR, Duration::ZERO..;

    // HTTP: the public and the metrics listener, each.
    /// The time limit for receiving an HTTP request header, so that slow clients cannot occupy the
    /// connections.
    http_header_timeout: Duration = 30 * SECOND, MILLISECOND..;

    // Blacklist.
    /// The maximum number of rejections that wait to be reported to the fleet. Beyond the limit,
    /// the oldest are dropped and counted.
    blacklist_backlog_max: usize = 200_000, 1..;
    /// Rejections are collected for this time and reported together, which saves Raft commands.
    blacklist_batch_delay: Duration = 20 * MILLISECOND, Duration::ZERO..;
    /// How many blacklisted recipients per server may wait for a recheck, which tests whether the
    /// server accepts them again. More are dropped; the next message for them starts another
    /// recheck.
    blacklist_checks_waiting_max: usize = 200, 0..;
    /// The pause between two rechecks of blacklisted recipients at one server, to limit its load.
    blacklist_check_pause: Duration = 500 * MILLISECOND, Duration::ZERO..;
    /// The time between a recipient's last rejection and its recheck, which lets a short outage of
    /// the server's directory pass.
    blacklist_check_delay: Duration = 10 * SECOND, Duration::ZERO..;
    /// In a domain that has accepted no mail yet, the time until a blacklisted recipient is
    /// rechecked without any message for it. The delay doubles after each recheck, up to
    /// `blacklist_check_interval`.
    blacklist_doubt_delay: Duration = 10 * SECOND, MILLISECOND..;
    /// The time between two rechecks of the same blacklisted recipient. A new mailbox can stay
    /// blacklisted this long.
    blacklist_check_interval: Duration = HOUR, Duration::ZERO..;
    /// How many observations about recipients, other than rejections, may wait to be reported to
    /// the fleet; more are dropped and counted.
    observations_waiting_max: usize = 20_000, 0..;
    /// Observations about recipients are collected for this time, and then reported to the fleet
    /// together.
    observations_batch_delay: Duration = 100 * MILLISECOND, Duration::ZERO..;
}

/// A type that the value of a limit can have: a number, a size or a duration.
trait Value: PartialOrd + Debug + Sized {
    fn read(section: &Section<'_>, name: &str) -> Option<Self>;
}

impl Value for Duration {
    fn read(section: &Section<'_>, name: &str) -> Option<Self> {
        section.duration(name)
    }
}

macro_rules! numbers {
    ($($type:ty)*) => {
        $(impl Value for $type {
            fn read(section: &Section<'_>, name: &str) -> Option<Self> {
                if name.contains("bytes") { section.size(name) } else { section.number(name) }
            }
        })*
    };
}

numbers!(u32 u64 usize);

fn read<T: Value>(
    section: &Section<'_>,
    name: &str,
    default: T,
    allowed: impl RangeBounds<T>,
) -> T {
    let Some(value) = T::read(section, name) else { return default };
    let bound = match (allowed.start_bound(), allowed.end_bound()) {
        (Bound::Included(min), _) if value < *min => format!("must be at least {min:?}"),
        (_, Bound::Included(max)) if value > *max => format!("must be at most {max:?}"),
        _ => return value,
    };
    section.add_problem(name, &bound);
    default
}
