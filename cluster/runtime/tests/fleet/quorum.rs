//! Changes with and without a quorum, and the agreed time.

use std::sync::Arc;

use mxfleet_cluster::ProposeError;
use mxfleet_state::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use mxfleet_state::domains::DomainCommand;
use mxfleet_state::{Command, HostId, Request};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, HOUR};

use crate::support::{self, Fleet, TIMEOUT, customer};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_of_one_node_restarts_with_its_state() {
    let mut fleet = Fleet::of(1).await;
    assert_eq!(fleet.node(1).propose(customer("acme")).await.unwrap(), Ok(1));
    assert!(fleet.node(1).view().customers().get("acme").is_some());
    fleet.stop(1).await;
    fleet.start(1).await;
    assert!(fleet.node(1).view().customers().get("acme").is_some(), "available at once");
    assert_eq!(fleet.node(1).view().hosts().named("mx1").unwrap().id, 1);
    assert_eq!(fleet.leader().await, 1);
    assert_eq!(fleet.node(1).propose(customer("bravo")).await.unwrap(), Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_survives_its_leader_and_a_restarted_node_catches_up() {
    let mut fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    let leader = fleet.leader().await;
    let other = fleet.others(leader)[0];
    for n in 0..20 {
        let asked = fleet.node(1 + n % 3);
        assert_eq!(asked.propose(customer(&format!("c{n}"))).await.unwrap(), Ok(1), "any node");
        assert!(
            asked.view().customers().get(&format!("c{n}")).is_some(),
            "the node that was called shows it"
        );
    }
    fleet.kill(leader);
    // During the election the outcome may be unknown. Repeating the same request is safe.
    let after = customer("after");
    let decided = async |fleet: &Fleet| fleet.node(other).propose(after.clone()).await == Ok(Ok(1));
    fleet.eventually("changes are applied", decided).await;
    fleet.start(leader).await;
    fleet.eventually_equal().await;
    assert!(fleet.node(leader).view().customers().get("after").is_some());
    assert_eq!(fleet.node(leader).view().customers().iter().count(), 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_the_state_is_readable_and_changes_fail() {
    let mut fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    fleet.node(1).propose(customer("acme")).await.unwrap().unwrap();
    fleet.eventually_equal().await;
    let leader = fleet.leader().await;
    for gone in fleet.others(leader) {
        fleet.kill(gone);
    }
    // Until the leader notices, the outcome of a proposal is unknown.
    let noticed = async |fleet: &Fleet| fleet.status(leader).await.leader.is_none();
    fleet.eventually("the leader notices", noticed).await;
    let error = fleet.node(leader).propose(customer("late")).await.unwrap_err();
    assert_eq!(error, ProposeError::NoQuorum);
    assert!(fleet.node(leader).view().customers().get("acme").is_some());
    // A restarted node without a quorum has the same state.
    fleet.stop(leader).await;
    fleet.start(leader).await;
    assert!(fleet.node(leader).view().customers().get("acme").is_some());
    assert_eq!(fleet.node(leader).status().await.unwrap().leader, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn catch_up_waits_until_the_state_is_current() {
    let mut fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    let down = fleet.others(fleet.leader().await)[0];
    for n in 0..5 {
        fleet.stop(down).await;
        let leader = fleet.leader().await;
        let added = format!("c{n}");
        let change = customer(&added);
        // If the leader changes, the outcome may be unknown. The same request is applied once.
        let added_it =
            async |fleet: &Fleet| fleet.node(leader).propose(change.clone()).await == Ok(Ok(1));
        fleet.eventually("the change is applied", added_it).await;
        fleet.start(down).await;
        assert!(fleet.node(down).catch_up(TIMEOUT).await);
        assert!(fleet.view(down).customers().get(&added).is_some(), "{added}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_clock_after_a_restart_does_not_change_the_agreed_time() {
    for size in [1, 3] {
        let mut fleet = Fleet::of(size).await;
        fleet.eventually_voters(usize::from(size)).await;
        for (ahead, behind, what) in [(10, 0, "ahead"), (0, 9000, "behind")] {
            let id = fleet.others(fleet.leader().await).first().copied().unwrap_or(1);
            fleet.stop(id).await;
            let clock = Arc::new(move || support::now() + ahead * DAY - behind * DAY);
            let config = mxfleet_cluster::ClusterConfig { clock, ..fleet.config(id) };
            fleet.start_with(id, config).await;
            assert!(fleet.node(id).catch_up(TIMEOUT).await, "{what}");
            let agreed = fleet.node(id).clock(UnixTime::EPOCH).agreed().time();
            let off = agreed.abs_diff(support::now());
            // A host without others has to follow a clock that is behind.
            assert!(off < HOUR || (size == 1 && what == "behind"), "{size} {what}: {off:?}");
            let token = fleet.node(id).issue_join_token("mx9", HOUR, "ops").await;
            assert!(token.is_ok() || size == 1, "{size} {what}: {token:?}");
            fleet.stop(id).await;
            fleet.start(id).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_starts_with_a_slow_clock_forgets_no_rejection() {
    const ADDRESS: &str = "nobody@acme.test";
    let reject = async |fleet: &Fleet, id: HostId, sequence: u64, at: UnixTime| {
        let message = MessageKey { node: 1, accepted_us: sequence };
        let (address, reply) = (ADDRESS.to_owned(), "550 5.1.1 unknown".to_owned());
        let events = vec![RecipientEvent::Rejected {
            address,
            at,
            reply,
            message,
            owner: Default::default(),
        }];
        let report = BlacklistCommand::Report { node: 1, id: sequence.into(), events };
        let request = Request::new(sequence.into(), "mx", at, Command::Blacklist(report));
        let counts = async |fleet: &Fleet| fleet.node(id).propose(request.clone()).await.is_ok();
        fleet.eventually("the rejection is reported", counts).await;
    };
    let mut fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    let leader = fleet.leader().await;
    let [behind, down] = fleet.others(leader)[..] else { panic!("three nodes") };
    // One host misses a change, so that the same leader is elected again.
    fleet.stop(behind).await;
    reject(&fleet, leader, 1, support::now()).await;
    fleet.stop(down).await;
    fleet.stop(leader).await;
    fleet.start(behind).await;
    let clock = Arc::new(|| support::now() - 2 * HOUR);
    let config = mxfleet_cluster::ClusterConfig { clock: clock.clone(), ..fleet.config(leader) };
    fleet.start_with(leader, config).await;
    reject(&fleet, leader, 2, clock()).await;
    let entry = fleet.view(leader).blacklist().entry(ADDRESS, support::now()).unwrap();
    assert_eq!(entry.rejections.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_request_is_applied_once_on_any_node() {
    let fleet = Fleet::of(2).await;
    let add = customer("acme");
    assert_eq!(fleet.node(1).propose(add.clone()).await.unwrap(), Ok(1));
    assert_eq!(fleet.node(2).propose(add.clone()).await.unwrap(), Ok(1));
    let mut another = add;
    another.id = mxfleet_util::random_id();
    assert!(fleet.node(2).propose(another).await.unwrap().is_err(), "the customer exists");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_domains_are_added_in_batches_through_a_follower() {
    let fleet = Fleet::of(2).await;
    fleet.node(1).propose(customer("acme")).await.unwrap().unwrap();
    let add = |n: usize| {
        let domain = mxfleet_state::domains::Domain::new(
            &format!("domain-{n}.example"),
            "acme",
            mxfleet_state::Route::Mx,
        );
        DomainCommand::Add(domain).into()
    };
    let clock: mxfleet_util::Clock = Arc::new(support::now);
    let follower = fleet.others(fleet.leader().await)[0];
    let added =
        fleet.node(follower).edit((0..30_000).map(add).collect(), None, "ops", &clock).await;
    assert_eq!(added, Ok(Ok(30_000)));
    fleet.eventually_equal().await;
    assert_eq!(fleet.view(2).domains().of_customer("acme").count(), 30_000);
}
