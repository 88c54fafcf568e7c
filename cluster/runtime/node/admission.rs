//! Which peers this node accepts: the hosts of the fleet, by their public keys.
//!
//! The certificate authority is not involved, so a stolen copy of its key admits nobody. The hosts
//! table decides. While this node's table is behind, two more sources are used:
//!
//! - A host list from another host, until the table has caught up with it. A new host gets one when
//!   it joins. A host asks for one when it starts, and when a peer is unknown to it.
//! - The Raft membership, which may be ahead of the applied table.
//!
//! A peer that is unknown may try again. Only a removed host is refused for good.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use mxfleet_state::HostId;
use mxfleet_state::hosts::{Hash, PeerMembership};
use parking_lot::Mutex;

use crate::identity::hosts::HostList;
use crate::raft::view::View;
use crate::transport::Roster;

/// Decides which peers belong to the fleet.
#[derive(Debug)]
pub(crate) struct Admission {
    view: Arc<View>,
    /// The newest host list that this node has received from another host.
    list: ArcSwap<HostList>,
    /// The hashes of the public keys in the Raft membership, which may be ahead of the hosts table.
    members: Mutex<BTreeMap<HostId, Hash>>,
}

impl Admission {
    /// Creates the admission check. `joined` is the host list that this node received when it
    /// joined.
    pub(crate) fn new(view: Arc<View>, joined: HostList) -> Arc<Self> {
        Arc::new(Self { view, list: ArcSwap::from_pointee(joined), members: Mutex::default() })
    }

    /// Adopts a host list if it is newer than both this node's hosts table and its current list.
    pub(crate) fn update(&self, list: HostList) {
        if list.applied_index > self.newest().applied_index {
            self.list.store(Arc::new(list));
        }
    }

    /// Admits a Raft member that may not be in the hosts table yet.
    pub(crate) fn add_member(&self, node: HostId, key: Hash) {
        self.members.lock().insert(node, key);
    }

    /// Returns the newest host list, which comes from this node's hosts table or from another host.
    pub(crate) fn newest(&self) -> Arc<HostList> {
        let (state, list) = (self.view.state(), self.list.load_full());
        if list.applied_index > state.applied_index() { list } else { HostList::of(&state).into() }
    }
}

impl Roster for Admission {
    fn peer_membership(&self, node: HostId, key: &Hash) -> PeerMembership {
        let (state, list) = (self.view.state(), self.list.load());
        let standing = if list.applied_index > state.applied_index() {
            list.peer_membership(node, key)
        } else {
            state.hosts().peer_membership(node, key)
        };
        if standing != PeerMembership::Unknown {
            return standing;
        }
        match self.members.lock().get(&node) {
            Some(member) if member == key => PeerMembership::Member,
            Some(_) => PeerMembership::OtherKey,
            None => PeerMembership::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::path::Path;
    use std::time::{Duration, UNIX_EPOCH};

    use mxfleet_state::settings::SettingCommand;
    use mxfleet_state::{Command, Request, settings};
    use mxfleet_util::UnixTime;
    use mxfleet_util::duration::{DAY, MINUTE};
    use mxfleet_util::testing::Port;
    use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, ServerConfig, VarInt};
    use rcgen::KeyPair;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};

    use super::*;
    use crate::handle::Cluster;
    use crate::identity::DataDir;
    use crate::identity::authority::{self, Authority, node_name};
    use crate::node::ClusterConfig;
    use crate::transport::wire::{Answer, Ask, Call};
    use crate::transport::{CallError, Credentials, OutgoingPayload};

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn now() -> UnixTime {
        #[expect(clippy::disallowed_methods, reason = "this is the clock that is handed in")]
        let now = std::time::SystemTime::now();
        UnixTime::EPOCH + now.duration_since(UNIX_EPOCH).unwrap()
    }

    fn config(dir: &Path, name: &str, port: &Port) -> ClusterConfig {
        ClusterConfig {
            dir: dir.join(name),
            listen: port.address,
            advertise: None,
            resolver: crate::no_resolver(),
            version: String::new(),
            protocol_version: mxfleet_util::CLUSTER_VERSION,
            clock: Arc::new(now),
            segmentation_offload: true,
            on_failure: Default::default(),
            observer: Arc::new(|_| ()),
        }
    }

    /// An attacker accepts every peer.
    #[derive(Debug)]
    struct AcceptAll;

    impl Roster for AcceptAll {
        fn peer_membership(&self, _node: HostId, _key: &Hash) -> PeerMembership {
            PeerMembership::Member
        }
    }

    /// The secrets on the stolen disk of a host.
    struct Disk {
        fleet: u128,
        authority: Authority,
        key: KeyPair,
    }

    impl Disk {
        fn of(config: &ClusterConfig) -> Self {
            let data_dir = DataDir::new(config.dir.clone());
            let identity = data_dir.load().unwrap();
            let pem = data_dir.authority_keys().unwrap().swap_remove(0);
            Self {
                fleet: identity.fleet,
                authority: Authority::load(&identity.authority, &pem).unwrap(),
                key: KeyPair::from_pem(&data_dir.node_key_pem().unwrap()).unwrap(),
            }
        }

        /// A certificate for any node, with the host's own key or another one.
        fn certify(&self, node: HostId, own_key: bool) -> Arc<Credentials> {
            let key = if own_key { &self.key } else { &authority::new_key().unwrap() };
            let csr = authority::signing_request(key).unwrap();
            let certificate = self.authority.sign(&csr, node, now()).unwrap();
            let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
            let authority = CertificateDer::clone(self.authority.certificate());
            Credentials::new(authority, certificate, key).unwrap()
        }

        /// As `node`, try to apply a command on node 1.
        async fn command(&self, to: &ClusterConfig, node: HostId, own_key: bool) -> Connection {
            let client = self.certify(node, own_key).client_config(Arc::new(AcceptAll)).unwrap();
            let endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            let config = ClientConfig::new(Arc::new(client));
            let connecting = endpoint.connect_with(config, to.listen, &node_name(1)).unwrap();
            let connection = connecting.await.unwrap();
            let set = Command::Setting(SettingCommand::Set {
                name: "queue.lifetime".into(),
                value: Some("1d".into()),
            });
            let ask = Ask::Propose(Arc::new(Request::new(node.into(), "alice at mx1", now(), set)));
            let call = Call { fleet: self.fleet, from: node, to: 1, ask };
            let answer = async {
                let (mut send, mut receive) = connection.open_bi().await.ok()?;
                send.write_all(&call.encode().unwrap()).await.ok()?;
                send.finish().ok()?;
                receive.read_to_end(1000).await.ok()
            };
            let answer = tokio::time::timeout(TIMEOUT, answer).await.unwrap();
            assert_eq!(answer, None, "node {node} was answered");
            connection
        }
    }

    async fn code(connection: &Connection) -> VarInt {
        match connection.closed().await {
            ConnectionError::ApplicationClosed(close) => close.error_code,
            other => panic!("{other}"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_disk_of_a_removed_host_gives_no_access() {
        let dir = tempfile::tempdir().unwrap();
        let ports = [Port::reserve(), Port::reserve(), Port::reserve()];
        let first = config(dir.path(), "mx1", &ports[0]);
        Cluster::init(&first, "mx1").unwrap();
        let leader = Cluster::start(first.clone()).await.unwrap();
        let mut others = Vec::new();
        for (name, port) in [("mx2", &ports[1]), ("mx3", &ports[2])] {
            let config = config(dir.path(), name, port);
            let token = leader.issue_join_token(name, MINUTE, "ops").await.unwrap();
            Cluster::join(&config, name, first.listen, &token).await.unwrap();
            let node = Cluster::start(config.clone()).await.unwrap();
            node.wait_until_joined().await;
            others.push((node, config));
        }
        let (third, stolen) = others.remove(1);
        let (second, _) = others.remove(0);

        // The audit log names the host that sent a command, not the one that it claims to be.
        let set = Command::Setting(SettingCommand::Set {
            name: "queue.lifetime".into(),
            value: Some("2d".into()),
        });
        let mut forged = Request::new(77, "alice at mx1", now(), set);
        forged.host = Some(1);
        let forwarder = &third.node().unwrap().forwarder;
        let done = forwarder.ask(1, Ask::Propose(Arc::new(forged))).await.unwrap();
        assert!(matches!(done, Answer::Proposed { outcome: Ok(1), .. }), "{done:?}");
        let record = leader.view().audit().next().unwrap().clone();
        assert_eq!((record.actor.as_str(), record.host.as_deref()), ("alice at mx1", Some("mx3")));

        let disk = Disk::of(&stolen);
        leader.remove("mx3", true, "ops").await.unwrap();
        third.shutdown().await;

        let removed = disk.command(&first, 3, true).await;
        assert_eq!(code(&removed).await, VarInt::from_u32(2), "the code for a removed host");
        for (node, own_key) in [(3, false), (2, false), (2, true), (1, false), (60_000, false)] {
            disk.command(&first, node, own_key).await;
        }
        let lifetime = leader.view().settings().get(settings::queue::LIFETIME);
        assert_eq!(lifetime, 2 * DAY);

        // Nor can the attacker pretend to be another host.
        let listen = (Ipv4Addr::LOCALHOST, 0).into();
        let server =
            ServerConfig::with_crypto(Arc::new(disk.certify(2, false).server_config().unwrap()));
        let rogue = Endpoint::server(server, listen).unwrap();
        let address = rogue.local_addr().unwrap().to_string();
        tokio::spawn(async move { rogue.accept().await.unwrap().await });
        let ask = Call { fleet: disk.fleet, from: 1, to: 2, ask: Ask::Members }.encode().unwrap();
        second.shutdown().await;
        let endpoint = &leader.node().unwrap().endpoint;
        while endpoint.connected().contains(&2) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let called =
            endpoint.call(2, &address, ask, OutgoingPayload::Nothing, &Default::default()).await;
        let Err(CallError::Unreachable(why)) = called else { panic!("{called:?}") };
        assert!(why.contains("invalid peer certificate"), "{why}");
        leader.shutdown().await;
    }
}
