//! Real Postfix and a fleet with its imported configuration treat the same mail alike, except for
//! what the import has listed.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::Ipv4Addr;

use super::lab::{Files, Lab, Mail, files};
use crate::support::process::stderr;
use crate::support::{Rng, SOON};

const ADDRESSES: usize = 1000;
const SENDERS: usize = 4;

/// The addresses, `@DOMAIN`s, domains and wildcards that the import has listed.
struct Listed(BTreeSet<String>);

impl Listed {
    fn new(file: &str) -> Self {
        let entries = file.lines().filter_map(|line| line.strip_prefix("#   "));
        let subjects = entries.filter(|entry| entry.contains(": ")).flat_map(|entry| {
            let mut fields = entry.split(": ").skip(1);
            let key = fields.next().unwrap();
            let affected = fields.next().and_then(|field| field.strip_prefix("for "));
            affected.unwrap_or(key).split(", ")
        });
        Self(subjects.map(str::to_owned).collect())
    }

    fn has(&self, address: &str) -> bool {
        let address = address.to_lowercase();
        let (local, domain) = address.split_once('@').unwrap();
        let user = local.split(['+', '-']).next().unwrap();
        let parents = domain.match_indices('.').map(|(at, _)| format!("*{}", &domain[at..]));
        parents.chain([domain.to_owned()]).any(|name| {
            let keys = [format!("{local}@{name}"), format!("{user}@{name}"), format!("@{name}")];
            keys.into_iter().chain([name, format!("{local}@")]).any(|key| self.0.contains(&key))
        })
    }
}

/// Returns the printed file, and what was listed.
fn assert_same(lab: &Lab, options: &[&str], mails: &[Mail], listed_max: usize) -> (String, String) {
    let imported = lab.import(options);
    let (node, errors) = (lab.node(&imported.stdout), stderr(&imported));
    let file = String::from_utf8(imported.stdout).unwrap();
    node.admin(&["apply", "--dry-run", &lab.path("fleet.toml")]);
    let ask = |(at, mail): (usize, &Mail)| {
        let codes = [("postfix", lab.postfix), ("fleet", node.smtp())];
        (at, codes.map(|(name, server)| mail.send(server, &format!("{name} {at}"))))
    };
    let codes: Vec<(usize, [u16; 2])> = std::thread::scope(|scope| {
        let share =
            |first| mails.iter().enumerate().skip(first).step_by(SENDERS).map(ask).collect();
        let threads: Vec<_> = (0..SENDERS).map(|first| scope.spawn(move || share(first))).collect();
        threads.into_iter().flat_map(|thread| -> Vec<_> { thread.join().unwrap() }).collect()
    });
    lab.await_attempts();
    node.await_empty_queue(4 * SOON);
    let (arrivals, listed) = (lab.arrivals(), Listed::new(&file));
    let (mut faults, mut excused, mut delivered, mut rejected) = (String::new(), 0, 0, 0);
    for (at, codes) in codes {
        let [theirs, ours] = ["postfix", "fleet"].map(|name| arrivals.get(&format!("{name} {at}")));
        let is_foreign = codes == [454, 550] && listed.0.contains("defer_unauth_destination");
        let mail = &mails[at];
        let has_two_faults = codes == [450, 550]
            && mail.from == "a@no.test"
            && listed.0.contains("reject_unknown_sender_domain");
        if has_two_faults || listed.has(&mail.to) || listed.has(&mail.from) {
            excused += 1;
        } else if !is_foreign && (codes[0] / 100, theirs) != (codes[1] / 100, ours) {
            writeln!(faults, "{mail:?}: {codes:?}, Postfix {theirs:?}, fleet {ours:?}").unwrap();
        } else {
            delivered += usize::from(ours.is_some());
            rejected += usize::from(codes[1] != 250);
        }
    }
    println!("{delivered} delivered alike, {rejected} rejected alike, {excused} listed");
    assert!(faults.is_empty(), "\n{faults}\n{errors}");
    assert!(excused <= listed_max, "{excused} addresses are listed:\n{errors}");
    assert!(delivered >= 300 && rejected >= 200, "{delivered} delivered, {rejected} rejected");
    let compared = node.try_admin(&["--output", "json", "compare", &lab.path("mail.log")]);
    let report: serde_json::Value = serde_json::from_slice(&compared.stdout).unwrap();
    assert!(report["compared"].as_u64().unwrap() >= 300, "{report:#}");
    let causes = report["causes"].as_array().unwrap();
    for example in causes.iter().flat_map(|cause| cause["examples"].as_array().unwrap()) {
        assert!(listed.has(example["name"].as_str().unwrap()), "a false alarm: {example}");
    }
    (file, errors)
}

/// Mostly from an ordinary sender and client, and sometimes from these.
fn mails(
    mut recipient: impl FnMut(&mut Rng) -> String,
    senders: &[&str],
    clients: &[[u8; 4]],
) -> Vec<Mail> {
    let (mut rng, mut seen) = (Rng::new(33), BTreeSet::new());
    let mut mails = Vec::new();
    while mails.len() < ADDRESSES {
        let mut mail = Mail::new("a@partner.test", &recipient(&mut rng));
        match rng.below(12) {
            0 => senders[rng.below(senders.len())].clone_into(&mut mail.from),
            1 => mail.client = Ipv4Addr::from(clients[rng.below(clients.len())]),
            _ => {}
        }
        mails.extend(seen.insert(mail.to.clone()).then_some(mail));
    }
    mails
}

/// The tables of a hosting company, as a program writes them: 2,000 domains of 700 customers.
fn hosting_company() -> Files {
    let mut files = files(include_str!("../../data/postfix/hosting.txt"));
    let mut add = |file: &str, line: String| {
        writeln!(files.entry(file.to_owned()).or_default(), "{line}").unwrap();
    };
    for c in 0..700 {
        let (server, first) = (format!("$NET.{}", 1 + c % 37), format!("c{c}-0.test"));
        add("zone", format!("mail.{first}. A {server}\nmx.{first}. MX 10 mail.{first}."));
        let route = match c % 20 {
            0 => format!("smtp:[{server}]:2525"),
            1 => format!("relay:[mail.{first}]"),
            2 => format!("smtp:mx.{first}"),
            3 => format!("smtp:[{server}], [$NET.39]"),
            4 => format!("slow:[{server}]"),
            6 if c % 100 == 6 => "lmtp:inet:$NET.38:24".to_owned(),
            _ => format!("smtp:[{server}]"),
        };
        for k in 0..if c < 600 { 3 } else { 2 } {
            let domain = format!("c{c}-{k}.test");
            add("relay_domains", format!("{domain} OK"));
            add("billing.csv", format!("{domain},c{c},it@c{c}.mailbox.test"));
            match c % 20 {
                5 => add("zone", format!("{domain}. MX 10 mail.{first}.")),
                _ => add("transport", format!("{domain} {route}")),
            }
            if c % 5 == 2 && k == 0 {
                add("relay_domains", format!(".{domain} OK"));
                add("transport", format!(".{domain} {route}"));
            }
            if c % 50 == 7 && k == 0 {
                add("transport", format!("support@{domain} smtp:[$NET.40]"));
            }
            if k > 0 && c % 3 == 0 {
                add("virtual", format!("@{domain} @{first}"));
                continue;
            }
            let users = if c % 10 == 9 { &[""] } else { &USERS[..2 + c % 7] };
            let table = ["relay_recipients", "ldap_export"][c % 2];
            users.iter().for_each(|user| add(table, format!("{user}@{domain} OK")));
            if c % 25 == 8 {
                add("virtual", format!("oldname@{domain} info@{domain}"));
            }
            if c % 15 == 0 && k == 0 && c < 37 {
                add("tls_policy", format!("[{server}] encrypt"));
            }
        }
    }
    files
}

const USERS: [&str; 8] = ["info", "support", "sales", "office", "jobs", "admin", "orders", "hello"];

#[test]
fn a_hosting_company_keeps_its_replies_next_hops_and_recipients() {
    let lab = Lab::start(&hosting_company());
    let locals = [&USERS[..4], &["info", "Info", "info+shop", "oldname", "nobody", "x+y"]].concat();
    let recipient = |rng: &mut Rng| {
        let below = if rng.below(10) == 0 { "shop." } else { "" };
        let local = locals[rng.below(locals.len())];
        format!("{local}@{below}c{}-{}.test", rng.below(700), rng.below(3))
    };
    let senders = [
        "a@spammer.test",
        "a@sub.spammer.test",
        "newsletter@bulk.test",
        "a@bulk.test",
        "a@no.test",
    ];
    let mails = mails(recipient, &senders, &[[127, 0, 113, 200], [127, 0, 113, 7]]);
    let customers = ["--customers", &lab.path("etc/billing.csv")];
    let (file, errors) = assert_same(&lab, &customers, &mails, 40);
    assert!(errors.contains("of 693 customers"), "{errors}");
    for line in [
        "\"queue.lifetime\" = \"10d\"",
        "contacts = [\"it@c3.mailbox.test\"]",
        "[domains.\"c3-1.test\"]\ncustomer = \"c3\"\nalias_of = \"c3-0.test\"",
        &format!("route = \"{0}.4:25,{0}.39:25\"", lab.network),
        &format!("route = \"{}.16:25\"\ntls = \"encrypt\"", lab.network),
        "transport: c6-0.test: Postfix delivers with lmtp",
    ] {
        assert!(file.contains(line), "{line}");
    }
}

#[test]
fn a_site_that_grew_by_hand_keeps_its_replies_next_hops_and_recipients() {
    let files = files(include_str!("../../data/postfix/grown.txt"));
    let lab = Lab::start(&files);
    let words = |name: &str| files[name].split_whitespace().collect::<Vec<_>>();
    let (locals, domains) = (words("sample locals"), words("sample domains"));
    let recipient = |rng: &mut Rng| {
        format!("{}@{}", locals[rng.below(locals.len())], domains[rng.below(domains.len())])
    };
    let clients =
        [[127, 1, 0, 1], [127, 1, 2, 3], [127, 1, 2, 4], [127, 2, 0, 1], [127, 2, 0, 200]];
    let mails = mails(recipient, &words("sample senders"), &clients);
    let (file, _) = assert_same(&lab, &[], &mails, 220);
    for expected in files["listed"].lines().filter(|line| !line.is_empty()) {
        assert!(file.contains(expected), "{expected} is not in:\n{file}");
    }
}
