//! `mxfleet dev --traffic`: adds the sample customers, and sends them mail through SMTP.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use mxfleet_admin::client::AdminClient;
use mxfleet_admin::domains::DomainValues;
use mxfleet_admin::own::Own;
use mxfleet_base::system::clock;
use mxfleet_base::system::random::random_u64;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::demo;
use super::samples::{self, CUSTOMERS, Envelope, ServerBehavior, VALID_RECIPIENTS};

/// A route on which nothing listens: the port of the obsolete discard service.
const UNREACHABLE_ROUTE: &str = "127.0.0.1:9";
/// The number of messages that are first sent without a pause, so that the web pages have something
/// to show.
const INITIAL_BURST: u64 = 300;
/// The pause between messages after the initial burst. At this rate, the mailbox grows by about 50
/// MB a day.
const PAUSE: Duration = Duration::from_secs(1);
/// The time limit for sending one message, in case the user has suspended a node's process.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the records of the sample customers to the simulated DNS, unless they are already there.
pub(super) fn add_records(zone_file: &Path, nodes: usize) -> io::Result<()> {
    const TITLE: &str = "\n; Customers of --traffic\n";
    let mut zone = std::fs::read_to_string(zone_file)?;
    if zone.contains(TITLE) {
        return Ok(());
    }
    zone.push_str(TITLE);
    zone.extend(
        samples::domains().map(|domain| demo::mx_records(domain, demo::initial_mx_names(nodes))),
    );
    std::fs::write(zone_file, zone)
}

/// Adds the sample customers and their domains. `smtp` is the address of the simulated customer
/// server.
pub(super) async fn add_customers(
    admin: &AdminClient,
    smtp: SocketAddr,
    nodes: usize,
) -> anyhow::Result<()> {
    for customer in CUSTOMERS {
        demo::add_customer(admin, customer.id, customer.name, nodes).await?;
        for (name, server) in customer.domains {
            let list = || Own::given(VALID_RECIPIENTS.map(str::to_owned).to_vec());
            let (route, recipients) = match server {
                ServerBehavior::Listed => (smtp.to_string(), list()),
                ServerBehavior::Unlisted => (smtp.to_string(), None),
                ServerBehavior::Down => (UNREACHABLE_ROUTE.to_owned(), list()),
            };
            let route = Own::given(route);
            let values = DomainValues { route, recipients, ..DomainValues::default() };
            demo::add_domain(admin, name, customer.id, values).await?;
        }
    }
    Ok(())
}

/// Sends sample mail to the nodes in rotation, until the program ends.
pub(super) async fn run(nodes: Vec<String>) {
    for (number, node) in (0..).zip(nodes.iter().cycle()) {
        let envelope = samples::envelope(random_u64());
        let sent = timeout(SEND_TIMEOUT, send(node, &envelope)).await;
        // A failure is only logged, because users are expected to stop nodes in a trial fleet.
        if let Err(error) = sent.unwrap_or_else(|late| Err(late.into())) {
            tracing::debug!("sample message to {node}: {error}");
        }
        if number >= INITIAL_BURST {
            sleep(PAUSE).await;
        }
    }
}

/// Sends one sample message to `node` in an SMTP session, which ends at the first rejection.
async fn send(node: &str, Envelope { from, to }: &Envelope) -> io::Result<()> {
    let stream = TcpStream::connect(node).await?;
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    let domain = from.rsplit('@').next().unwrap_or_default();
    let date = clock::timestamp(clock::wall_time()).strftime("%a, %d %b %Y %H:%M:%S +0000");
    let text = format!(
        "From: <{from}>\r\nTo: <{to}>\r\nDate: {date}\r\nMessage-ID: <{:x}@{domain}>\r\n\
         Subject: Sample message\r\n\r\nThis message is from mxfleet dev --traffic.\r\n.",
        random_u64()
    );
    let commands = [
        format!("EHLO {domain}"),
        format!("MAIL FROM:<{from}>"),
        format!("RCPT TO:<{to}>"),
        "DATA".to_owned(),
        text,
    ];
    let mut goes_on = read_reply_is_positive(&mut stream).await?;
    for command in commands {
        if goes_on {
            stream.write_all(format!("{command}\r\n").as_bytes()).await?;
            goes_on = read_reply_is_positive(&mut stream).await?;
        }
    }
    stream.write_all(b"QUIT\r\n").await?;
    read_reply_is_positive(&mut stream).await.map(drop)
}

/// Reads an SMTP reply from one of our own nodes, and returns whether its code is 2xx or 3xx.
async fn read_reply_is_positive(stream: &mut BufReader<TcpStream>) -> io::Result<bool> {
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line.as_bytes().get(3) != Some(&b'-') {
            return Ok(line.starts_with(['2', '3']));
        }
    }
}
