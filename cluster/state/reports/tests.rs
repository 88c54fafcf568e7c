//! When reports are due, how long their mail and links last, and who may send one.

use mxfleet_util::duration::SECOND;
use mxfleet_util::{CLUSTER_VERSION, Since};

use super::ReportFrequency::{Daily, Off, Weekly};
use super::*;
use crate::customers::{CustomerCommand, CustomerStatus};
use crate::hosts::{ClusterCommand, NewHost};
use crate::links::LinkCommand;
use crate::settings::SettingCommand;
use crate::sources::SourceCommand;
use crate::{Command, Edit, Request};

/// January 4, 2027.
const MONDAY: UnixTime = UnixTime::from_ms(1_799_020_800_000);

/// A fleet with the customer acme, which begins at noon on a Wednesday.
struct Bench {
    state: State,
    now: UnixTime,
}

fn add(id: &str) -> CustomerCommand {
    let (id, contacts) = (id.to_owned(), vec!["Ops@acme.test".to_owned()]);
    CustomerCommand::Add(Customer {
        name: id.clone(),
        id,
        contacts,
        status: CustomerStatus::Active,
    })
}

impl Bench {
    fn new() -> Self {
        let mut bench = Self { state: State::default(), now: MONDAY + days(2) + 12 * HOUR };
        let (name, address) = ("mx1".to_owned(), "192.0.2.1:7946".to_owned());
        let (version, protocol_version) = ("1".to_owned(), CLUSTER_VERSION);
        let host = NewHost { name, address, version, key: [1; 32], protocol_version };
        bench.must(ClusterCommand::Bootstrap { host, seed: 1 });
        bench.must(add("acme"));
        bench
    }

    fn must(&mut self, command: impl Into<Command>) -> u64 {
        let index = self.state.applied_index() + 1;
        self.state.apply(index, &Request::new(index.into(), "ops", self.now, command)).unwrap()
    }

    fn choose(&mut self, frequency: ReportFrequency) {
        let frequency = Since::decoded(Some(frequency));
        self.must(CustomerCommand::SetReport { id: "acme".to_owned(), frequency });
    }

    /// Goes to five o'clock on this day after `MONDAY`, and returns the days of the due report.
    fn due_on(&mut self, day: u64) -> Option<Range<u64>> {
        self.now = MONDAY + days(day) + 5 * HOUR;
        let period = self.state.reports("acme").due(self.now)?.period;
        let day = |at: UnixTime| (at - MONDAY).as_secs() / DAY.as_secs();
        Some(day(period.start)..day(period.end))
    }

    fn begin(&self, link: u8) -> ReportCommand {
        let DueReport { period, begun_at } = self.state.reports("acme").due(self.now).unwrap();
        ReportCommand::Begin(vec![Begun {
            customer: "acme".to_owned(),
            version: self.state.customers.version("acme"),
            since: period.start,
            until: period.end,
            after: begun_at,
            link: [link; 32],
            salt: link.into(),
        }])
    }

    fn send(&mut self, link: u8) {
        let until = self.state.reports("acme").due(self.now).unwrap().period.end;
        assert_eq!(self.must(self.begin(link)), 1);
        self.must(ReportCommand::Finish(vec![(
            "acme".into(),
            self.state.customers.owner("acme"),
            until,
        )]));
    }

    fn opens(&self, link: u8) -> bool {
        self.state.links().customer(&[link; 32], self.now).is_some()
    }
}

#[test]
fn periods_follow_each_other_also_if_the_frequency_changes_or_days_are_missed() {
    let mut bench = Bench::new();
    assert_eq!(bench.state.reports("acme").due(MONDAY + days(30)), None);
    bench.choose(Weekly);
    assert_eq!([bench.due_on(6), bench.due_on(7)], [None, Some(0..7)]);
    bench.send(1);
    assert_eq!(bench.due_on(9), None);
    bench.choose(Daily);
    assert_eq!(bench.due_on(9), Some(7..9));
    bench.send(2);
    assert_eq!([bench.due_on(10), bench.due_on(40)], [Some(9..10), Some(26..40)]);
    bench.choose(Off);
    assert_eq!(bench.due_on(50), None);
    bench.choose(Daily);
    assert_eq!([bench.due_on(50), bench.due_on(51)], [None, Some(50..51)]);
}

#[test]
fn the_default_begins_with_the_running_period_and_is_spread_over_four_hours() {
    let mut bench = Bench::new();
    bench.due_on(9);
    bench.must(SettingCommand::Set { name: "customer.report".into(), value: Some("daily".into()) });
    assert_eq!([bench.due_on(9), bench.due_on(10)], [None, Some(9..10)]);
    (0..100).for_each(|n| _ = bench.must(add(&format!("c{n}"))));
    let state = bench.state.restored();
    let due = |minutes| {
        let now = MONDAY + days(11) + minutes * MINUTE;
        (0..100).filter(|n| state.reports(&format!("c{n}")).due(now).is_some()).count()
    };
    assert!((due(9), due(240)) == (0, 100) && (30..70).contains(&due(125)), "{}", due(125));
}

#[test]
fn of_two_hosts_one_begins_a_report_and_it_stays_due_until_it_is_finished() {
    let mut bench = Bench::new();
    bench.choose(Daily);
    bench.due_on(3);
    let (first, rival) = (bench.begin(1), bench.begin(2));
    assert_eq!([bench.must(first), bench.must(rival)], [1, 0]);
    bench.state = bench.state.restored();
    assert_eq!(bench.due_on(4), Some(2..3));
    bench.send(3);
    assert_eq!([1, 2, 3].map(|link| bench.opens(link)), [true, false, true]);
    assert_eq!((bench.due_on(4), bench.state.reports("acme").salt()), (Some(3..4), Some(1)));
}

#[test]
fn mail_waits_for_its_report_and_then_for_three_days() {
    let mut bench = Bench::new();
    let keeps = |bench: &Bench| bench.state.reports("acme").keeps_until(MONDAY + SECOND);
    assert_eq!(keeps(&bench), None);
    bench.choose(Weekly);
    bench.due_on(8);
    assert!(keeps(&bench) > Some(bench.now));
    bench.send(1);
    bench.choose(Off);
    assert_eq!(keeps(&bench), Some(bench.now + days(3) + HOUR));
}

#[test]
fn a_link_ends_with_its_time_its_revocation_or_a_change_of_the_contacts() {
    let mut bench = Bench::new();
    bench.choose(Daily);
    for day in 3..9 {
        bench.due_on(day.into());
        bench.send(day);
    }
    bench.must(LinkCommand::End { hash: [5; 32] });
    assert_eq!([3, 4, 5, 6].map(|link| bench.opens(link)), [false, true, false, true]);
    sweep(&mut bench.state);
    assert_eq!(bench.state.reports.links.len(), 4);

    let (customer, contact) = ("acme".to_owned(), "Ops@acme.test".to_owned());
    bench.must(ReportCommand::Subscribe { customer, contact, is_subscribed: false });
    assert!(!bench.state.reports("acme").is_subscribed("OPS@acme.test"));
    bench.due_on(9);
    let (late, contacts) = (bench.begin(9), Some(vec!["new@acme.test".to_owned()]));
    bench.must(CustomerCommand::Set { id: "acme".to_owned(), name: None, contacts });
    assert_eq!((bench.must(late), bench.state.reports.links.len()), (0, 0));
    assert!(bench.state.reports("acme").unsubscribed().is_empty());
}

#[test]
fn the_choice_returns_with_a_pruned_customer_and_not_with_a_new_one() {
    let mut bench = Bench::new();
    let apply = |edit: Edit| Command::Apply { source: None, edits: vec![edit] };
    let remove = || CustomerCommand::Remove { id: "acme".to_owned() };
    bench.choose(Weekly);
    bench.must(apply(remove().into()));
    sweep(&mut bench.state);
    bench.must(apply(SourceCommand::Restore("acme".to_owned()).into()));
    assert_eq!(bench.state.reports("acme").frequency(), Weekly);
    let owner = bench.state.customers.owner("acme");
    bench.must(remove());
    bench.must(add("acme"));
    assert_eq!(bench.state.reports("acme").frequency(), Off);
    assert_eq!(Vec::from_iter(bench.state.domains.former_customers()), [("acme", owner)]);
}

#[test]
fn reports_resume_when_a_clock_that_was_ahead_is_corrected() {
    let mut bench = Bench::new();
    bench.choose(Daily);
    bench.due_on(900);
    bench.send(1);
    bench.due_on(3);
    bench.must(Command::Tick);
    assert_eq!([bench.due_on(3), bench.due_on(4)], [None, Some(3..4)]);
}
