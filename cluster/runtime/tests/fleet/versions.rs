//! A fleet whose nodes are upgraded one at a time.

use mxfleet_cluster::{Cluster, JoinError, StartError, Upgrade};
use mxfleet_state::HostId;
use mxfleet_util::CLUSTER_VERSION;
use mxfleet_util::duration::HOUR;

use crate::support::{Fleet, customer};

const OLD: u16 = CLUSTER_VERSION;
const NEW: u16 = OLD + 1;

async fn upgrade(fleet: &mut Fleet, id: HostId) {
    fleet.stop(id).await;
    fleet.set_protocol_version(id, NEW);
    fleet.start(id).await;
    let is_upgraded = async |fleet: &Fleet| {
        fleet.view(id).hosts().get(id).is_some_and(|host| host.protocol_version == NEW)
    };
    fleet.eventually("its host has the new version", is_upgraded).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_version_needs_all_nodes_upgraded_and_older_nodes_are_refused() {
    let mut fleet = Fleet::with_version(3, OLD).await;
    fleet.eventually_voters(3).await;
    for (upgraded, still) in [(1, "mx2"), (2, "mx3")] {
        upgrade(&mut fleet, upgraded).await;
        let status = fleet.status(upgraded).await;
        assert_eq!(status.cluster_version, Some(OLD));
        let supported: Vec<_> =
            status.members.iter().map(|member| member.protocol_version).collect();
        assert_eq!(supported, [Some(NEW), Some(OLD + u16::from(upgraded == 2)), Some(OLD)]);
        let refusal = fleet.node(1).finalize("ops").await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("upgrade or remove {still}")), "{refusal}");
    }
    upgrade(&mut fleet, 3).await;
    fleet.stop(3).await;
    let refusal = async |fleet: &Fleet| fleet.node(1).finalize("ops").await.unwrap_err();
    assert_eq!(refusal(&fleet).await.to_string(), "mx3 does not answer: start or remove it first");
    fleet.start(3).await;
    let upgrade = fleet.status(3).await.upgrade;
    assert_eq!(upgrade, Some(Upgrade { to: NEW, waits_for: Vec::new() }));
    let finalizes = async |fleet: &Fleet| fleet.node(2).finalize("ops").await.is_ok();
    fleet.eventually("the upgrade is finalized", finalizes).await;
    for id in 1..=3 {
        let raised = async |fleet: &Fleet| fleet.view(id).hosts().cluster_version() == Some(NEW);
        fleet.eventually("the version is raised", raised).await;
    }
    assert_eq!(fleet.node(1).finalize("ops").await.unwrap(), None);
    assert_eq!(fleet.node(3).propose(customer("acme")).await.unwrap(), Ok(1));
    fleet.eventually_equal().await;

    fleet.stop(3).await;
    fleet.set_protocol_version(3, OLD);
    let Err(error) = Cluster::start(fleet.config(3)).await else { panic!("it started") };
    assert!(matches!(error, StartError::TooOld(_)), "{error}");
    let why = &format!(
        "has cluster version {NEW}, but mxfleet test supports only {OLD}: install mxfleet \
         test or later"
    );
    assert!(error.to_string().contains(why), "{error}");
    std::fs::remove_file(fleet.config(3).dir.join("version.json")).unwrap();
    let Err(error) = Cluster::start(fleet.config(3)).await else { panic!("it started") };
    let why = &format!(
        "the fleet uses cluster version {NEW}, but mxfleet test supports only {OLD}: install \
         mxfleet test as on mx"
    );
    assert!(error.to_string().starts_with(why), "{error}");

    fleet.set_protocol_version(4, OLD);
    let token = fleet.node(1).issue_join_token("mx4", HOUR, "ops").await.unwrap();
    let (config, peer) = (fleet.config(4), fleet.address(1));
    let error = Cluster::join(&config, "mx4", peer, &token).await.unwrap_err();
    assert!(matches!(&error, JoinError::Refused(text) if text.starts_with(why)), "{error}");
    fleet.set_protocol_version(3, NEW);
    fleet.start(3).await;
    fleet.eventually_equal().await;
}
