//! What links give access to, how long, and how many notifications strangers can cause.

use std::collections::BTreeSet;

use mxfleet_util::duration::{MILLISECOND, SECOND, millis};
use mxfleet_util::testing::{EPOCH, at_ms};
use proptest::prelude::*;

use super::*;
use crate::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use crate::customers::{Customer, CustomerCommand, CustomerStatus};
use crate::domains::{Domain, DomainChange, DomainCommand};
use crate::parts::testing::restored;
use crate::settings::SettingCommand;
use crate::{Command, Request, State};

/// Two customers with a domain each, which has a rejected recipient.
struct Bench {
    state: State,
    index: u64,
}

impl Bench {
    fn new() -> Self {
        let mut bench = Self { state: State::default(), index: 0 };
        for id in ["acme", "bolt"] {
            bench
                .ask(
                    EPOCH,
                    Command::Customer(CustomerCommand::Add(Customer {
                        id: id.to_owned(),
                        name: id.to_owned(),
                        contacts: vec![format!("ops@{id}.test")],
                        status: CustomerStatus::Active,
                    })),
                )
                .unwrap();
            let domain = Domain::new(&format!("{id}.test"), id, "mx".parse().unwrap());
            bench.ask(EPOCH, Command::Domain(DomainCommand::Add(domain))).unwrap();
        }
        let rejected = |id: &str| RecipientEvent::Rejected {
            address: format!("gone@{id}.test"),
            at: EPOCH,
            reply: "550 5.1.1 no".to_owned(),
            message: MessageKey { node: 1, accepted_us: 0 },
            owner: Default::default(),
        };
        let events = vec![rejected("acme"), rejected("bolt")];
        let report = Command::Blacklist(BlacklistCommand::Report { node: 1, id: 1, events });
        assert_eq!(bench.ask(EPOCH, report), Ok(2));
        bench
    }

    fn ask(&mut self, at: UnixTime, command: Command) -> CommandResult {
        self.index += 1;
        self.state.apply(self.index, &Request::new(self.index.into(), "test", at, command))
    }

    /// By an operator.
    fn issue(&mut self, at: UnixTime, number: u8, customer: &str) -> CommandResult {
        self.request(at, number, customer, LinkRequest::Operator)
    }

    fn request(
        &mut self,
        at: UnixTime,
        number: u8,
        of: &str,
        request: LinkRequest,
    ) -> CommandResult {
        let (hash, customer) = ([number; 32], of.to_owned());
        self.ask(at, Command::Link(LinkCommand::Issue { hash, customer, request }))
    }

    fn unlist(&mut self, at: UnixTime, number: u8, address: &str) -> CommandResult {
        let (hash, address) = ([number; 32], address.to_owned());
        self.ask(at, Command::Link(LinkCommand::Unlist { hash, address }))
    }

    fn set(&mut self, name: &str, value: &str) {
        let (name, value) = (name.to_owned(), Some(value.to_owned()));
        self.ask(EPOCH, Command::Setting(SettingCommand::Set { name, value })).unwrap();
    }

    fn whose(&self, number: u8, now: UnixTime) -> Option<&str> {
        self.state.links().customer(&[number; 32], now).map(|(customer, _)| &*customer.id)
    }

    fn refused(&self, domain: &str) -> usize {
        self.state.blacklist().rejected_in(BTreeSet::from([domain]), at_ms(1)).count()
    }
}

#[test]
fn a_link_is_valid_for_its_customer_and_a_limited_time() {
    let mut bench = Bench::new();
    bench.issue(EPOCH, 1, "nobody").unwrap_err();
    assert_eq!(bench.issue(EPOCH, 1, "acme"), Ok(1));
    assert_eq!(bench.issue(EPOCH, 2, "bolt"), Ok(1));
    bench.issue(EPOCH, 2, "acme").unwrap_err();
    assert_eq!((bench.whose(1, at_ms(5)), bench.whose(2, at_ms(5))), (Some("acme"), Some("bolt")));
    assert_eq!((bench.whose(3, at_ms(5)), bench.whose(1, EPOCH + DAY)), (None, None));
    // A lower lifetime also applies to old links; a higher one does not revive them.
    bench.set("customer.link_lifetime", "1h");
    assert_eq!(
        (bench.whose(1, EPOCH + HOUR - MILLISECOND), bench.whose(1, EPOCH + HOUR)),
        (Some("acme"), None)
    );
    bench.set("customer.link_lifetime", "2d");
    assert_eq!(
        (bench.whose(1, EPOCH + DAY - MILLISECOND), bench.whose(1, EPOCH + DAY)),
        (Some("acme"), None)
    );
    // The fleet's clock counts if a host's clock is behind.
    bench.ask(EPOCH + DAY, Command::Tick).unwrap();
    assert_eq!(bench.whose(1, at_ms(5)), None);
    assert!(bench.state.links.rows.is_empty(), "expired links are deleted");
}

#[test]
fn a_link_sets_only_the_queue_lifetime_and_sender_rules() {
    let mut bench = Bench::new();
    bench.issue(EPOCH, 1, "acme").unwrap();
    let none = DomainChange::default;
    for (change, is_allowed) in [
        (DomainChange::option("queue_lifetime", "10d"), true),
        (DomainChange { senders: vec![("spam.test".into(), None)], ..none() }, true),
        (DomainChange::option("connections_max", "1"), false),
        (DomainChange { route: "10.1.2.3:25".parse().ok(), ..none() }, false),
        (DomainChange { customer: Some("bolt".into()), ..none() }, false),
    ] {
        let set =
            LinkCommand::SetDomains { hash: [1; 32], domains: vec!["acme.test".into()], change };
        assert_eq!(bench.ask(EPOCH, set.clone().into()).is_ok(), is_allowed, "{set:?}");
    }
}

#[test]
fn links_end_with_their_customer_its_contacts_or_on_request() {
    let mut bench = Bench::new();
    for number in 1..=4 {
        bench.issue(EPOCH, number, if number == 4 { "bolt" } else { "acme" }).unwrap();
    }
    let end = |number| Command::Link(LinkCommand::End { hash: [number; 32] });
    assert_eq!(bench.ask(at_ms(1), end(1)), Ok(1));
    bench.ask(at_ms(1), end(1)).unwrap_err();
    assert_eq!((bench.whose(1, at_ms(1)), bench.whose(2, at_ms(1))), (None, Some("acme")));
    let rename = |contacts| {
        Command::Customer(CustomerCommand::Set { id: "acme".to_owned(), name: None, contacts })
    };
    bench.ask(at_ms(1), rename(None)).unwrap();
    assert_eq!(bench.whose(2, at_ms(1)), Some("acme"));
    bench.ask(at_ms(1), rename(Some(vec!["new@acme.test".to_owned()]))).unwrap();
    assert_eq!((bench.whose(2, at_ms(1)), bench.whose(3, at_ms(1))), (None, None));
    assert_eq!(bench.issue(at_ms(1), 5, "acme"), Ok(1));
    bench
        .ask(at_ms(1), Command::Domain(DomainCommand::Remove { name: "acme.test".to_owned() }))
        .unwrap();
    bench
        .ask(at_ms(1), Command::Customer(CustomerCommand::Remove { id: "acme".to_owned() }))
        .unwrap();
    assert_eq!((bench.whose(5, at_ms(1)), bench.whose(4, at_ms(1))), (None, Some("bolt")));
}

#[test]
fn a_link_unlists_recipients_of_its_customer_only() {
    let mut bench = Bench::new();
    bench.issue(EPOCH, 1, "acme").unwrap();
    assert_eq!((bench.refused("acme.test"), bench.refused("bolt.test")), (1, 1));
    for address in ["gone@bolt.test", "gone@elsewhere.test", "gone", "gone@"] {
        bench.unlist(at_ms(1), 1, address).unwrap_err();
    }
    bench.unlist(at_ms(1), 9, "gone@acme.test").unwrap_err();
    let status =
        |status| Command::Customer(CustomerCommand::SetStatus { id: "acme".to_owned(), status });
    bench.ask(at_ms(1), status(CustomerStatus::Suspended)).unwrap();
    let why = bench.unlist(at_ms(1), 1, "gone@acme.test").unwrap_err().to_string();
    assert!(why.contains("suspended"), "{why}");
    assert_eq!(bench.refused("acme.test"), 1);
    bench.ask(at_ms(1), status(CustomerStatus::Active)).unwrap();
    assert_eq!(bench.unlist(at_ms(1), 1, "gone@acme.test"), Ok(1));
    assert_eq!((bench.refused("acme.test"), bench.refused("bolt.test")), (0, 1));
    bench.unlist(EPOCH + DAY, 1, "gone@acme.test").unwrap_err();
    let audited: Vec<&str> = bench.state.audit().map(|record| record.what.as_str()).collect();
    assert!(audited.contains(&"blacklist remove gone@acme.test, by a link"), "{audited:?}");
    assert!(audited.contains(&"customer link acme"), "{audited:?}");
}

fn contact(name: &str) -> LinkRequest {
    LinkRequest::Contact(format!("{name}@acme.test"))
}

#[test]
fn a_domain_gets_no_second_notification_while_the_first_link_works() {
    let mut bench = Bench::new();
    assert_eq!(bench.request(EPOCH, 1, "acme", LinkRequest::Domain), Ok(1));
    assert!(!bench.state.links().may_mail(
        "acme",
        &LinkRequest::Domain,
        EPOCH + HOUR - MILLISECOND
    ));
    bench.request(EPOCH + HOUR - MILLISECOND, 2, "acme", LinkRequest::Domain).unwrap_err();
    assert_eq!(bench.issue(EPOCH + HOUR - MILLISECOND, 3, "acme"), Ok(1), "operators may");
    assert_eq!(
        bench.request(EPOCH + HOUR - MILLISECOND, 4, "bolt", LinkRequest::Domain),
        Ok(1),
        "others may"
    );
    assert_eq!(bench.request(EPOCH + HOUR, 5, "acme", LinkRequest::Domain), Ok(1));
    // New contacts delete the links and need new ones, but notifications are still limited.
    for number in 6..9 {
        let contacts = Some(vec![format!("new{number}@acme.test")]);
        let set =
            Command::Customer(CustomerCommand::Set { id: "acme".to_owned(), name: None, contacts });
        bench.ask(EPOCH + HOUR, set).unwrap();
        let issued = bench.request(EPOCH + HOUR, number, "acme", LinkRequest::Domain);
        assert_eq!(issued.is_ok(), number < 8, "three notifications an hour: {number}");
    }
    let hourly = (2..24_u8).filter(|n| {
        bench.request(EPOCH + u32::from(*n) * HOUR, 100 + n, "acme", LinkRequest::Domain).is_ok()
    });
    assert_eq!(hourly.count(), 2, "six notifications a day");
}

#[test]
fn a_contact_gets_a_link_despite_requests_of_strangers() {
    let mut bench = Bench::new();
    for number in 0..100 {
        let _ = bench.request(at_ms(u64::from(number)), number, "acme", LinkRequest::Domain);
        let _ = bench.request(at_ms(u64::from(number)), 100 + number, "acme", contact("boss"));
    }
    let at = at_ms(100);
    for number in 201..204 {
        assert_eq!(bench.request(at, number, "acme", contact("ops")), Ok(1));
    }
    bench.request(at, 204, "acme", contact("ops")).unwrap_err();
    assert_eq!(bench.request(at + HOUR, 204, "acme", contact("ops")), Ok(1));
    assert_eq!(bench.whose(201, at + HOUR), Some("acme"));
}

#[test]
fn notifications_to_many_customers_do_not_block_others() {
    let mut links = Links::default();
    for n in 0..1000_u32 {
        let mut hash = [0; 32];
        hash[..4].copy_from_slice(&n.to_le_bytes());
        let request = LinkRequest::Domain;
        let link =
            Link { customer: n.to_string(), created_at: EPOCH, ends_at: EPOCH + DAY, request };
        assert_eq!(links.issue(hash, link, (DAY, EPOCH)), Ok(1), "{n}");
    }
}

fn step() -> impl Strategy<Value = (u8, u8, u8, u64)> {
    (0_u8..60, 0_u8..4, 0_u8..4, 0..millis(HOUR / 4))
}

fn requested(how: u8) -> LinkRequest {
    match how {
        0 => LinkRequest::Operator,
        1 => LinkRequest::Domain,
        _ => contact(&how.to_string()),
    }
}

proptest! {
    #[test]
    fn limits_hold_for_any_requests(
        steps in proptest::collection::vec(step(), 1..120)
    ) {
        let (mut links, mut now) = (Links::default(), EPOCH);
        let mut mailed: Vec<(UnixTime, String, LinkRequest)> = Vec::new();
        for (number, customer, how, pause) in steps {
            now += Duration::from_millis(pause);
            let (customer, request) = (customer.to_string(), requested(how));
            let (created_at, ends_at) = (now, now + SECOND);
            let link =
                Link { customer: customer.clone(), created_at, ends_at, request: request.clone() };
            let taken = links.issue([number; 32], link, (DAY, now));
            if taken.is_ok() {
                prop_assert!(links.get_valid(&[number; 32], DAY, now).is_some());
                if request != LinkRequest::Operator {
                    mailed.push((now, customer.clone(), request.clone()));
                }
            }
            let theirs = links.rows.values().filter(|link| link.customer == customer);
            prop_assert!(theirs.count() <= 4 * LINKS_PER_REQUESTER_MAX);
            let lately = mailed.iter().filter(|(at, whom, how)| {
                *whom == customer && *how == request && now < *at + HOUR
            });
            prop_assert!(lately.count() <= MAILED_IN_HOUR_MAX);
        }
        let copy = restored(&links);
        prop_assert_eq!((&copy.rows, &copy.mailed), (&links.rows, &links.mailed));
        links.sweep(DAY, now + SECOND);
        prop_assert!(links.rows.is_empty());
    }
}

#[test]
fn requests_of_strangers_replace_no_link_of_others() {
    let mut links = Links::default();
    let link = |created_at: UnixTime, request| Link {
        customer: "acme".to_owned(),
        created_at,
        ends_at: created_at + DAY,
        request,
    };
    links.issue([0; 32], link(EPOCH, LinkRequest::Operator), (DAY, EPOCH)).unwrap();
    links.issue([1; 32], link(EPOCH, contact("ops")), (DAY, EPOCH)).unwrap();
    for n in 2..=60_u8 {
        let now = EPOCH + u32::from(n) * HOUR / 3;
        let _ = links.issue([n; 32], link(now, contact("boss")), (DAY, now));
        let _ = links.issue([100 + n; 32], link(now, LinkRequest::Domain), (DAY, now));
    }
    assert!(
        links.get_valid(&[0; 32], DAY, EPOCH + DAY - MILLISECOND).is_some(),
        "the operator's still works"
    );
    assert!(
        links.get_valid(&[1; 32], DAY, EPOCH + DAY - MILLISECOND).is_some(),
        "and so does the contact's"
    );
    assert!(links.rows.len() <= 2 + LINKS_PER_REQUESTER_MAX + MAILED_IN_DAY_MAX);
    for n in 0..10_u8 {
        let operators = link(at_ms(1), LinkRequest::Operator);
        links.issue([200 + n; 32], operators, (DAY, at_ms(1))).unwrap();
    }
    assert!(
        links.get_valid(&[0; 32], DAY, at_ms(1)).is_none(),
        "an operator's new link replaces the first one"
    );
}
