//! The name servers to ask, and in which order. A failing server costs little time: the next one is
//! asked as soon as the first has failed or is slow.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::Query;
use parking_lot::Mutex;

use super::exchange::{self, ExchangeError};
use super::system;
use super::watched::WatchedFile;
use super::wire::Response;

/// How many times each name server is queried in one lookup, since datagrams get lost.
const ROUNDS: u32 = 3;
/// The round of queries, counted from 0, that uses TCP, since some networks block UDP.
const TCP_ROUND: u32 = 1;
/// How long to wait for one name server before the next is queried as well.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a name server is queried first after it has answered a query that the first server did
/// not.
const PREFERRED_FOR: Duration = Duration::from_secs(30);

/// The configured name servers, or those of the system.
#[derive(Debug)]
pub(super) struct NameServers {
    /// The name servers from the configuration file. The list is empty if the system's are used.
    configured: Mutex<Arc<Vec<SocketAddr>>>,
    system: WatchedFile<Vec<SocketAddr>>,
    preferred: Mutex<Option<(SocketAddr, Instant)>>,
    /// The number of queries that got any reply, even an error.
    replies: AtomicU64,
}

/// The errors of the individual name servers in a query that got no usable answer.
#[derive(Debug, Default)]
pub(super) struct QueryFailure(Vec<(SocketAddr, ExchangeError)>);

impl NameServers {
    pub(super) fn new(configured: &[SocketAddr]) -> Self {
        Self {
            configured: Mutex::new(Arc::new(configured.to_vec())),
            system: WatchedFile::new("/etc/resolv.conf", system::name_servers),
            preferred: Mutex::default(),
            replies: AtomicU64::new(0),
        }
    }

    pub(super) fn configure(&self, servers: &[SocketAddr]) {
        *self.configured.lock() = Arc::new(servers.to_vec());
    }

    /// Returns the current name servers in their configured order.
    pub(super) fn list(&self) -> Arc<Vec<SocketAddr>> {
        let configured = self.configured.lock();
        if configured.is_empty() { self.system.get() } else { Arc::clone(&configured) }
    }

    pub(super) fn replies(&self) -> u64 {
        self.replies.load(Ordering::Relaxed)
    }

    fn in_order(&self) -> Vec<SocketAddr> {
        let mut servers = self.list().to_vec();
        if let Some((first, _)) = self.preferred.lock().filter(|(_, until)| Instant::now() < *until)
        {
            servers.sort_by_key(|server| *server != first);
        }
        servers
    }

    /// Returns the first usable answer that any name server gives in time. A server that has
    /// replied with an error is not asked again.
    pub(super) async fn ask(
        &self,
        query: &Query,
        within: Duration,
    ) -> Result<Response, QueryFailure> {
        let answer = self.ask_in_order(query, within).await;
        if !answer.as_ref().is_err_and(QueryFailure::is_silence) {
            self.replies.fetch_add(1, Ordering::Relaxed);
        }
        answer
    }

    async fn ask_in_order(
        &self,
        query: &Query,
        within: Duration,
    ) -> Result<Response, QueryFailure> {
        let servers = self.in_order();
        let queries = ROUNDS * u32::try_from(servers.len()).unwrap_or(u32::MAX);
        let wait_max = TIMEOUT.min(within / queries.max(1));
        let turns =
            (0..ROUNDS).flat_map(|round| servers.iter().map(move |server| (round, *server)));
        let mut turns = turns.collect::<Vec<_>>().into_iter();
        let (mut asked, mut failure) = (FuturesUnordered::new(), QueryFailure::default());
        let deadline = tokio::time::sleep(within);
        tokio::pin!(deadline);
        loop {
            let next = turns.find(|(_, server)| !failure.has_error_of(*server));
            if let Some((round, server)) = next {
                let query = query.clone();
                asked.push(async move {
                    let answer = match round {
                        TCP_ROUND => exchange::ask_over_tcp(server, query).await,
                        _ => exchange::ask(server, query).await,
                    };
                    (server, answer)
                });
            }
            tokio::select! {
                answered = asked.next() => match answered {
                    Some((server, Ok(answer))) => {
                        if servers.first() != Some(&server) {
                            let until = Instant::now() + PREFERRED_FOR;
                            *self.preferred.lock() = Some((server, until));
                        }
                        return Ok(answer);
                    }
                    Some((server, Err(ExchangeError::TooLarge))) => {
                        return Err(QueryFailure(vec![(server, ExchangeError::TooLarge)]));
                    }
                    Some((server, Err(fault))) => failure.0.push((server, fault)),
                    None => return Err(failure),
                },
                () = tokio::time::sleep(wait_max), if next.is_some() => {}
                () = &mut deadline => return Err(failure),
            }
        }
    }
}

impl QueryFailure {
    fn has_error_of(&self, server: SocketAddr) -> bool {
        self.0
            .iter()
            .any(|(at, fault)| *at == server && matches!(fault, ExchangeError::Unusable(_)))
    }

    /// Returns whether no name server has replied at all.
    pub(super) fn is_silence(&self) -> bool {
        self.0.iter().all(|(_, fault)| matches!(fault, ExchangeError::Unreachable(_)))
    }
}

impl fmt::Display for QueryFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = Vec::new();
        for (server, fault) in &self.0 {
            if !shown.contains(&server) {
                let separator = if shown.is_empty() { "" } else { "; " };
                write!(f, "{separator}{}: {fault}", server.ip())?;
                shown.push(server);
            }
        }
        if shown.is_empty() { f.write_str("the DNS servers do not answer") } else { Ok(()) }
    }
}
