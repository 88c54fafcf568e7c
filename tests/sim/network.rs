//! Faults of the network. They may overlap, so the links follow from all that are in effect.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use mxfleet_util::simulation::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};
use turmoil::net::TcpStream;
use turmoil::net::tcp::OwnedReadHalf;

use crate::chance::{number, one_of, percent, wait};
use crate::host::{HOSTS, Host};
use crate::servers;

/// The machine with the customers' servers and the script.
pub(crate) const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 0, 100));

/// The percentage of connections and of first answers that are late, as if packets were lost, and
/// their longest delay in milliseconds. Others overtake them.
static LATE: LazyLock<(u64, u64)> =
    LazyLock::new(|| one_of(&[(0, 1), (2, 300), (10, 300), (10, 900)]));
static FAULTS: Mutex<Vec<Link>> = Mutex::new(Vec::new());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    /// Packets from the first address to the second are lost.
    Cut(IpAddr, IpAddr),
    /// Packets in both directions arrive when the fault ends.
    Held(IpAddr, IpAddr),
}

/// Let links have faults until `end` completes.
pub(crate) async fn disturb(links: Vec<Link>, end: impl Future<Output = ()>) {
    FAULTS.lock().extend(&links);
    apply();
    end.await;
    for link in links {
        let mut faults = FAULTS.lock();
        let position = faults.iter().position(|other| *other == link).unwrap();
        faults.remove(position);
    }
    apply();
}

fn apply() {
    for host in HOSTS.iter() {
        turmoil::release(host.ip, OUTSIDE);
        host.others().iter().for_each(|other| turmoil::release(host.ip, other.ip));
    }
    for link in FAULTS.lock().iter() {
        match *link {
            Link::Cut(from, to) => turmoil::partition_oneway(from, to),
            Link::Held(one, other) => turmoil::hold(one, other),
        }
    }
}

/// Connect as soon as packets can reach the other machine. turmoil would refuse the connection at
/// once, and a real network lets the caller wait.
pub(crate) async fn connect(from: &Host, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
    let delay = || percent(LATE.0).then(|| sleep(Duration::from_millis(number(0..LATE.1))));
    if let Some(delay) = delay() {
        delay.await;
    }
    let (one, other) = (from.ip, to.ip());
    let obstacles = [Link::Cut(one, other), Link::Held(one, other), Link::Held(other, one)];
    while FAULTS.lock().iter().any(|link| obstacles.contains(link))
        || Host::at(other).is_some_and(|host| !host.state.lock().is_on)
    {
        wait(100..400).await;
    }
    if servers::refuses_connections(from, to) {
        wait(1..10).await;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    let stream = TcpStream::connect(to).await?;
    let Some(delay) = delay() else { return Ok(Box::new(stream)) };
    let (reader, writer) = stream.into_split();
    Ok(Box::new(tokio::io::join(LateReader { delay: Box::pin(delay), reader }, writer)))
}

#[derive(Debug)]
struct LateReader {
    delay: Pin<Box<Sleep>>,
    reader: OwnedReadHalf,
}

impl AsyncRead for LateReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.delay.as_mut().poll(cx));
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}
