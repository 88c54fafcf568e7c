//! Measures the trace: `cargo bench --bench trace [-- --messages N --days N --dir DIR]`.
//!
//! Records one day of delivered messages and 95% junk, and copies that day. Prints the CPU time and
//! the disk space per message with its junk, on this host and on the one that keeps its trace log,
//! and how long the first page of each kind of search takes. The records remain in DIR, so that the
//! searches can be repeated through a node.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on should stop")]
#![expect(clippy::cast_precision_loss, reason = "for people")]
#![expect(clippy::print_stdout, reason = "the result")]

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Address, Enhanced, Envelope, Origin, RejectionKind};
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::telemetry::delivery_log::{
    Acceptance, Attempt, Delays, Observer as _, Rejection, Status,
};
use mxfleet_reports::trace::{Filter, Trace, TraceLimits, TraceStatus};
use mxfleet_spool::EntryId;
use mxfleet_state::OwnerId;

/// The benchmark uses the same allocator as the `mxfleet` program.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The limits of the trace, with the default size, which determines how much junk is recorded.
const LIMITS: TraceLimits =
    TraceLimits { events_max: 50_000, bytes_max: 20 << 30, reserve_bytes: 0 };
/// The number of rejected recipients for each delivered message.
const REJECTIONS_PER_MESSAGE: u64 = 19;
const SENDERS: u64 = 200_000;
const RECIPIENTS: u64 = 50_000;

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    if !arguments.iter().any(|argument| argument == "--bench") {
        return; // `cargo test` builds and starts benches too
    }
    let option = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1).cloned()
    };
    let number = |name: &str, default: u64| option(name).map_or(default, |n| n.parse().unwrap());
    let (messages, days) = (number("--messages", 1_000_000), number("--days", 30));
    let temporary = tempfile::tempdir().unwrap();
    let dir = option("--dir").map_or_else(|| temporary.path().to_owned(), PathBuf::from);
    std::fs::create_dir_all(&dir).unwrap();
    let trace = Trace::start(&dir, &dir.join("trace-log"), LIMITS).unwrap();
    trace.enable_replication(1).unwrap();
    for number in 0..messages {
        deliver(&trace, number);
        (number * REJECTIONS_PER_MESSAGE..(number + 1) * REJECTIONS_PER_MESSAGE)
            .for_each(|junk| reject(&trace, junk));
        if number.is_multiple_of(2000) {
            assert!(trace.flush(Duration::from_secs(60)));
        }
    }
    assert!(trace.flush(Duration::from_secs(60)));
    let cpu = cpu_of_writer().as_secs_f64() * 1e6 / messages as f64;
    measure_replica(&trace, messages);
    drop(trace);
    std::thread::sleep(Duration::from_secs(1)); // the writer closes its database
    let day = dir.join(date(0) + ".sqlite");
    let bytes = day.metadata().unwrap().len() as f64 / messages as f64;
    println!("{messages} messages: {cpu:.1} us of CPU and {bytes:.0} bytes each");
    for earlier in 1..days {
        std::fs::copy(&day, dir.join(date(earlier) + ".sqlite")).unwrap();
    }
    let trace = Trace::start(&dir, &dir.join("trace-log"), LIMITS).unwrap();
    let text = |text: &str| Some(text.to_owned());
    let filter = || Filter { limit: 50, ..Filter::default() };
    println!("{} messages in {days} days, first page:", messages * days);
    for (what, filter) in [
        ("all", filter()),
        (
            "sender and recipient",
            Filter { from: text(&sender(7)), to: text(&recipient(7)), ..filter() },
        ),
        ("sender", Filter { from: text(&sender(7)), ..filter() }),
        ("recipient", Filter { to: text(&recipient(7)), ..filter() }),
        ("domain of the recipient", Filter { to: text("@customer-7.example"), ..filter() }),
        ("customer", Filter { owner: OwnerId::new(7), ..filter() }),
        ("part of a sender", Filter { from: text("one.19999@"), ..filter() }),
        ("unknown sender", Filter { from: text("nobody@partner.test"), ..filter() }),
        ("unknown part", Filter { from: text("xyzzy"), ..filter() }),
        ("Message-ID", Filter { message_id: text(&message_id(7)), ..filter() }),
        ("client", Filter { client: "192.0.2.7".parse().ok(), ..filter() }),
        ("deferred, none", Filter { status: vec![TraceStatus::Deferred], ..filter() }),
    ] {
        let start = Instant::now();
        let found = trace.search(&filter);
        let (ms, rows) = (start.elapsed().as_secs_f64() * 1000.0, found.rows.len());
        println!("{ms:8.0} ms, {rows} rows: {what} {}", found.problems.join("; "));
    }
}

/// Copies the trace log to a replica, and prints the CPU time and disk space that the replica
/// needs.
fn measure_replica(origin: &Trace, messages: u64) {
    let dir = tempfile::tempdir().unwrap();
    let replica = Trace::start(dir.path(), &dir.path().join("trace-log"), LIMITS).unwrap();
    let cpu_ns = || -> u64 {
        std::thread::yield_now(); // the kernel updates the number
        let times = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        times.split(' ').next().unwrap().parse().unwrap()
    };
    let mut spent_ns = 0;
    for (stream, length) in &origin.logs().summaries()[&1].lengths {
        let mut at = 0;
        while at < *length {
            let (piece, data) = origin.logs().read(1, *stream, at).unwrap();
            let before = cpu_ns();
            at = replica.logs().append(piece, &data).unwrap();
            spent_ns += cpu_ns() - before;
        }
    }
    let bytes = dir.path().join(format!("trace-log/1/{}.log", date(0))).metadata().unwrap().len();
    let [cpu, bytes] = [spent_ns / 1000, bytes].map(|all| all as f64 / messages as f64);
    println!("on the replica: {cpu:.1} us of CPU and {bytes:.0} bytes each");
}

fn sender(number: u64) -> String {
    format!("someone.{}@partner-{}.example", number % SENDERS, number % 5000)
}

fn recipient(number: u64) -> String {
    format!("user.{}@customer-{}.example", number % RECIPIENTS, number % 500)
}

fn message_id(number: u64) -> String {
    format!("<{number:032x}@mail.partner-{}.example>", number % 5000)
}

fn deliver(trace: &Trace, number: u64) {
    let now_us = wall_us();
    let address = |text: String| Address::parse(&text, false).unwrap();
    let mut own = Envelope::for_generated(
        &[address(recipient(number))],
        "mail.partner.example",
        now_us,
        true,
        false,
    );
    own.recipients[0].owner = OwnerId::new(1 + number % 1000);
    let ip = std::net::Ipv4Addr::from(0xC000_0200 + u32::try_from(number % 50_000).unwrap());
    let (ip, tls) = (Some(ip.into()), Some("TLSv1.3".to_owned()));
    let mail_from = Some(address(sender(number * 7)));
    let from = Some(format!("Some One <{}>", sender(number * 7)));
    let origin = Origin { ip, tls, message_id: Some(message_id(number)), from, ..own.origin };
    let envelope = Arc::new(Envelope { mail_from, origin, ..own });
    let id = EntryId::new(now_us, 1).unwrap().to_string();
    trace.accepted(&Acceptance { id: &id, envelope: &envelope, bytes: 4096 });
    trace.attempted(&Attempt {
        failed_at: None,
        encryption: Default::default(),
        is_unknown_user: false,
        duplicate: None,
        failure: None,
        id: &id,
        envelope: &envelope,
        recipient: 0,
        relay: Some("mail.customer.example[192.0.2.7]:25"),
        delays: Delays::default(),
        dsn: Enhanced(2, 0, 0),
        status: Status::Sent,
        reply: &format!("250 2.0.0 Ok: queued as {number:012X}"),
    });
}

fn reject(trace: &Trace, number: u64) {
    let domain = format!("customer-{}.example", number % 500);
    let (from, to) =
        (format!("x{number}@junk-{}.example", number % 9973), format!("guess{number}@{domain}"));
    trace.rejected(&Rejection {
        id: None,
        client: std::net::Ipv4Addr::from(0xF000_0000 + u32::try_from(number % 999_983).unwrap())
            .into(),
        helo: None,
        tls: true,
        kind: RejectionKind { name: "recipient_list", command: "RCPT", is_error: false },
        addresses: Some((&from, &to)),
        domain: OwnerId::new(1 + number % 1000).map(|owner| (domain.as_str(), owner)),
        reply: "550 5.1.1 no such user",
    });
}

/// Returns the CPU time used by the thread that writes the trace.
fn cpu_of_writer() -> Duration {
    let threads = std::fs::read_dir("/proc/self/task").unwrap();
    let mut ticks = 0;
    for thread in threads {
        let stat = std::fs::read_to_string(thread.unwrap().path().join("stat")).unwrap();
        if let Some((_, fields)) = stat.split_once("(trace) ") {
            let times = fields.split(' ').skip(11).take(2);
            ticks += times.map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>();
        }
    }
    Duration::from_millis(ticks * 10)
}

/// Returns the date `earlier` days ago, formatted as in the names of trace files.
fn date(earlier: u64) -> String {
    let hours = jiff::SignedDuration::from_hours(24 * i64::try_from(earlier).unwrap());
    (jiff::Timestamp::now() - hours).strftime("%Y-%m-%d").to_string()
}
