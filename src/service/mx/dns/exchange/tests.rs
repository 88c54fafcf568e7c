//! Servers that misbehave.

use std::net::IpAddr;

use hickory_proto::op::MessageType;
use hickory_proto::rr::rdata::{A, CNAME};
use hickory_proto::rr::{RData, Record};
use test_servers::dns::serve_all;

use super::*;

const ADDRESS: [u8; 4] = [192, 0, 2, 1];

fn asked() -> Vec<SetName> {
    let set = |n| SetName { name: format!("mx-{n}.relay.test"), kind: RecordType::A };
    (1..=3).map(set).collect()
}

/// The answer to a query: the address.
fn answer_to(query: &Message) -> Message {
    let mut answer = query.clone();
    answer.metadata.message_type = MessageType::Response;
    answer.metadata.authoritative = true;
    let owner = query.queries[0].name().clone();
    answer.add_answer(Record::from_rdata(owner, 60, RData::A(A(ADDRESS.into()))));
    answer
}

/// A server that answers the queries of each connection with `answers`.
async fn server(
    answers: impl Fn(Vec<Message>) -> Vec<Message> + Send + Sync + 'static,
) -> SocketAddr {
    let encode = |answer: &Message| answer.to_vec().unwrap();
    serve_all(move |queries, _| Some(answers(queries).iter().map(encode).collect())).await.0
}

fn address() -> Data {
    Data::Address(IpAddr::from(ADDRESS))
}

#[tokio::test]
async fn a_server_that_closes_after_an_answer_is_asked_for_the_rest() {
    let first = |queries: Vec<Message>| vec![answer_to(&queries[0])];
    let found = read_sets(server(first).await, asked().iter()).await.unwrap();
    assert_eq!(found.sets.len(), 3);
    assert!(found.sets.values().all(|set| set.data.contains(&address())));
}

#[tokio::test]
async fn a_server_that_closes_without_an_answer_is_not_asked_again() {
    let none = |_: Vec<Message>| Vec::new();
    let error = read_sets(server(none).await, asked().iter()).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Unreachable(..)), "{error}");
}

#[tokio::test]
async fn a_repeated_answer_does_not_replace_another_one() {
    let twice = |queries: Vec<Message>| vec![answer_to(&queries[0]); 3];
    let error = read_sets(server(twice).await, asked().iter()).await.unwrap_err();
    assert!(error.to_string().contains("one query twice"), "{error}");
}

#[tokio::test]
async fn a_truncated_answer_is_an_error_of_its_set_only() {
    let cut = |queries: Vec<Message>| {
        let mut answers: Vec<Message> = queries.iter().map(answer_to).collect();
        answers[1].metadata.truncation = true;
        answers[1].answers.clear();
        answers
    };
    let sets = asked();
    let found = read_sets(server(cut).await, sets.iter()).await.unwrap();
    assert_eq!((found.sets.len(), found.sets.get(&sets[1])), (2, None));
    assert!(found.errors[&sets[1]].to_string().contains("cut short"));
}

#[tokio::test]
async fn records_of_an_aliass_target_are_not_the_names_own() {
    let alias = |queries: Vec<Message>| {
        let with_alias = |query: &Message| {
            let mut answer = answer_to(query);
            let owner = query.queries[0].name().clone();
            let other = parse_name("other.relay.test").unwrap();
            answer.answers[0].name = other.clone();
            answer.add_answer(Record::from_rdata(owner, 60, RData::CNAME(CNAME(other))));
            answer
        };
        queries.iter().map(with_alias).collect()
    };
    let found = read_sets(server(alias).await, asked().iter()).await.unwrap();
    let alone = [Data::Alias("other.relay.test.".to_owned())].into();
    assert!(found.sets.values().all(|set| set.data == alone), "{:?}", found.sets);
}
