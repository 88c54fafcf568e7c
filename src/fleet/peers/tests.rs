//! Three nodes of a real fleet in one process.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Instant;

use mxfleet_cluster::ClusterConfig;
use mxfleet_util::CLUSTER_VERSION;
use mxfleet_util::duration::MINUTE;

use super::*;

/// Doubles some numbers.
#[derive(Debug)]
struct Doubles;

impl QueryHandler for Doubles {
    const TOPIC: Topic = Topic::PROBE;
    type Query = u32;
    type Answer = String;

    async fn answer(&self, query: u32) -> Result<String, String> {
        match query {
            0 => Err("zero is not doubled".to_owned()),
            1 => std::future::pending().await,
            2 => Ok("x".repeat(ANSWER_BYTES_MAX)),
            other => Ok((2 * other).to_string()),
        }
    }
}

fn free() -> SocketAddr {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap()
}

fn config(dir: &std::path::Path, name: &str) -> ClusterConfig {
    ClusterConfig {
        dir: dir.join(name),
        listen: free(),
        advertise: None,
        resolver: mxfleet_cluster::no_resolver(),
        version: "0.1.0".to_owned(),
        protocol_version: CLUSTER_VERSION,
        clock: Arc::new(mxfleet_base::system::clock::wall_time),
        observer: Arc::new(|_| ()),
        segmentation_offload: false,
        on_failure: Default::default(),
    }
}

async fn fleet(dir: &std::path::Path, names: &[&str]) -> Vec<Cluster> {
    let first = config(dir, names[0]);
    Cluster::init(&first, names[0]).unwrap();
    let mut fleet = vec![Cluster::start(first).await.unwrap()];
    for name in &names[1..] {
        let config = config(dir, name);
        let token = loop {
            // A fleet that has just changed may need a moment.
            match fleet[0].issue_join_token(name, MINUTE, "test").await {
                Ok(token) => break token,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        let peer = fleet[0].address().unwrap();
        Cluster::join(&config, name, peer, &token).await.unwrap();
        fleet.push(Cluster::start(config).await.unwrap());
    }
    let mut applied = fleet[0].watch();
    while fleet[0].view().hosts().iter().count() < names.len() {
        applied.changed().await.unwrap();
    }
    fleet
}

async fn all(replies: NodeAnswers<String>) -> Vec<(String, Result<String, QueryError>)> {
    let (nodes, mut receiver) = (replies.nodes, replies.receiver);
    let mut all = Vec::new();
    while let Some(reply) = receiver.recv().await {
        all.push((reply.node, reply.answer));
    }
    all.sort_by(|one, other| one.0.cmp(&other.0));
    assert_eq!(all.iter().map(|(node, _)| node.clone()).collect::<Vec<_>>(), nodes);
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_answers_for_itself_and_a_silent_one_delays_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), &["mx1", "mx2", "mx3"]).await;
    let ask = QueryAll::new(fleet[0].clone(), "mx1", Doubles);
    let _other = QueryAll::new(fleet[1].clone(), "mx2", Doubles);
    let replies = |answers: [Result<&str, QueryError>; 3]| {
        let names = ["mx1", "mx2", "mx3"].map(str::to_owned);
        let answers = answers.map(|answer| answer.map(str::to_owned));
        names.into_iter().zip(answers).collect::<Vec<_>>()
    };
    let refused = |why: &str| Err(QueryError::Refused(why.to_owned()));
    let within = Duration::from_secs(20);
    let unsupported = "this node does not answer such calls now";
    // The nodes connect to each other soon after they have started.
    let expected = replies([Ok("42"), Ok("42"), refused(unsupported)]);
    let started = Instant::now();
    loop {
        let answers = all(ask.ask(&21, within)).await;
        if answers == expected {
            break;
        }
        assert!(started.elapsed() < Duration::from_mins(1), "{answers:?}");
    }
    let no = "zero is not doubled";
    assert_eq!(
        all(ask.ask(&0, within)).await,
        replies([refused(no), refused(no), refused(unsupported)])
    );
    let long = all(ask.ask(&2, within)).await;
    assert_eq!(long[1].1, Err(QueryError::Silent));
    fleet[2].shutdown().await;
    let late = all(ask.ask(&1, Duration::from_secs(2))).await;
    assert_eq!(
        late[..2],
        replies([Err(QueryError::Late(2)), Err(QueryError::Late(2)), Ok("")])[..2]
    );
    assert!(matches!(late[2].1, Err(QueryError::Silent | QueryError::Late(2))), "{late:?}");
}

#[tokio::test]
async fn an_invalid_query_is_refused_with_a_reason() {
    let answers = QueryAll::new(Cluster::detached(), "mx1", Doubles);
    let reply = |body: &'static [u8]| {
        let inner = Arc::clone(&answers.inner);
        async move { serde_json::to_string(&inner.reply(body).await).unwrap() }
    };
    let strange = r#"{"reply":"refused","value":"this node does not support the query"}"#;
    assert_eq!(reply(b"{\"newer\": true}").await, strange);
    assert_eq!(reply(b"").await, strange);
    assert!(reply(&[b' '; QUERY_BYTES_MAX + 1]).await.contains("too long"));
    assert_eq!(reply(b"4").await, r#"{"reply":"answer","value":"8"}"#);
    let replies = answers.ask(&4, QUERY_TIMEOUT);
    assert_eq!(all(replies).await, [("mx1".to_owned(), Ok("8".to_owned()))]);
}
