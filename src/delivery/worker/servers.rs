//! The servers of a route, and the connection to one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use mxfleet_base::smtp::{Cause, Destination, Failure, Origin, Stage};
use mxfleet_base::system::clock;
use mxfleet_state::domains::{Extension, Period};
use mxfleet_state::{State, settings};

use super::Engine;
use super::state::QueueState;
use crate::client::{Connection, Hop};
use crate::route::RouteInUse;
use crate::schedule::{self, Addressing, ConnectionLimit, Permit};
use crate::verdict::is_server_down;

/// The connection limit per server for generated mail, which is rare and can wait.
const GENERATED_CONNECTIONS_MAX: u32 = 2;

/// Returns the maximum number of connections to the server of a destination.
pub(super) fn connection_limit(view: &State, destination: &Destination) -> ConnectionLimit {
    if destination.relayed_domain().is_none() {
        return ConnectionLimit::Default(GENERATED_CONNECTIONS_MAX);
    }
    let own =
        destination.row(view).and_then(|row| view.domains().target(row).options.connections_max);
    if let Some(own) = own {
        return ConnectionLimit::Own(own);
    }
    let default = view.settings().get(settings::delivery::CONNECTIONS_MAX);
    ConnectionLimit::Default(u32::try_from(default).unwrap_or(u32::MAX))
}

/// The servers in the route of a destination, with at most one open connection at a time.
pub(super) struct RouteServers {
    hops: Vec<Hop>,
    /// The customer's domain as it was before the route was looked up.
    pub(super) domain: Option<Period>,
    pub(super) route: RouteInUse,
    open: Option<ServerConnection>,
}

/// An open SMTP connection to one server of a route.
pub(super) struct ServerConnection {
    /// The position of the server in the route.
    pub(super) server: usize,
    pub(super) connection: Connection,
    pub(super) relay: Arc<str>,
    pub(super) since: Instant,
    /// The number of SMTP transactions that this connection has carried.
    pub(super) sent: u32,
}

/// The servers that one message was offered to.
#[derive(Default)]
pub(super) struct TriedServers {
    servers: BTreeSet<usize>,
    /// Whether a server has answered, and the message has then moved on to the next server.
    pub(super) has_moved: bool,
    /// Whether a server was skipped, because it is failing or has too many connections.
    has_skipped: bool,
    /// The last server that could not be reached, and why.
    pub(super) unavailable: Option<(Arc<str>, Failure)>,
    /// The last failure that may concern only this destination.
    pub(super) own_error: Option<(Arc<str>, Failure)>,
    /// The errors at addresses that are down for every destination.
    down: BTreeMap<SocketAddr, Failure>,
}

impl TriedServers {
    fn add(&mut self, server: usize, relay: Arc<str>, failure: Failure) {
        tracing::debug!(%relay, %failure, "server unavailable");
        self.servers.insert(server);
        self.unavailable = Some((relay, failure));
    }

    /// Attributes the last failure to this destination alone, not to others that use the same
    /// server.
    fn blame_destination(&mut self) {
        self.own_error.clone_from(&self.unavailable);
    }
}

/// Records in the server health and in the schedule whether an address has answered or is down.
fn record_connect_result(engine: &Arc<Engine>, permit: &Permit, hop: &Hop, is_up: bool) {
    engine.health().addresses().record_result(hop.address, is_up, clock::now());
    engine.update(|state, now| state.schedule.record_greeting(permit, is_up, now));
}

impl RouteServers {
    pub(super) fn new(
        engine: &Engine,
        permit: &Permit,
        hops: Vec<Hop>,
        domain: Option<Period>,
        route: RouteInUse,
    ) -> Self {
        let relay = |hop: &Hop| (hop.server, Hop { address: hop.server, ..hop.clone() }.relay());
        let addressing = Addressing {
            relays: hops.iter().map(relay).collect(),
            uses_proxy: hops.iter().any(|hop| hop.smtp.proxy_protocol),
        };
        schedule::set_addressing(&mut engine.lock().schedule, permit, addressing);
        Self { hops, domain, route, open: None }
    }

    /// Returns the open connection, or connects to the next server that answers. Returns `None` if
    /// the message was offered to all servers, or must wait for a free connection.
    pub(super) async fn next_connection(
        &mut self,
        engine: &Arc<Engine>,
        permit: &Permit,
        origin: &Origin,
        tried: &mut TriedServers,
    ) -> Option<&mut ServerConnection> {
        let suits = |open: &mut ServerConnection| {
            open.connection.is_usable() && !open.connection.is_for_other_client(origin)
        };
        if !self.open.as_mut().is_some_and(suits) {
            self.close().await;
            self.open = self.connect(engine, permit, tried).await;
        }
        self.open.as_mut()
    }

    async fn connect(
        &self,
        engine: &Arc<Engine>,
        permit: &Permit,
        tried: &mut TriedServers,
    ) -> Option<ServerConnection> {
        loop {
            let untried = self.untried(engine, tried);
            if untried.is_empty() {
                return None;
            }
            let servers: Vec<SocketAddr> =
                untried.iter().map(|server| self.hops[*server].server).collect();
            let chosen = engine.update(|state, now| {
                let chosen = state.schedule.choose_server(permit, &servers, now);
                self.avoid_failing(state, permit, tried, now);
                chosen
            });
            tried.has_skipped |= chosen != Some(0);
            // Without a free connection to any server, the message returns to the schedule.
            let server = untried[chosen?];
            let hop = &self.hops[server];
            let relay: Arc<str> = hop.relay().into();
            engine.health().addresses().connecting(hop.address, clock::now());
            let connected = engine.host.client.connect(hop).await;
            let uses_ehlo = !hop.smtp.without.contains(Extension::Ehlo);
            // A server that answers and refuses this destination is still up for the others that
            // share it.
            let is_up =
                !connected.as_ref().is_err_and(|failure| is_server_down(failure, uses_ehlo));
            record_connect_result(engine, permit, hop, is_up);
            match connected {
                Ok(connection) => {
                    return Some(ServerConnection {
                        server,
                        connection,
                        relay,
                        since: clock::now(),
                        sent: 0,
                    });
                }
                // The router now knows that this address causes a mail loop, and leaves it out of
                // the next route.
                Err(failure) if failure.cause == Cause::Loop => {
                    tried.has_skipped = true;
                    return None;
                }
                Err(failure) => {
                    let is_last_address = untried
                        .iter()
                        .all(|next| *next == server || self.hops[*next].server != hop.server);
                    tried.add(server, relay, failure.clone());
                    if is_up {
                        tried.blame_destination();
                        engine.update(|state, now| state.schedule.record_answer(permit, now));
                    } else {
                        tried.down.insert(hop.address, failure);
                    }
                    if is_last_address {
                        self.record_unavailable(engine, permit, hop.server, tried);
                    }
                }
            }
        }
    }

    /// Records that no address of `server` could be used. The server fails for all destinations
    /// only if all its addresses are down, including the one that identifies it: anybody can add
    /// another server's address to a DNS name.
    fn record_unavailable(
        &self,
        engine: &Arc<Engine>,
        permit: &Permit,
        server: SocketAddr,
        tried: &mut TriedServers,
    ) {
        let mut addresses = self.hops.iter().filter(|hop| hop.server == server);
        let are_down = addresses.all(|hop| tried.down.contains_key(&hop.address));
        match tried.down.get(&server).filter(|_| are_down) {
            Some(error) => engine.update(|state, now| {
                state.schedule.record_failure(permit, error, now);
                self.avoid_failing(state, permit, tried, now);
            }),
            None if tried.own_error.is_none() => tried.blame_destination(),
            None => {}
        }
    }

    /// Returns the indexes of the hops that the message has not been offered to, in order. Among
    /// the addresses of one server, those that failed recently come last.
    fn untried(&self, engine: &Engine, tried: &TriedServers) -> Vec<usize> {
        let mut untried: Vec<usize> =
            (0..self.hops.len()).filter(|server| !tried.servers.contains(server)).collect();
        let (mut failed, now) = (engine.health().addresses(), clock::now());
        let is_same = |one: &usize, next: &usize| self.hops[*one].server == self.hops[*next].server;
        for addresses in untried.chunk_by_mut(is_same) {
            addresses.sort_by_cached_key(|at| failed.rank(self.hops[*at].address, now));
        }
        untried
    }

    /// Discards a connection that the server has closed without a reply. If the connection had
    /// carried other messages, the server is not blamed and gets a new connection.
    pub(super) async fn handle_disconnect(&mut self, tried: &mut TriedServers) {
        if let Some(open) = self.open.as_ref().filter(|open| open.sent == 0) {
            let failure =
                Failure::broken(Stage::Mail, Cause::Closed, "the server closed the connection");
            tried.add(open.server, Arc::clone(&open.relay), failure);
            tried.blame_destination();
        }
        self.close().await;
    }

    /// Returns whether the route has another server that has not been tried, or did not answer.
    pub(super) fn has_other_server(&self, tried: &TriedServers) -> bool {
        tried.servers.len() + 1 < self.hops.len()
            || tried.has_skipped
            || tried.unavailable.is_some()
    }

    /// Moves on from a server that did not accept the message for all recipients. Returns whether
    /// there is another server to try.
    pub(super) async fn move_to_next_server(&mut self, tried: &mut TriedServers) -> bool {
        tried.servers.extend(self.open.as_ref().map(|open| open.server));
        let has_next = tried.servers.len() < self.hops.len();
        if has_next {
            tried.has_moved = true;
            self.close().await;
        }
        has_next
    }

    /// Keeps other mail from waiting for a failing fallback server that this message has moved on
    /// to.
    fn avoid_failing(
        &self,
        state: &mut QueueState,
        permit: &Permit,
        tried: &TriedServers,
        now: Instant,
    ) {
        if tried.has_moved {
            let servers: Vec<SocketAddr> = self.hops.iter().map(|hop| hop.server).collect();
            schedule::avoid_failing(&mut state.schedule, permit, &servers, now);
        }
    }

    /// Returns the number of messages sent over the connection, or `None` if it cannot be reused. A
    /// connection is not reused after a message has moved on to it from another server, so that
    /// other mail begins with the first server.
    pub(super) fn sent_if_reusable(
        &mut self,
        tried: &TriedServers,
        messages_max: u32,
    ) -> Option<u32> {
        let open = self.open.as_mut().filter(|_| !tried.has_moved)?;
        (open.sent < messages_max && open.connection.is_usable()).then_some(open.sent)
    }

    /// Returns the open connection, if another message's envelope may be pipelined behind its next
    /// text.
    pub(super) fn pipelining_connection(&mut self) -> Option<&mut ServerConnection> {
        self.open.as_mut().filter(|open| open.connection.can_send_ahead())
    }

    pub(super) async fn close(&mut self) {
        if let Some(open) = self.open.take() {
            open.connection.quit().await;
        }
    }
}
