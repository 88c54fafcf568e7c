//! Patterns, their matching, and changes of the fleet's rules.

use mxfleet_util::UnixTime;

use super::*;
use crate::senders::SenderRule::{Allow, Block};
use crate::{CommandResult, Request, State};

fn change(state: &mut State, rules: &[(&str, Option<SenderRule>)]) -> CommandResult {
    let rules = rules.iter().map(|(pattern, rule)| ((*pattern).to_owned(), *rule)).collect();
    let index = state.applied_index() + 1;
    state.apply(
        index,
        &Request::new(
            index.into(),
            "ops",
            UnixTime::from_ms(index),
            SenderCommand::Change { rules },
        ),
    )
}

#[test]
fn a_rule_that_could_match_nothing_is_refused_but_a_stored_one_can_be_removed() {
    for (text, expected) in
        [("*@Spam.test", "spam.test"), ("@spam.test", "spam.test"), ("*@*.a.test", "*.a.test")]
    {
        assert_eq!(sender_pattern(text).unwrap(), expected);
    }
    let idle = ["news-*@a.test", "mailto:j@a.test", "j@a.test,k@a.test", "\u{feff}j@a.test"];
    for text in
        idle.into_iter().chain(["%@a.test", "j?@a.test", "*@192.0.2.1", "*@*", "\"j\"@a.test"])
    {
        assert!(sender_pattern(text).is_err(), "{text}");
    }
    let mut state = State::default();
    change(&mut state, &[("*@spam.test", Some(Block))]).unwrap();
    assert_eq!(state.senders().sender_rule("jane", "spam.test", "+"), Some(Block));
    assert_eq!(state.senders().sender_rule("jane", "eu.spam.test", "+"), None);
    assert_eq!(pattern_to_change("*@spam.test", None, state.senders()).unwrap(), "*@spam.test");
}

#[test]
fn a_pattern_has_one_spelling() {
    for (text, pattern) in [
        (" Jane@Shop.Test. ", "jane@shop.test"),
        ("a@BÜCHER.test", "a@xn--bcher-kva.test"),
        ("*.bücher.test", "*.xn--bcher-kva.test"),
        ("Client:*.My_Host.test", "client:*.my_host.test"),
        ("192.0.2.7/24", "192.0.2.0/24"),
        ("192.0.2.7/32", "192.0.2.7"),
        ("::ffff:192.0.2.7/120", "192.0.2.0/24"),
        ("2001:DB8:0::1/128", "2001:db8::1"),
    ] {
        assert_eq!(sender_pattern(text).as_deref(), Ok(pattern));
        assert_eq!(sender_pattern(pattern).as_deref(), Ok(pattern));
    }
    let wildcards = ["*", "*.", "a.*.test", "a@*.test", ".shop.test", "client:", "client:1.2.3.4"];
    for text in ["", "a b@c.test", "@@b.test", "a@", "1.2.3.4/40", "1.2.3"].iter().chain(&wildcards)
    {
        assert!(sender_pattern(text).is_err(), "{text}");
    }
}

#[test]
fn the_most_specific_rule_applies_in_both_kinds_of_table() {
    let rules = [
        ("sales@shop.test", Block),
        ("sales+vip@shop.test", Allow),
        ("shop.test", Allow),
        ("*.shop.test", Block),
        ("*.eu.shop.test", Allow),
        ("192.0.2.0/24", Block),
        ("192.0.2.7", Allow),
        ("2001:db8::/32", Block),
        ("client:*.isp.test", Block),
        ("client:mx.isp.test", Allow),
    ];
    let mut state = State::default();
    change(&mut state, &rules.map(|(pattern, rule)| (pattern, Some(rule)))).unwrap();
    let senders = rules.map(|(pattern, rule)| (pattern.to_owned(), rule)).into();
    let own: crate::domains::SenderRules = senders;
    for table in [&own as &dyn RuleTable, state.senders()] {
        assert!(table.has_client_names() && table.has_senders(Block));
        for (local_part, domain, rule) in [
            ("Sales", "shop.test", Some(Block)),
            ("sales-x+y", "shop.test", Some(Block)),
            ("sales+vip", "shop.test", Some(Allow)),
            ("a", "shop.test", Some(Allow)),
            ("a", "b.c.shop.test", Some(Block)),
            ("a", "eu.shop.test", Some(Block)),
            ("a", "de.eu.shop.test", Some(Allow)),
            ("a", "myshop.test", None),
            ("a", "mx.isp.test", None),
            ("a", "192.0.2.7", None),
        ] {
            assert_eq!(table.sender_rule(local_part, domain, "+-"), rule, "{local_part}@{domain}");
        }
        for (client, name, rule) in [
            ("192.0.2.7", Some("a.isp.test"), Some(Allow)),
            ("192.0.2.9", None, Some(Block)),
            ("192.0.2.9", Some("MX.isp.test"), Some(Allow)),
            ("2001:db8::1", None, Some(Block)),
            ("198.51.100.1", Some("a.b.isp.test"), Some(Block)),
            ("198.51.100.1", Some("shop.test"), None),
        ] {
            assert_eq!(table.client_rule(client.parse().unwrap(), name), rule, "{client} {name:?}");
        }
    }
}

#[test]
fn a_change_counts_what_differs_and_applies_completely_or_not_at_all() {
    let mut state = State::default();
    let rules = [("a.test", Some(Block)), ("10.0.0.0/8", Some(Allow)), ("b.test", None)];
    assert_eq!((change(&mut state, &rules), change(&mut state, &rules)), (Ok(2), Ok(0)));
    change(&mut state, &[("a.test", None), ("10.0.0.1/8", Some(Block))]).unwrap_err();
    let restored = state.restored();
    assert!(restored.senders().iter().eq([("10.0.0.0/8", Allow), ("a.test", Block)]));
    assert_eq!(restored.senders().client_rule([10, 1, 1, 1].into(), None), Some(Allow));
    assert_eq!(change(&mut state, &[("a.test", None), ("10.0.0.0/8", None)]), Ok(2));
    assert!(state.senders().is_empty() && !state.senders().has_senders(Block));
    assert!(state.is_table_empty("senders"));
}

#[test]
fn a_full_table_takes_a_rule_only_in_place_of_another() {
    let mut state = State::default();
    change(&mut state, &[("a.test", Some(Block))]).unwrap();
    state.senders.bytes = BYTES_MAX;
    change(&mut state, &[("b.test", Some(Block))]).unwrap_err();
    assert_eq!(change(&mut state, &[("b.test", Some(Block)), ("a.test", None)]), Ok(2));
}
