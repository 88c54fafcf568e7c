//! The `[limits]` section, with defaults and allowed values. The first part is for operators. Internal
//! limits are read in the same way, so that tests can reach them quickly, but they are left out of the
//! reference and may change in any release. A new limit that no test must change is a constant.
//!
//! Beyond a limit we answer 4xx, wait, or drop and count.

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
        /// The limits of one node.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Limits { $($(#[$doc])* pub $name: $type,)* }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Limits {
            /// Read the `[limits]` section. Missing and invalid limits have their defaults.
            pub(super) fn read(section: &Section<'_>) -> Self {
                section.only(&[$(stringify!($name),)*]);
                Self { $($name: read(section, stringify!($name), $default, $allowed),)* }
            }
        }
    };
}

limits! {
    // Capacity: the limits to look at first.
    /// Concurrent sessions; more are greeted with 421. Each needs a file descriptor and 20 to
    /// 300 KiB of memory.
    sessions_max: usize = 5000, 1..;
    /// Concurrent sessions of one client (IPv4 address or IPv6 /64) while the host is crowded; more
    /// are greeted with 421. The networks around it have a multiple: IPv4 /24 and IPv6 /56 twice,
    /// IPv6 /48 four times.
    sessions_per_network_max: usize = 64, 1..;
    /// Concurrent connections to all customers' servers together. Each needs a file descriptor.
    outbound_connections_max: usize = 2000, 1..;
    /// Free disk space below which mail is answered 452, so that results can still be recorded.
    disk_reserve_bytes: u64 = 256 * MIB, 0..;
    /// A node exits if one write to its spool hangs this long, so that other hosts deliver its mail.
    /// Snapshots and failovers of storage usually take less.
    disk_hang_timeout: Duration = 2 * MINUTE, SECOND..;
    /// Percentage of the disk space not used by others that the queued mail of one customer may
    /// use. Beyond it its recipients are answered 452, so that one failing server cannot block all.
    spool_share_percent: u64 = 20, 0..=100;
    /// Mail that failed without a bounce, and is kept for `queue.keep_failed`. It never gets more
    /// than a quarter of the free disk space. A busy host rewrites all of it about once an hour.
    kept_bytes_max: u64 = 512 * MIB, 0..;
    /// Size of the trace, which also uses at most a tenth of the disk. The oldest days are deleted
    /// before `trace.retention` if it is larger.
    trace_bytes_max: u64 = 20 * GIB, MIB..;

    // What one client may do.
    /// Rejected or unknown commands in one session before 421, as in Postfix. It slows down
    /// dictionary attacks. Deferred recipients do not count, nor those rejected after an accepted one.
    session_errors_max: u32 = 20, 0..;
    /// Recipients of one message before 452. RFC 5321 section 4.5.3.1.8 requires at least 100.
/// At most 2,000, so that their states fit into one call to the host with the copy.
recipients_max: usize = 1000, 100..=2000;
    /// Size of the header of a message, as in Exchange. DKIM and filters need it in memory, and
    /// what they cannot see must not be delivered.
    header_bytes_max: usize = 256 * KIB, 4 * KIB..=256 * KIB;
    /// Fields in the header of a message. Each is a request to each milter. Genuine mail has at
    /// most a few hundred.
    header_fields_max: usize = 2000, 100..=10_000;
    /// Received fields in a message before it is rejected as a loop (RFC 5321 section 6.3).
    hops_max: usize = 100, 1..;
    /// Time for one command line, from our last reply to its CRLF (RFC 5321 section 4.5.3.2.7).
    command_timeout: Duration = 5 * MINUTE, MILLISECOND..;
    /// Longest silence during DATA or BDAT, so that a dead client frees its session.
    data_idle_timeout: Duration = 3 * MINUTE, MILLISECOND..;
    /// Bytes per second of a message's text. A client that is always faster has any time it needs.
    data_rate_min: u64 = 500, 1..;
    /// Time for the PROXY header of a load balancer, as in Postfix.
    proxy_header_timeout: Duration = 5 * SECOND, MILLISECOND..;
    /// ETRN commands of one client per minute, with multiples as in `sessions_per_network_max`;
    /// more are answered 458.
    etrn_per_network_max: usize = 20, 0..;
    /// Shortest time between two retries of a domain that ETRN causes. An earlier request waits.
    etrn_interval: Duration = 30 * SECOND, MILLISECOND..;
    /// Messages of one client to role addresses per hour, with multiples as in
    /// `sessions_per_network_max`; more are answered 450. Contacts of customers whose address SPF
    /// confirms are counted separately.
    role_messages_per_network_max: usize = 10, 0..;
    /// Messages of all clients to role addresses per hour. Half of it is reserved for clients that
    /// have sent none.
    role_messages_max: usize = 100, 0..;

    // Junk.
    /// Unknown recipients of a domain that wait for the first reply of a server that rejects most of
    /// them. Beyond it, each client network gets 100 more in five minutes, and then 450. Known
    /// senders may use twice as many. If the server is slow to answer, the limit is ten times as high.
    guesses_queued_max: u64 = 1000, 1..;
    /// Rejections of one domain by one check that are logged and traced in ten minutes; more are
    /// only counted. Each takes about 250 bytes in the log, and as much in the trace.
    rejections_logged_max: u64 = 2000, 1..;
    /// How long a client waits for a callout. A later answer counts for its next attempt.
    callout_timeout: Duration = 5 * SECOND, MILLISECOND..;
    /// Concurrent connections for callouts to the servers of one domain. More means more load
    /// there during a dictionary attack.
    callout_connections_max: usize = 4, 1..;

    // Filters and DNS.
    /// Connections to one milter on which a recipient or a message is being checked. Others wait
    /// for at most `filter.timeout`. With the idle ones it is 100, the default of Postfix.
    milter_sessions_max: usize = 80, 1..=100_000;
    /// Connections to one milter that wait for an SMTP client. Beyond it the oldest is closed, and
    /// the milter gets the commands of that transaction again when it continues.
    milter_idle_sessions_max: usize = 20, 0..;
    /// Memory for all bodies that milters have replaced and that are not stored yet; a message
    /// beyond it is deferred. It must exceed `smtp.message_size_max`.
    filter_body_bytes_max: usize = 256 * KIB * KIB, KIB * KIB..=1024 * 1024 * KIB * KIB;
    /// Time for the independent lookups of one message, and again for the rest of DMARC. Then the
    /// result is `temperror`.
    authentication_timeout: Duration = 3 * SECOND, Duration::ZERO..;
    /// Time for one DNS lookup with all its retries. Then it fails temporarily.
    dns_timeout: Duration = 10 * SECOND, MILLISECOND..;
    /// Time for one run of `dns.command`. Then all its processes are killed, and it is retried. No
    /// other change of DNS is made meanwhile.
    dns_command_timeout: Duration = 30 * SECOND, MILLISECOND..;

    // Delivery.
    /// Time for a TCP connect, as in Postfix.
    connect_timeout: Duration = 30 * SECOND, MILLISECOND..;
    /// Time for the banner and the replies to EHLO, MAIL and RCPT (RFC 5321 section 4.5.3.2).
    reply_timeout: Duration = 5 * MINUTE, MILLISECOND..;
    /// Time for the reply to the final dot (RFC 5321 section 4.5.3.2.6). Less causes duplicates.
    final_reply_timeout: Duration = 10 * MINUTE, MILLISECOND..;
    /// Recipients that a server may reject on one connection before we close it. Servers slow down
    /// clients with many unknown recipients: Postfix does from the tenth error on.
    rejections_per_connection_max: usize = 8, 1..;
    /// Longest pause before an unreachable destination is tried again. After a repair, its mail
    /// can wait this long.
    probe_pause_max: Duration = 5 * MINUTE, MILLISECOND..;
    /// Text of delivered messages is removed from the disk after this time. Compaction takes up to
    /// 15 minutes more, so that no text is left an hour after delivery.
    delivered_text_retention: Duration = 45 * MINUTE, Duration::ZERO..;
    /// Size of the record of ended messages, 16 bytes for each one of this host and each copy. A
    /// host that is away until its copies are no longer in the record delivers them again.
    ended_bytes_max: u64 = 128 * MIB, 64 * KIB as u64..;

    // Pages and the HTTP API.
    /// Connections; a new one replaces an idle one.
    http_connections_max: usize = 512, 1..;
    /// Connections of one client network, with multiples as in `sessions_per_network_max`; a
    /// browser opens six. Behind a proxy, concurrent requests.
    http_connections_per_network_max: usize = 16, 1..;
    /// Requests of one operator, with its token, its sessions and the customer links that it made.
    /// A billing system can add some thousand domains without a pause.
    operator_requests_per_minute_max: u32 = 3000, 1..;
    /// Requests of one customer, with all its tokens and links.
    customer_requests_per_minute_max: u32 = 600, 1..;
    /// Changes among those. Each is an entry in the Raft log and in the audit log.
    customer_changes_per_minute_max: u32 = 120, 1..;
    /// Searches for mail of one operator or customer. Each makes all hosts read their disks.
    searches_per_minute_max: u32 = 120, 1..;
    /// Invalid tokens of one client network, and as many invalid links and cookies, with multiples
    /// as in `sessions_per_network_max`. Each asks the leader. Valid ones are never refused.
    failed_logins_per_minute_max: usize = 30, 1..;

    // Internal limits.

    // Sessions: what one client may do.
    /// Longest command line, CRLF included. RFC 5321 requires 512; extensions add to it.
    command_bytes_max: usize = 2 * KIB, 512..;
    /// Longer command lines are answered 500 up to this length, and 421 beyond it, so that a line
    /// cannot be endless.
    command_discard_bytes_max: u64 = MIB, 0..;
    /// Commands in one session before 421, so that no session lasts forever.
    session_commands_max: u32 = 100_000, 1..;
    /// Commands such as NOOP and RSET since the last message, before each further one counts as an
    /// error. The same as `smtpd_junk_command_limit` in Postfix.
    session_junk_commands_max: u32 = 100, 1..;
    /// Messages in one session before 421, announced with MAILMAX (RFC 9422).
    session_messages_max: u32 = 25_000, 1..;
    /// Addresses and parameters of one envelope before 452. The default holds a hundred recipients
    /// of the greatest length; a thousand of them would take a MiB in each session.
    envelope_bytes_max: usize = 64 * KIB, 4 * KIB..;
    /// Memory of all envelopes being received, not counting the first 4 KiB of each. When it is
    /// used up, long lists of recipients are answered 452 and other mail passes.
    all_envelopes_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// Percentage of `sessions_max` reserved for exempt networks and for networks without a
    /// session, so that clients with many sessions cannot take the last one.
    sessions_reserved_percent: usize = 10, 0..=100;
    /// Percentage of `sessions_max` from which on the host is crowded: `sessions_per_network_max`
    /// applies, and silent clients are closed after `crowded_timeout`. Below it, large providers
    /// may use as many sessions as they want.
    sessions_crowded_percent: usize = 80, 0..=100;
    /// Longest silence of a client while the host is crowded, as in Postfix under stress.
    crowded_timeout: Duration = 10 * SECOND, MILLISECOND..;
    /// Memory of all headers being received, not counting the first 64 KiB of each. When it is used
    /// up, messages with larger headers are answered 452 and other mail passes.
    all_headers_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// A message that is too long is read to its end, so that the client gets the reply 552. If it
    /// is too long by more than this, the session ends with 421.
    discard_bytes_max: u64 = GIB, 0..;
    /// Received fields written by this host before a message is rejected as a loop. Forwarded mail
    /// can pass more than once.
    own_hops_max: usize = 4, 0..;
    /// Pause before the banner for new clients. One that sends something during it is disconnected.
    greet_pause: Duration = 2 * MILLISECOND, Duration::ZERO..;
    /// Connections of load balancers whose PROXY header has not arrived; more are greeted with 421.
    /// They do not count as sessions yet.
    proxy_connections_max: usize = 1024, 1..=1_000_000;
    /// How long a client may send the text of a message slower than `data_rate_min`. Faster phases
    /// make up for slower ones.
    data_timeout: Duration = 5 * MINUTE, MILLISECOND..;
    /// After closing a session we discard what the client still sends for this time. Otherwise a
    /// TCP reset could destroy our last reply.
    linger_timeout: Duration = 2 * SECOND, Duration::ZERO..;
    /// Pause after `accept` failed for lack of file descriptors or memory. It prevents a busy loop.
    accept_pause: Duration = 100 * MILLISECOND, MILLISECOND..;
    /// Time for a TLS handshake, so that a stalled one frees its connection.
    tls_handshake_timeout: Duration = 30 * SECOND, MILLISECOND..;
    /// Time for running transactions to finish when the node stops. Keep it well below the time
    /// after which the supervisor kills the node.
    shutdown_timeout: Duration = 30 * SECOND, Duration::ZERO..;
    /// A starting node waits this long for the latest replicated state before it accepts mail. During
    /// an election, or without a quorum, it then uses the last state it has.
    catch_up_timeout: Duration = 5 * SECOND, Duration::ZERO..;

    // Spool: disk and memory of queued messages.
    /// Size of one segment file, preallocated. The spool takes and frees disk space in such steps.
    segment_bytes: u64 = 64 * MIB, MIB..;
    /// Queued mail to our own role addresses. Anybody can write to them.
    role_waiting_bytes_max: u64 = 64 * MIB, 0..;
    /// Size of a message to our own postmaster while no operators are configured to read it.
    unread_message_bytes_max: u64 = MIB, 0..;
    /// Messages up to this size are one record, which is read whenever its envelope is needed.
    inline_message_bytes_max: usize = 64 * KIB, 0..;
    /// Messages up to this size are stored in one write, and are copied and first delivered from
    /// memory. That is about 98% of all mail. Larger ones are written in steps of this size.
    fresh_message_bytes_max: usize = KIB * KIB, 0..;
    /// Memory for these texts together. Without room, messages are written in steps of 64 KiB.
    fresh_cache_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// Text waiting to be written to disk; beyond it clients wait.
    spool_queue_bytes_max: usize = 64 * KIB * KIB, 0..;
    /// Bytes per write. More saves system calls, less lets other writers in between.
    spool_batch_bytes_max: usize = 4 * KIB * KIB, 0..;
    /// Status updates waiting for a failing disk. Beyond it, updates that only postpone a retry
    /// are dropped.
    status_updates_waiting_max: usize = 100_000, 0..;
    /// Segments with a smaller percentage of live data are compacted. More saves disk space, and
    /// costs writes.
    compact_live_percent: u64 = 50, 0..=100;
    /// Bytes per second that compaction may write, so that it does not delay new mail.
    compact_bytes_per_second: u64 = 16 * MIB, 1..;

    // Delivery.
    /// Concurrent connections to a destination before its capacity is known, as in Postfix.
    initial_destination_concurrency: u32 = 5, 1..;
    /// Messages on one connection before it is closed, so that no connection lasts forever.
    messages_per_connection_max: u32 = 1000, 1..;
    /// An idle connection is closed after this time, as in Postfix. Until then new mail reuses it.
    connection_idle_timeout: Duration = 2 * SECOND, Duration::ZERO..;
    /// Time for the reply to DATA (RFC 5321 section 4.5.3.2.4).
    data_reply_timeout: Duration = 2 * MINUTE, MILLISECOND..;
    /// Time for sending one block of text (RFC 5321 section 4.5.3.2.5).
    data_block_timeout: Duration = 3 * MINUTE, MILLISECOND..;
    /// Size of one reply, all lines together, so that a server cannot fill the memory.
    reply_bytes_max: usize = 8 * KIB, 512..;
    /// Lines of one reply, so that it cannot be endless.
    reply_lines_max: usize = 128, 1..;
    /// Commands sent before their replies are read. With more, both sides could wait for each other
    /// with full buffers (RFC 2920 section 3.1).
    pipelined_commands_max: usize = 100, 1..;
    /// Time for a last reply after QUIT or a failed write. It is short, since it rarely matters.
    last_reply_timeout: Duration = 2 * SECOND, MILLISECOND..;
    /// First pause before an unreachable destination is tried again; it doubles each time.
    probe_pause_min: Duration = 5 * SECOND, MILLISECOND..;
    /// Delivery results waiting to be recorded by the blacklist; beyond it connections wait.
    results_waiting_max: usize = 1000, 1..;
    /// Servers tried in one attempt to deliver a message. Each can cost a timeout.
    servers_per_attempt_max: usize = 10, 1..;
    /// Lines waiting to be written to the delivery log, and to the log of the node; more are
    /// dropped and counted.
    log_lines_max: usize = 10_000, 1..;
    /// Addresses tried for one server name, so that other servers get a turn.
    addresses_per_host_max: usize = 4, 1..;
    /// Memory for DNS answers, which senders can fill. It is enough for 25,000 usual ones.
    dns_cache_bytes_max: usize = 32 * KIB * KIB, 64 * KIB..;
    /// Slow DNS lookups that go on for the cache when nothing waits for them. Each needs sockets.
    dns_background_lookups_max: usize = 256, 0..=1_000_000;

    // Authentication of senders.
    /// DNS lookups for one message. RFC 7208 section 4.6.4 allows SPF ten terms, some of which need
    /// several.
    authentication_lookups_max: usize = 40, 0..;
    /// DKIM signatures verified, those of the author's and the sender's domain first. Each costs a
    /// DNS lookup and processor time.
    authentication_signatures_max: usize = 5, 0..;
    /// Lookups of all messages that run beside SPF and the first DKIM key of each. Beyond it, they
    /// are made in turn. Each lookup needs up to three sockets.
    authentication_parallel_lookups_max: usize = 1024, 0..=1_000_000;

    // Mail to the operators.
    /// Calls of the webhook per hour; the next one then reports how many were left out. Customers
    /// are counted separately.
    webhook_alerts_max: usize = 10, 0..;
    /// How much of a message operators receive. Anybody can write to them.
    role_copy_bytes_max: usize = KIB * KIB, 0..;

    // Monitoring.
    /// Mail of a destination has stalled if it has been due for this time without an attempt.
    stalled_after: Duration = 15 * MINUTE, MILLISECOND..;
    /// The rejections of a domain are compared with its usual rate once per window.
    rejections_window: Duration = 5 * MINUTE, MILLISECOND..;

    // Callouts.
    /// Callouts of one domain whose clients have stopped waiting; no further ones are made.
    callouts_waiting_max: usize = 100, 0..;
    /// Pause in callouts to a server that did not answer, so that clients do not wait for it.
    callout_pause: Duration = 30 * SECOND, Duration::ZERO..;

    // Trace, logs and VERP reports.
    /// Events waiting to be written to the trace; more are dropped and counted.
    trace_events_max: usize = 50_000, 1..;
    /// A stopping node waits this long for each log to be written, in case its reader hangs.
    log_flush_timeout: Duration = 5 * SECOND, Duration::ZERO..;
    /// Remembered reports to VERP return paths, so that none counts twice. More are ignored.
    verp_reports_max: usize = 1_000_000, 0..;
    /// Mail sent with a VERP return path counts as accepted if no failure was reported in this
    /// time. Servers report within minutes.
    verp_report_timeout: Duration = 24 * HOUR, Duration::ZERO..;

    // HTTP: the public and the metrics listener, each.
    /// Time for a request header, so that slow clients cannot occupy the connections.
    http_header_timeout: Duration = 30 * SECOND, MILLISECOND..;

    // Blacklist.
    /// Rejections waiting to be reported to the fleet; beyond it the oldest are dropped, counted.
    blacklist_backlog_max: usize = 200_000, 1..;
    /// Rejections are collected for this time and reported together, which saves Raft commands.
    blacklist_batch_delay: Duration = 20 * MILLISECOND, Duration::ZERO..;
    /// Blacklisted recipients waiting for a check whether their server accepts them again, for each
    /// server. More are dropped; the next message for them starts another check.
    blacklist_checks_waiting_max: usize = 200, 0..;
    /// Pause between two such checks of one server, to limit its load.
    blacklist_check_pause: Duration = 500 * MILLISECOND, Duration::ZERO..;
    /// Time between a recipient's last rejection and its check, so that a short outage of the
    /// server's directory is over.
    blacklist_check_delay: Duration = 10 * SECOND, Duration::ZERO..;
    /// In a domain that has accepted no mail yet, time until one blacklisted recipient is checked
    /// without a message for it. It doubles after each check, up to `blacklist_check_interval`.
    blacklist_doubt_delay: Duration = 10 * SECOND, MILLISECOND..;
    /// Time between two checks of the same recipient. A new mailbox can stay blacklisted this long.
    blacklist_check_interval: Duration = HOUR, Duration::ZERO..;
    /// Other observations about recipients waiting to be reported to the fleet; more are dropped
    /// and counted.
    observations_waiting_max: usize = 20_000, 0..;
    /// These observations are collected for this time and reported together.
    observations_batch_delay: Duration = 100 * MILLISECOND, Duration::ZERO..;
}

/// The value of a limit.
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
    section.problem(name, &bound);
    default
}
