//! A fleet with an imported configuration is never stricter than the real Postfix, and delivers to
//! the same servers, except for what the import has listed.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::lab::{Files, Lab, Mail, files};
use crate::support::process::{output, stderr};
use crate::support::{Rng, SOON};

const ADDRESSES: usize = 1000;
const SENDERS: usize = 4;

/// The addresses, domains and wildcards that may differ.
struct Listed(BTreeSet<String>);

impl Listed {
    /// The entries in the comments of `file`, and the domains whose addresses Postfix rewrites.
    fn new(file: &str, rewritten: &[&str]) -> Self {
        let entries = file.lines().filter_map(|line| line.strip_prefix("#   "));
        let names = entries.map(|entry| entry.split(' ').next().unwrap());
        Self(names.chain(rewritten.iter().copied()).map(str::to_owned).collect())
    }

    fn has(&self, address: &str) -> bool {
        let address = address.to_lowercase();
        let (local, domain) = address.split_once('@').unwrap();
        let user = local.split(['+', '-']).next().unwrap();
        let parents = domain.match_indices('.').map(|(at, _)| format!("*{}", &domain[at..]));
        let mut names = parents.chain([domain.to_owned(), format!("{user}@{domain}")]);
        names.any(|name| self.0.contains(&name))
    }
}

/// What the import has printed, and how many addresses had each result.
#[derive(Debug, Default)]
struct Compared {
    file: String,
    errors: String,
    delivered_alike: usize,
    rejected_alike: usize,
    accepted_only_by_fleet: usize,
    listed: usize,
}

/// Sends `mails` through Postfix and through a node that has its imported configuration.
fn assert_never_stricter(
    lab: &Lab,
    options: &[&str],
    mails: &[Mail],
    rewritten: &[&str],
) -> Compared {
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
    let (arrivals, listed) = (lab.arrivals(), Listed::new(&file, rewritten));
    let (mut found, mut faults) = (Compared::default(), String::new());
    for (at, codes) in codes {
        let [theirs, ours] = ["postfix", "fleet"].map(|name| arrivals.get(&format!("{name} {at}")));
        match codes {
            _ if listed.has(&mails[at].to) => found.listed += 1,
            [250, 250] if theirs == ours => found.delivered_alike += usize::from(ours.is_some()),
            [250, _] => {
                let to = &mails[at].to;
                writeln!(faults, "{to}: {codes:?}, Postfix {theirs:?}, fleet {ours:?}").unwrap();
                // Its neighbors show whether a slow server has sent the message to the next one.
                let domain = to.split_once('@').unwrap().1;
                let log = std::fs::read_to_string(node.delivery_log()).unwrap();
                let lines = Vec::from_iter(log.lines());
                let at = lines.iter().position(|line| line.contains(domain)).unwrap_or(0);
                let near = lines.iter().skip(at.saturating_sub(10)).take(30);
                near.for_each(|line| writeln!(faults, "  {line}").unwrap());
            }
            [_, 250] => found.accepted_only_by_fleet += 1,
            _ => found.rejected_alike += 1,
        }
    }
    assert!(faults.is_empty(), "\n{faults}\n{errors}");
    let compared = node.try_admin(&["--output", "json", "compare", &lab.path("mail.log")]);
    let report: serde_json::Value = serde_json::from_slice(&compared.stdout).unwrap();
    assert!(report["compared"].as_u64().unwrap() >= 300, "{report:#}");
    let causes = report["causes"].as_array().unwrap();
    for example in causes.iter().flat_map(|cause| cause["examples"].as_array().unwrap()) {
        assert!(listed.has(example["name"].as_str().unwrap()), "a false alarm: {example}");
    }
    println!("{found:?}");
    Compared { file, errors, ..found }
}

/// Checks that the file and standard error name each line of `postconf -n`, except `converted`.
fn assert_lists_all_lines(lab: &Lab, found: &Compared, converted: &str) {
    for line in output("postconf", &["-c", &lab.path("etc"), "-n"]).lines() {
        let name = line.split(' ').next().unwrap();
        let is_listed = found.file.contains(&format!("\n#   {name}\n"));
        assert_ne!(is_listed, converted.split_whitespace().any(|one| one == name), "{name}");
        assert!(!is_listed || found.errors.contains(name), "{name}: {}", found.errors);
    }
}

/// Mail to different recipients.
fn mails(mut recipient: impl FnMut(&mut Rng) -> String) -> Vec<Mail> {
    let (mut rng, mut recipients) = (Rng::new(33), BTreeSet::new());
    while recipients.len() < ADDRESSES {
        recipients.insert(recipient(&mut rng));
    }
    recipients.iter().map(|to| Mail::new("a@partner.test", to)).collect()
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
            let users = if c % 10 == 9 { &[""] } else { &USERS[..2 + c % 7] };
            let table = ["relay_recipients", "ldap_export"][c % 2];
            users.iter().for_each(|user| add(table, format!("{user}@{domain} OK")));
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
    let customers = ["--customers", &lab.path("etc/billing.csv")];
    let found = assert_never_stricter(&lab, &customers, &mails(recipient), &[]);
    assert_eq!((found.accepted_only_by_fleet, found.listed <= 40), (0, true));
    assert!(found.delivered_alike >= 300 && found.rejected_alike >= 200);
    assert!(found.errors.contains("of 693 customers"), "{}", found.errors);
    let converted = "parent_domain_matches_subdomains recipient_delimiter relay_domains \
                     transport_maps relay_recipient_maps smtp_tls_policy_maps";
    assert_lists_all_lines(&lab, &found, converted);
    for line in [
        "contacts = [\"it@c3.mailbox.test\"]",
        &format!("route = \"{0}.4:25,{0}.39:25\"", lab.network),
        &format!("route = \"{}.16:25\"\ntls = \"encrypt\"", lab.network),
        "because lmtp is not SMTP\n#   c106-0.test",
    ] {
        assert!(found.file.contains(line), "{line}");
    }
}

#[test]
fn a_site_that_grew_by_hand_loses_no_recipient_and_keeps_its_next_hops() {
    let files = files(include_str!("../../data/postfix/grown.txt"));
    let lab = Lab::start(&files);
    let words = |name: &str| files[name].split_whitespace().collect::<Vec<_>>();
    let (locals, domains) = (words("sample locals"), words("sample domains"));
    let recipient = |rng: &mut Rng| {
        format!("{}@{}", locals[rng.below(locals.len())], domains[rng.below(domains.len())])
    };
    let found = assert_never_stricter(&lab, &[], &mails(recipient), &words("rewritten"));
    assert!(found.delivered_alike >= 300 && found.listed <= 400);
    let converted = "recipient_delimiter relay_domains relay_recipient_maps relayhost \
                     transport_maps smtp_tls_security_level smtp_tls_policy_maps";
    assert_lists_all_lines(&lab, &found, converted);
    for expected in files["listed"].lines().filter(|line| !line.is_empty()) {
        assert!(found.file.contains(expected), "{expected} is not in:\n{}", found.file);
    }
}
