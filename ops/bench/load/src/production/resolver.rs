//! A caching resolver at 127.0.0.1:53, and the records of the senders behind it.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, PTR, SOA, TXT};
use hickory_proto::rr::{Name, RData, Record};
use socket2::SockRef;
use tokio::net::UdpSocket;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until};

use super::mail::scramble;

/// How long an answer takes that is not in the cache.
const UNCACHED: Duration = Duration::from_millis(20);
/// The same for one in `SLOW_ONE_IN` answers of a resolver that is in trouble.
const SLOW: Duration = Duration::from_secs(2);
const SLOW_ONE_IN: u64 = 10;
/// In seconds. It is shorter than a trial, so that the relays' caches keep nothing for the next.
const TTL: u32 = 5;
/// Mail providers, whose SPF records those of the senders include.
const PROVIDERS: u32 = 50;
/// No query is dropped while this process is busy.
const BUFFER_BYTES: usize = 8 << 20;

pub(super) struct Resolver {
    socket: UdpSocket,
    key_record: String,
    /// When each answer is, or was, in the cache.
    cache: RefCell<HashMap<Query, Instant>>,
    is_slow: Cell<bool>,
}

impl Resolver {
    /// Answer queries from now on. All domains have this DKIM key.
    pub(super) fn start(key_record: String) -> Result<Rc<Self>> {
        let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 53))?;
        socket.set_nonblocking(true)?;
        SockRef::from(&socket).set_recv_buffer_size(BUFFER_BYTES)?;
        let (socket, (cache, is_slow)) = (UdpSocket::from_std(socket)?, Default::default());
        let resolver = Rc::new(Self { socket, key_record, cache, is_slow });
        spawn_local(Rc::clone(&resolver).serve());
        Ok(resolver)
    }

    /// Empty the cache, so that no relay profits from another one.
    pub(super) fn reset(&self, is_slow: bool) {
        self.cache.borrow_mut().clear();
        self.is_slow.set(is_slow);
    }

    async fn serve(self: Rc<Self>) {
        let mut packet = [0; 1500];
        // After an error, the results of DKIM and DMARC are wrong, and the benchmark fails.
        while let Ok((bytes, client)) = self.socket.recv_from(&mut packet).await {
            let (resolver, request) = (Rc::clone(&self), Message::from_vec(&packet[..bytes]));
            spawn_local(async move { resolver.answer(&request?, client).await });
        }
    }

    async fn answer(&self, request: &Message, client: SocketAddr) -> Result<()> {
        let query = request.queries.first().context("no question")?;
        let mut response = Message::response(request.id, request.op_code);
        response.add_query(query.clone());
        response.metadata.recursion_desired = request.recursion_desired;
        response.metadata.recursion_available = true;
        response.edns = request.edns.as_ref().map(|_| Edns::new());
        let data = self.data(&query.name().to_lowercase().to_ascii());
        if data.is_none() {
            response.metadata.response_code = ResponseCode::NXDomain;
        }
        match data.filter(|data| data.record_type() == query.query_type()) {
            Some(data) => response.add_answer(Record::from_rdata(query.name().clone(), TTL, data)),
            None => response.add_authority(start_of_authority()),
        };
        let due = self.due(query);
        if due > Instant::now() {
            sleep_until(due).await;
        }
        self.socket.send_to(&response.to_vec()?, client).await?;
        Ok(())
    }

    fn due(&self, query: &Query) -> Instant {
        let mut cache = self.cache.borrow_mut();
        let is_slow =
            self.is_slow.get() && scramble(cache.len() as u64).is_multiple_of(SLOW_ONE_IN);
        let delay = if is_slow { SLOW } else { UNCACHED };
        *cache.entry(query.clone()).or_insert_with(|| Instant::now() + delay)
    }

    /// The only record of a name.
    fn data(&self, name: &str) -> Option<RData> {
        let text = |text: &str| TXT::try_new(text.as_bytes().chunks(255)).ok().map(RData::TXT);
        Some(match name.split('.').collect::<Vec<_>>()[..] {
            ["mail", "_domainkey", _, "example", ""] => text(&self.key_record)?,
            ["_dmarc", _, "example", ""] => text("v=DMARC1; p=none")?,
            ["spf", _, "example", ""] => text("v=spf1 ip4:198.18.0.0/18 -all")?,
            [sender, "example", ""] => {
                let provider = sender.strip_prefix("sender")?.parse::<u32>().ok()? % PROVIDERS;
                text(&format!("v=spf1 include:spf.provider{provider}.example -all"))?
            }
            [low, high, "18", "198", "in-addr", "arpa", ""] => {
                RData::PTR(PTR(Name::from_ascii(format!("{high}.{low}.hosts.example.")).ok()?))
            }
            [high, low, "hosts", "example", ""] => {
                RData::A(A::new(198, 18, high.parse().ok()?, low.parse().ok()?))
            }
            _ => return None,
        })
    }
}

/// It permits caching of a negative answer (RFC 2308).
fn start_of_authority() -> Record {
    let data = SOA::new(Name::root(), Name::root(), 1, 60, 60, 60, TTL);
    Record::from_rdata(Name::root(), TTL, RData::SOA(data))
}
