//! Renews this node's certificate long before it expires.
//!
//! The other hosts check only this node's key. The certificate proves to a joining host that this
//! node belongs to the fleet of the join token.

use std::io;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::HOUR;
use rcgen::KeyPair;
use rustls::pki_types::PrivateKeyDer;

use crate::identity::Identity;
use crate::identity::authority::{self, Authority, NODE_CERT_LIFETIME, RENEW_BEFORE};
use crate::node::Node;

/// Renews this node's certificate if that is due at `now`. Returns whether it was renewed.
pub(crate) fn renew(node: &Node, now: UnixTime) -> bool {
    let certified_at = *node.certified_at.lock();
    // A certificate that was signed while the clock was ahead is not valid yet.
    let is_valid = certified_at <= now + HOUR;
    if is_valid && now + RENEW_BEFORE < certified_at + NODE_CERT_LIFETIME {
        return false;
    }
    let Some(ca) = node.keyring.authority(&node.keyring.certificate()) else {
        tracing::warn!(
            "this node's certificate cannot be renewed without the key of the fleet's CA"
        );
        return false;
    };
    match certify(node, &ca, now) {
        Ok(()) => {
            tracing::info!("renewed this node's certificate");
            true
        }
        Err(error) => {
            tracing::warn!(%error, "the certificate was not renewed; it will be tried again");
            false
        }
    }
}

/// Signs a new certificate for this node, stores it, and uses it from now on.
pub(crate) fn certify(node: &Node, ca: &Authority, now: UnixTime) -> io::Result<()> {
    // The lock is held until the files are written, because a new CA may arrive during a renewal.
    let mut certified_at = node.certified_at.lock();
    let key = KeyPair::from_pem(&node.data_dir.node_key_pem()?).map_err(io::Error::other)?;
    let csr = authority::signing_request(&key).map_err(io::Error::other)?;
    let certificate = ca.sign(&csr, node.id(), now).map_err(io::Error::other)?;
    let authority = ca.certificate().clone();
    let replaced =
        node.credentials.replace(authority, certificate.clone(), PrivateKeyDer::from(key));
    replaced.map_err(io::Error::other)?;
    node.data_dir.set_certificate(&certificate)?;
    node.data_dir.set_identity(&Identity { certified_at: now, ..node.identity.clone() })?;
    *certified_at = now;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use mxfleet_util::duration::{DAY, MINUTE};
    use mxfleet_util::testing::Port;
    use quinn::{ClientConfig, Endpoint};
    use rustls::pki_types::CertificateDer;

    use super::*;
    use crate::handle::Cluster;
    use crate::identity::DataDir;
    use crate::node::ClusterConfig;
    use crate::node::admission::Admission;
    use crate::transport::{Credentials, Roster};

    fn system_time() -> UnixTime {
        #[expect(clippy::disallowed_methods, reason = "rustls asks the system, too")]
        let now = std::time::SystemTime::now();
        UnixTime::EPOCH + now.duration_since(std::time::UNIX_EPOCH).unwrap()
    }

    fn config(dir: &Path, past: UnixTime, port: &Port) -> ClusterConfig {
        ClusterConfig {
            dir: dir.to_owned(),
            listen: port.address,
            advertise: None,
            resolver: crate::no_resolver(),
            version: String::new(),
            protocol_version: mxfleet_util::CLUSTER_VERSION,
            clock: Arc::new(move || past),
            segmentation_offload: true,
            on_failure: Default::default(),
            observer: Arc::new(|_| ()),
        }
    }

    fn credentials(config: &ClusterConfig) -> Arc<Credentials> {
        let identity = DataDir::new(config.dir.clone()).load().unwrap();
        Credentials::new(identity.authority, identity.certificate, identity.key).unwrap()
    }

    /// The certificate that a server uses.
    async fn shown(
        by: SocketAddr,
        name: &str,
        to: &Arc<Credentials>,
        roster: &Arc<Admission>,
    ) -> CertificateDer<'static> {
        let roster = Arc::clone(roster) as Arc<dyn Roster>;
        let endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let client = ClientConfig::new(Arc::new(to.client_config(roster).unwrap()));
        let connection = endpoint.connect_with(client, by, name).unwrap().await.unwrap();
        let chain = connection.peer_identity().unwrap();
        chain.downcast::<Vec<CertificateDer<'static>>>().unwrap()[0].clone()
    }

    #[tokio::test]
    async fn an_expiring_certificate_is_renewed_once_and_used_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let now = system_time();
        let past = now - 240 * DAY;
        let ports = [Port::reserve(), Port::reserve()];
        let leading = config(&dir.path().join("mx1"), past, &ports[0]);
        Cluster::init(&leading, "mx1").unwrap();
        let leader = Cluster::start(leading.clone()).await.unwrap();
        let following = config(&dir.path().join("mx2"), past, &ports[1]);
        let token = leader.issue_join_token("mx2", MINUTE, "ops").await.unwrap();
        Cluster::join(&following, "mx2", leading.listen, &token).await.unwrap();
        let follower = Cluster::start(following.clone()).await.unwrap();
        follower.wait_until_joined().await;
        let found = tokio::time::timeout(Duration::from_secs(20), async {
            while follower.status().await.unwrap().leader.as_deref() != Some("mx1") {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        found.await.unwrap();

        for (cluster, config, name) in
            [(&leader, &leading, "n1.raft.internal"), (&follower, &following, "n2.raft.internal")]
        {
            let caller = credentials(&leading);
            let roster = &leader.node().unwrap().forwarder.network.admission;
            let node = cluster.node().unwrap();
            let old = shown(config.listen, name, &caller, roster).await;
            assert!(!renew(node, past), "it is too early");
            assert!(renew(node, now + 6 * DAY));
            assert!(!renew(node, now + 6 * DAY), "once is enough");
            let new = shown(config.listen, name, &caller, roster).await;
            assert_ne!(new, old);
            let kept = DataDir::new(config.dir.clone()).load().unwrap();
            assert_eq!((kept.certificate, kept.identity.certified_at), (new, now + 6 * DAY));
        }
        follower.shutdown().await;
        leader.shutdown().await;
    }
}
