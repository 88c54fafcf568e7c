//! The figures for billing equal what the senders and the customers' server have counted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::ToSpan as _;
use jiff::civil::date;
use serde_json::{Value, json};

use crate::support::calendar::Calendar;
use crate::support::eventually;
use crate::support::fixtures::quarantine::{await_quarantined, spam_filter};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::pages::Visitor;
use crate::support::sink::{Action, Sink, Step};

const TIMEOUT: Duration = Duration::from_secs(90);
const FIGURES: [&str; 5] = ["messages", "recipients", "bytes", "rejected", "quarantined"];

/// The counts of the test for a month, a customer, and a domain, which is empty for all.
type Books = BTreeMap<(i8, &'static str, String), ([u64; 5], BTreeSet<String>)>;

struct Office {
    server: Sink,
    books: Books,
    month: i8,
    /// The customer of moved.test.
    moved_to: &'static str,
}

impl Office {
    /// Adds `counts` once to each domain and each customer of the addresses `to`.
    fn note(&mut self, to: &[&str], counts: [u64; 5], mailbox: Option<&str>) {
        let keys = to.iter().map(|to| to.split_once('@').unwrap().1).flat_map(|domain| {
            let customer = match domain {
                "moved.test" => self.moved_to,
                "bolt.test" => "bolt",
                _ => "acme",
            };
            [domain, ""].map(|domain| (self.month, customer, domain.to_owned()))
        });
        for key in BTreeSet::from_iter(keys) {
            let (sums, mailboxes) = self.books.entry(key).or_default();
            (0..5).for_each(|at| sums[at] += counts[at]);
            mailboxes.extend(mailbox.map(str::to_owned));
        }
    }

    /// Notes a message that arrives at the server in this number of transactions.
    fn await_message(&mut self, to: &[&str], before: usize, transactions: usize) {
        let text = &self.server.await_count(before + transactions, TIMEOUT)[before].text;
        // The results of the filters are inserted at delivery, above the Received field.
        let stored = &text[memchr::memmem::find(text, b"Received: ").unwrap()..];
        self.note(to, [1, 0, stored.len() as u64, 0, 0], None);
        for to in to {
            self.note(&[to], [0, 1, 0, 0, 0], Some(&to.to_lowercase().replace("+news", "")));
        }
    }

    fn send(&mut self, node: &Node, to: &[&str], lines: usize) {
        let (text, before) =
            (format!("Subject: x\r\n\r\n{}", "hello\r\n".repeat(lines)), self.server.count());
        assert_eq!(node.client().deliver("carol@partner.test", to, text.as_bytes()).code, 250);
        let domains = BTreeSet::from_iter(to.iter().map(|to| to.split_once('@').unwrap().1));
        self.await_message(to, before, domains.len());
    }

    fn one_day(&mut self, node: &Node, day: usize) {
        let user = format!("user{}@acme.test", day % 40);
        self.send(node, &[&user, "Jane+news@acme.test", "jane@moved.test"], day);
        self.send(node, &["jane@acme.test"], 1);
        if day.is_multiple_of(3) {
            self.send(node, &["bob@bolt.test"], 2 * day);
        }
        eventually("a rejection", TIMEOUT, || {
            node.client().envelope("a@partner.test", &["nobody@bolt.test"])[1].code >= 500
        });
        self.note(&["nobody@bolt.test"], [0, 0, 0, 1, 0], None);
        if day.is_multiple_of(10) {
            let spam = format!("From: s{day}@spam.test\r\n\r\nspam\r\n");
            assert_eq!(
                node.client().deliver("s@spam.test", &["jane@moved.test"], spam.as_bytes()).code,
                550
            );
            self.note(&["jane@moved.test"], [0, 0, 0, 1, 1], None);
        }
        node.await_empty_queue(TIMEOUT);
    }

    fn expected(&self, month: i8, by: &str) -> Vec<Value> {
        let rows = self
            .books
            .iter()
            .filter(|((of, _, domain), _)| *of == month && domain.is_empty() == (by == "customer"));
        let row = |((_, customer, domain), (sums, mailboxes)): (
            &(_, &str, String),
            &(_, BTreeSet<_>),
        )| { json!([domain, customer, sums, mailboxes.len()]) };
        let mut rows = Vec::from_iter(rows.map(row));
        rows.sort_by_key(Value::to_string);
        rows
    }
}

fn change(node: &Node, words: &[&str]) {
    eventually(&words.join(" "), TIMEOUT, || node.try_admin(words).status.success());
}

/// The rows with mail of a month, as soon as no host is missing.
fn month_of(node: &Node, month: i8, by: &str) -> (Vec<Value>, Value) {
    let [since, until] = [month, month + 1].map(|month| date(2030, month, 1).to_string());
    let mut found = Value::Null;
    eventually("all figures", TIMEOUT, || {
        found = node.json(&["stats", "--since", &since, "--until", &until, "--by", by]);
        found["problems"] == json!([])
    });
    let rows = found["rows"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|row| FIGURES.iter().any(|it| row[it] != 0));
    let row = |row: &Value| {
        let domain = row["domain"].as_str().unwrap_or_default();
        json!([domain, row["customer"], FIGURES.map(|it| &row[it]), row["mailboxes"]])
    };
    (rows.map(row).collect(), found)
}

fn replace_oldest_host(fleet: &mut Fleet, calendar: &Calendar, new: &str) {
    let old = fleet.nodes[0].name().to_owned();
    fleet.join(&calendar.setup(new));
    change(&fleet.nodes[1], &["host", "drain", &old]);
    eventually("the drain", TIMEOUT, || {
        let shown = fleet.nodes[1].try_admin(&["host", "show", &old, "--output", "json"]).stdout;
        serde_json::from_slice::<Value>(&shown).is_ok_and(|host| host["state"] == "retired")
    });
    change(&fleet.nodes[1], &["cluster", "remove", &old]);
    fleet.nodes.remove(0).kill();
    fleet.await_voters(3);
}

#[test]
fn the_figures_of_62_days_outlive_all_hosts_and_follow_a_domain_to_its_new_customer() {
    let is_full = std::sync::atomic::AtomicBool::new(true);
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(to)
            if to.contains("full@") && is_full.swap(false, std::sync::atomic::Ordering::SeqCst) =>
        {
            Action::Reply("552 5.2.2 mailbox full".into())
        }
        _ => Action::Default,
    });
    let (calendar, route) = (Calendar::at("2030-07-01T09:00Z"), server.route());
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(|name| calendar.setup(name)));
    let node = &fleet.nodes[0];
    ["acme.test", "bolt.test"].iter().for_each(|domain| node.serve(domain, &route));
    node.admin(&["domain", "add", "moved.test", "--customer", "acme", "--route", &route]);
    let list = node.folder().join("users.txt");
    std::fs::write(&list, "bob\n").unwrap();
    node.admin(&["domain", "set", "bolt.test", "--recipients", list.to_str().unwrap()]);
    node.admin(&["settings", "set", "filter.rspamd", &spam_filter()]);
    let mut office = Office { server, books: Books::new(), month: 7, moved_to: "acme" };

    for (day, today) in date(2030, 7, 1).series(1.day()).take(62).enumerate() {
        calendar.go_to(&format!("{today}T12:00Z"), &fleet.nodes);
        office.month = today.month();
        let node = &fleet.nodes[day % 3];
        match day {
            20 | 40 | 55 => replace_oldest_host(&mut fleet, &calendar, &format!("mx{day}")),
            // Mail that fails and is delivered again counts once, and so does released mail.
            11 => {
                let before = office.server.count();
                node.client().deliver("a@partner.test", &["full@acme.test"], b"Subject: x\r\n\r\n");
                eventually("the failure", TIMEOUT, || {
                    node.json(&["queue", "list", "--failed"]) != json!([])
                });
                change(node, &["queue", "retry", "--failed", "--all"]);
                office.await_message(&["full@acme.test"], before, 1);
                change(
                    node,
                    &["queue", "retry", "--quarantined", &await_quarantined(node, "s10@spam.test")],
                );
                office.await_message(&["jane@moved.test"], before + 1, 1);
            }
            45 => {
                change(
                    node,
                    &["domain", "set", "moved.test", "--customer", "bolt", "--route", &route],
                );
                office.moved_to = "bolt";
            }
            _ => {}
        }
        fleet.await_same_state();
        office.one_day(&fleet.nodes[day % 3], day);
    }
    calendar.go_to("2030-09-01T12:00Z", &fleet.nodes);
    for domain in ["bolt.test", "moved.test"] {
        change(&fleet.nodes[0], &["domain", "remove", domain, "--yes"]);
    }
    change(&fleet.nodes[0], &["customer", "remove", "bolt", "--yes"]);
    fleet.await_same_state();
    for (month, by) in [(7, "customer"), (8, "customer"), (7, "domain"), (8, "domain")] {
        for node in &fleet.nodes {
            let (rows, whole) = month_of(node, month, by);
            assert_eq!(rows, office.expected(month, by), "{month} by {by}");
            assert_eq!(whole["is_complete"], true, "{whole}");
        }
    }
    check_pages_and_a_crash(&mut fleet);
}

fn check_pages_and_a_crash(fleet: &mut Fleet) {
    let mut desk = Visitor::operator(&fleet.nodes[0], "read-only");
    desk.get("/billing?month=2030-08&by=domain").says("moved.test bolt former").lacks("incomplete");
    let file = desk.get("/billing.csv?month=2030-07").html;
    assert!(
        file.contains("\n2030-07,bolt,,true,11,11,") && file.ends_with(",31,0,1,true\n"),
        "{file}"
    );

    // Only the month of a crash is incomplete, whether or not the host is back.
    fleet.nodes[1].kill();
    assert_eq!(month_of(&fleet.nodes[0], 8, "customer").1["is_complete"], true);
    fleet.nodes[1].restart();
    let gaps = month_of(&fleet.nodes[0], 9, "customer").1["gaps"].to_string();
    assert!(gaps.contains("on 2030-09-01, a host has failed"), "{gaps}");
}
