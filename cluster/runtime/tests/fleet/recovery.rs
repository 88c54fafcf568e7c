//! Damaged files, backups, and the replacement of the certificate authority.

use std::time::Duration;

use mxfleet_cluster::Backup;
use mxfleet_cluster::Cluster;
use mxfleet_state::{Command, HostId};
use mxfleet_util::duration::HOUR;

use crate::support::{self, Fleet, TIMEOUT, customer, damage, request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_node_makes_a_backup_only_if_an_old_state_is_accepted() {
    let mut fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    let leader = fleet.leader().await;
    let (cut_off, others) = (fleet.others(leader)[0], [leader, fleet.others(leader)[1]]);
    assert!(fleet.node(cut_off).catch_up(TIMEOUT).await);
    assert!(fleet.node(cut_off).is_current());
    let folder = fleet.config(cut_off).dir;
    let (one, two) = (folder.join("one.backup"), folder.join("two.backup"));
    assert_eq!(fleet.node(cut_off).backup(&one, false).await.unwrap(), Duration::ZERO);
    for other in others {
        fleet.stop(other).await;
    }
    fleet
        .eventually("it detects the partition", async |fleet| !fleet.node(cut_off).is_current())
        .await;
    let refused = fleet.node(cut_off).backup(&two, false).await.unwrap_err().to_string();
    assert!(refused.contains(" old: ") && refused.contains("--allow-stale"), "{refused}");
    assert!(!two.exists());
    assert!(
        fleet.node(cut_off).backup(&two, true).await.unwrap() > Duration::ZERO,
        "the age is reported"
    );
    assert!(two.exists());
    for other in others {
        fleet.start(other).await;
    }
    fleet.eventually("it has caught up", async |fleet| fleet.node(cut_off).is_current()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_its_log_does_not_start() {
    let mut fleet = Fleet::of(1).await;
    fleet.stop(1).await;
    std::fs::remove_dir_all(fleet.config(1).dir.join("raft")).unwrap();
    let Err(error) = Cluster::start(fleet.config(1)).await else { panic!("it started") };
    let text = error.to_string();
    assert!(text.contains("is gone") && text.contains("join with a new token"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_log_or_snapshot_does_not_start_and_explains_what_to_do() {
    let mut fleet = Fleet::of(1).await;
    for n in 0..30 {
        fleet.node(1).propose(customer(&format!("c{n}"))).await.unwrap().unwrap();
    }
    let file = fleet.config(1).dir.join("backup");
    fleet.node(1).backup(&file, false).await.unwrap();
    let config = fleet.config(9);
    let restore = move || Backup::read(&config, &file)?.restore(&config, "mx9");
    tokio::task::spawn_blocking(restore).await.unwrap().unwrap();
    fleet.stop(1).await;
    damage(&fleet.config(1).dir.join("raft/0000000000000001.log"));
    let snapshots = std::fs::read_dir(fleet.config(9).dir.join("snapshots")).unwrap();
    snapshots.for_each(|file| damage(&file.unwrap().path()));
    for (id, what) in [(1, "Raft log"), (9, "newest snapshot")] {
        let Err(error) = Cluster::start(fleet.config(id)).await else { panic!("mx{id} started") };
        let text = error.to_string();
        for word in [what, "is damaged", "join with a new token"] {
            assert!(text.contains(word), "{word}: {text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_whose_installation_was_interrupted_is_used_at_the_next_start() {
    let mut fleet = Fleet::of(1).await;
    fleet.node(1).propose(customer("acme")).await.unwrap().unwrap();
    let file = fleet.config(1).dir.join("backup");
    fleet.node(1).backup(&file, false).await.unwrap();
    let config = fleet.config(9);
    let restore = move || Backup::read(&config, &file)?.restore(&config, "mx9");
    tokio::task::spawn_blocking(restore).await.unwrap().unwrap();
    // The log starts after the snapshot, whose file does not have its final name yet.
    let snapshots = fleet.config(9).dir.join("snapshots");
    let whole = std::fs::read_dir(&snapshots).unwrap().next().unwrap().unwrap().path();
    std::fs::rename(whole, snapshots.join("received-1.partial")).unwrap();
    fleet.start(9).await;
    assert!(fleet.view(9).customers().get("acme").is_some());
    assert_eq!(fleet.node(9).propose(customer("bravo")).await.unwrap(), Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_backup_is_a_new_fleet_that_refuses_the_old_hosts() {
    let mut fleet = Fleet::of(2).await;
    fleet.node(1).propose(customer("acme")).await.unwrap().unwrap();
    let file = fleet.config(1).dir.join("backup");
    fleet.node(1).backup(&file, false).await.unwrap();
    assert!(
        fleet.node(1).backup(&file, false).await.is_err(),
        "an existing file is not overwritten"
    );
    let config = fleet.config(9);
    let restore = move || Backup::read(&config, &file)?.restore(&config, "mx9");
    tokio::task::spawn_blocking(restore).await.unwrap().unwrap();
    fleet.stop(1).await;
    fleet.stop(2).await;
    fleet.start(9).await;
    assert_eq!(fleet.leader().await, 9);
    assert!(fleet.view(9).customers().get("acme").is_some());
    assert_eq!(fleet.node(9).node_id(), Some(103), "IDs assigned after the backup are not reused");
    assert_eq!(fleet.node(9).propose(customer("bravo")).await.unwrap(), Ok(1));
    fleet.join(10).await;
    fleet.eventually_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_surviving_host_becomes_a_new_fleet_after_the_loss_of_the_quorum() {
    let mut fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    fleet.node(2).propose(customer("acme")).await.unwrap().unwrap();
    fleet.eventually_equal().await;
    for id in 1..=3 {
        fleet.stop(id).await;
    }
    let config = fleet.config(2);
    let who = std::fs::read(config.dir.join("identity.json")).unwrap();
    let who: serde_json::Value = serde_json::from_slice(&who).unwrap();
    let old_fleet = format!("before-{}", who["fleet"].as_str().unwrap());
    let recovered = tokio::task::spawn_blocking(move || Cluster::recover(&config)).await.unwrap();
    let recovered = recovered.unwrap();
    assert_eq!(recovered.lost, ["mx1", "mx3"]);
    let before = std::fs::read_dir(fleet.config(2).dir).unwrap().filter_map(Result::ok);
    let aside = before.map(|entry| entry.path()).find(|path| path.ends_with(&old_fleet));
    assert!(aside.unwrap().join("raft/0000000000000001.log").exists(), "the old files are kept");
    fleet.start(2).await;
    assert!(fleet.view(2).customers().get("acme").is_some());
    assert_eq!(fleet.leader().await, 2);
    assert_eq!(fleet.node(2).propose(customer("bravo")).await.unwrap(), Ok(1));
    // Nodes of the old fleet are refused and cannot disturb the new one.
    fleet.start(1).await;
    assert!(fleet.node(1).propose(customer("late")).await.is_err());
    assert_eq!(fleet.node(2).propose(customer("charlie")).await.unwrap(), Ok(1));
    fleet.stop(1).await;
    fleet.join(4).await;
    assert!(fleet.view(4).customers().get("charlie").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_replacement_of_the_ca_the_old_key_opens_no_secret() {
    let mut fleet = Fleet::of(2).await;
    let (about, secret) = (b"mx-a.relay.test".as_slice(), b"the key of a certificate");
    let certificate = mxfleet_state::certificates::Certificate {
        names: vec!["mx-a.relay.test".to_owned()],
        chain_pem: "chain".to_owned(),
        sealed_key: fleet.node(1).seal(about, secret).unwrap(),
        key_hash: [0; 32],
        ends_at: support::now() + HOUR,
    };
    let put = mxfleet_state::certificates::CertificateCommand::Put(certificate);
    fleet.node(1).propose(request(Command::Certificate(put))).await.unwrap().unwrap();
    let sealed = |fleet: &Fleet, id: HostId| {
        fleet.view(id).certificates().iter().next().unwrap().sealed_key.clone()
    };
    let before = sealed(&fleet, 1);
    // A stolen backup has the same keys as a host.
    let (backup, thief) = (fleet.config(1).dir.join("backup"), fleet.config(9));
    fleet.node(1).backup(&backup, false).await.unwrap();
    let restore = move || Backup::read(&thief, &backup)?.restore(&thief, "mx9");
    tokio::task::spawn_blocking(restore).await.unwrap().unwrap();
    let thief = Cluster::start(fleet.config(9)).await.unwrap();
    assert_eq!(thief.open_sealed(about, &before).unwrap(), secret, "before the CA is replaced");

    fleet.node(2).rotate_ca("ops").await.unwrap();
    fleet
        .eventually("the secret is sealed with the new key", async |fleet| {
            sealed(fleet, 1) != before
        })
        .await;
    fleet.eventually_equal().await;
    let after = sealed(&fleet, 1);
    assert!(thief.open_sealed(about, &after).is_err());
    for id in 1..=2 {
        assert_eq!(fleet.node(id).open_sealed(about, &after).unwrap(), secret);
    }
    fleet.join(3).await;
    assert_eq!(fleet.node(3).open_sealed(about, &after).unwrap(), secret);

    // A new backup and a surviving host have the new key.
    let (backup, config) = (fleet.config(1).dir.join("backup-2"), fleet.config(10));
    fleet.node(1).backup(&backup, false).await.unwrap();
    let restore = move || Backup::read(&config, &backup)?.restore(&config, "mx10");
    tokio::task::spawn_blocking(restore).await.unwrap().unwrap();
    for id in 1..=3 {
        fleet.stop(id).await;
    }
    fleet.start(10).await;
    assert_eq!(fleet.node(10).open_sealed(about, &after).unwrap(), secret);
    let config = fleet.config(2);
    tokio::task::spawn_blocking(move || Cluster::recover(&config)).await.unwrap().unwrap();
    fleet.start(2).await;
    assert_eq!(fleet.node(2).open_sealed(about, &after).unwrap(), secret);
    thief.shutdown().await;
}
