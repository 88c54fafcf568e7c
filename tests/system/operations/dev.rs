//! `mxfleet dev`, as described in the quick start.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::support::fleet::assert_succeeds;
use crate::support::message;
use crate::support::node::{PROGRAM, http_get};
use crate::support::process::{Process, attempt, output};
use crate::support::smtp::Smtp;
use crate::support::{Lock, eventually, scratch};

/// Timeout for starting three debug builds on a busy machine.
const UP: Duration = Duration::from_secs(60);

struct Dev {
    process: Process,
    dir: tempfile::TempDir,
    _alone: Lock,
}

impl Dev {
    fn start(dir: tempfile::TempDir, nodes: &str) -> Self {
        let folder = dir.path().display().to_string();
        let words = [PROGRAM, "dev", "--dir", &folder, "--nodes", nodes].map(str::to_owned);
        Self::run(dir, &words)
    }

    fn run(dir: tempfile::TempDir, words: &[String]) -> Self {
        // Each fleet uses the first free ports from 2525.
        let alone = Lock::take("dev");
        let file = dir.path().join("fleet.json");
        let _ = std::fs::remove_file(&file);
        let mut process = Process::start(words, &dir.path().join("dev.log"));
        eventually("fleet.json", UP, || {
            assert!(process.is_running(), "dev ended:\n{}", process.output());
            file.exists()
        });
        Self { process, dir, _alone: alone }
    }

    fn file(&self) -> Value {
        let text = std::fs::read_to_string(self.dir.path().join("fleet.json")).unwrap();
        serde_json::from_str(&text).unwrap()
    }

    fn address(&self, host: &str) -> String {
        let node = self.node(0);
        let words =
            ["--admin", node["admin"].as_str().unwrap(), "--output", "json", "host", "show", host];
        let row: Value = serde_json::from_str(&output(PROGRAM, &words)).unwrap();
        row["addresses"][0].as_str().unwrap().to_owned()
    }

    fn node(&self, index: usize) -> Value {
        self.file()["nodes"][index].clone()
    }

    /// Send a numbered message through a node. Returns its envelope from the mailbox.
    fn relay(&self, node: usize, number: u64) -> Value {
        let smtp = self.node(node)["smtp"].as_str().unwrap().parse().unwrap();
        let text = message::text(number, 600);
        let from = message::sender(number);
        let reply = Smtp::greeted(smtp).deliver(&from, &["user@example.test"], &text);
        assert_eq!(reply.code, 250, "{reply:?}");
        let file = self.file();
        let mailbox = Path::new(file["customer_server"]["mailbox"].as_str().unwrap());
        let mut found = None;
        eventually("the message in the mailbox", UP, || {
            found = envelopes(mailbox).into_iter().find(|(env, _)| env["mail_from"] == from);
            found.is_some()
        });
        let (env, kept) = found.unwrap();
        message::assert_same("the message", message::below_trace(&kept), &text);
        env
    }

    /// What it prints when the fleet is ready.
    fn cheat_sheet(&self) -> String {
        eventually("the cheat sheet", UP, || self.process.output().contains("Press Ctrl-C"));
        self.process.output()
    }

    /// Open the login link that it has printed last.
    fn open_the_console(&self) {
        eventually("a link to the overview", UP, || {
            let sheet = self.cheat_sheet();
            let link = sheet.lines().rfind(|line| line.contains("/login/")).unwrap();
            output("curl", &["-sSL", "--cookie", "", link]).contains("<h1>Overview</h1>")
        });
    }

    /// Stop with SIGTERM. All processes must end.
    fn stop(mut self) -> tempfile::TempDir {
        let pids = self.pids();
        self.process.signal("TERM");
        assert!(self.process.wait().success());
        for pid in pids {
            assert!(!runs(pid), "process {pid} runs on");
        }
        self.dir
    }

    fn pids(&self) -> Vec<u64> {
        let file = self.file();
        let nodes = file["nodes"].as_array().unwrap();
        nodes.iter().filter_map(|node| node["pid"].as_u64()).collect()
    }
}

/// All messages with their envelopes. The envelope is written first.
fn envelopes(mailbox: &Path) -> Vec<(Value, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(mailbox).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "eml") {
            let env = std::fs::read(path.with_extension("env")).unwrap();
            let env = serde_json::from_slice(&env).unwrap();
            all.push((env, std::fs::read(path).unwrap()));
        }
    }
    all
}

fn runs(pid: u64) -> bool {
    attempt("kill", &["-0", &pid.to_string()]).status.success()
}

#[test]
fn a_fleet_of_three_relays_through_every_node_and_survives_a_kill() {
    let dev = Dev::start(scratch(), "3");
    let file = dev.file();
    for (index, node) in file["nodes"].as_array().unwrap().iter().enumerate() {
        assert_eq!(node["name"], format!("mx{}", index + 1));
        assert_eq!(node["id"], index + 1);
        assert!(runs(node["pid"].as_u64().unwrap()));
        let admin = node["admin"].as_str().unwrap();
        let status = output(PROGRAM, &["--admin", admin, "--output", "json", "cluster", "status"]);
        let status: Value = serde_json::from_str(&status).unwrap();
        let leader = status["leader"].as_str().unwrap_or_default();
        assert!(leader.starts_with("mx"), "{status:#}");
        let env = dev.relay(index, u64::try_from(index).unwrap());
        assert_eq!(env["rcpt_to"], serde_json::json!(["user@example.test"]));
        assert_eq!(env["received_by"], node["name"]);
    }
    let smtp = file["nodes"][0]["smtp"].as_str().unwrap().parse().unwrap();
    let reply = Smtp::greeted(smtp).envelope("a@sender.test", &["user@elsewhere.test"]);
    assert_eq!(reply[1].code, 550, "{reply:?}");

    // Kill a node and start it again, as described in the quick start.
    let old = dev.node(1)["pid"].as_u64().unwrap();
    assert_succeeds("kill", &attempt("kill", &["-9", &old.to_string()]));
    eventually("fleet.json without it", UP, || dev.node(1)["pid"].is_null());
    dev.relay(0, 10);
    let config = file["nodes"][1]["config"].as_str().unwrap();
    let words = [PROGRAM, "run", "--config", config].map(str::to_owned);
    let mut again = Process::start(&words, &dev.dir.path().join("again.log"));
    eventually("fleet.json with it", UP, || dev.node(1)["pid"] == again.id());
    assert_eq!(dev.node(1)["smtp"], file["nodes"][1]["smtp"], "on the same ports");
    eventually("it takes mail", UP, || {
        Smtp::open(dev.node(1)["smtp"].as_str().unwrap().parse().unwrap()).is_ok()
    });
    assert_eq!(dev.relay(1, 11)["received_by"], "mx2");
    // `dev` stops only nodes that it has started.
    again.signal("TERM");
    assert!(again.wait().success());
    eventually("fleet.json without it", UP, || dev.node(1)["pid"].is_null());
    let folder = dev.dir.path().display().to_string();
    let second = attempt(PROGRAM, &["dev", "--dir", &folder]);
    assert_eq!(second.status.code(), Some(1), "a second dev in one folder");
    let printed = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(printed.contains("node mx1 is already running"), "{printed}");
    let mut again = Process::start(&words, &dev.dir.path().join("again.log"));
    eventually("fleet.json with it", UP, || dev.node(1)["pid"] == again.id());
    again.kill();
    eventually("fleet.json without it", UP, || dev.node(1)["pid"].is_null());

    dev.stop();
}

#[test]
fn a_second_start_in_the_same_folder_continues_the_fleet() {
    let dev = Dev::start(scratch(), "3");
    let admin = dev.node(2)["admin"].as_str().unwrap().to_owned();
    let add = ["customer", "add", "acme", "--contact", "ops@acme.test"];
    output(PROGRAM, &[&["--admin", &admin][..], &add].concat());
    let ports = dev.node(0)["smtp"].clone();
    dev.open_the_console();
    let dir = dev.stop();
    let dev = Dev::start(dir, "3");
    dev.open_the_console();
    let admin = dev.node(0)["admin"].as_str().unwrap().to_owned();
    output(PROGRAM, &["--admin", &admin, "customer", "show", "acme"]);
    assert_eq!(dev.node(0)["smtp"], ports);
    dev.relay(2, 1);
    dev.stop();
}

#[test]
fn every_command_of_the_cheat_sheet_works() {
    let dev = Dev::start(scratch(), "3");
    let sheet = dev.cheat_sheet();
    assert!(sheet.starts_with("Starting a trial fleet in "), "{sheet}");
    let lines: Vec<&str> = sheet.lines().filter_map(|line| line.strip_prefix("  ")).collect();
    assert!(lines.len() > 10, "{sheet}");
    // In a shell without the program in its path.
    let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    // A customer that changes its record before the notification is written gets none.
    let mailbox = dev.file()["customer_server"]["mailbox"].as_str().unwrap().to_owned();
    let notification = format!("until grep -rq ops@example.test {mailbox}; do sleep 0.2; done");
    let script = format!("set -ex\n{}\n", lines.join("\n"));
    let script = script.replace("\nsed ", &format!("\ntimeout 60 sh -c '{notification}'\nsed "));
    // A script is faster than the delivery.
    let delivery = format!("until grep -rq me@sender.test {mailbox}; do sleep 0.2; done");
    let script = script.replace("\ngrep ", &format!("\ntimeout 60 sh -c '{delivery}'\ngrep "));
    let reply = "until mxfleet queue summary | grep -q busy; do sleep 0.2; done";
    let script = script
        .replace("\nmxfleet trace ", &format!("\ntimeout 60 sh -c '{reply}'\nmxfleet trace "));
    let done = attempt("env", &["-i", path, "bash", "-c", &script]);
    let printed = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    assert!(done.status.success(), "{printed}");
    for words in [
        "250 2.0.0 Ok: queued as",
        "deferred",
        "mx1 is empty and retired",
        "leader mx",
        "served_domain",
        "customer acme added",
        "domain acme.test added",
    ] {
        assert!(printed.contains(words), "{words}: {printed}");
    }
    let (file, admin) = (dev.file(), dev.node(0)["admin"].as_str().unwrap().to_owned());
    let mailbox = Path::new(file["customer_server"]["mailbox"].as_str().unwrap());
    eventually("the message and the notification", UP, || {
        let has = |to: &str| envelopes(mailbox).iter().any(|(env, _)| env["rcpt_to"][0] == to);
        has("anybody@example.test") && has("ops@example.test")
    });
    eventually("the fleet sees the new MX record", UP, || {
        let status =
            output(PROGRAM, &["--admin", &admin, "--output", "json", "migration", "status"]);
        let status: Value = serde_json::from_str(&status).unwrap();
        let mut customers = status["customers"].as_array().unwrap().iter();
        customers.any(|row| row["customer"] == "demo" && row["records"] == "moved")
    });
    let (address, port) = file["dns"]["address"].as_str().unwrap().split_once(':').unwrap();
    let dig =
        |name, kind| output("dig", &["+short", &format!("@{address}"), "-p", port, name, kind]);
    let first = dev.address("mx1");
    eventually("the name is back at mx1", UP, || dig("mx-a.relay.test", "A").trim() == first);
    assert!(dig("example.test", "MX").contains("10 mx-c.relay.test."));
    dev.stop();
}

#[test]
fn mx_records_that_cannot_follow_a_move_are_reported() {
    let dev = Dev::start(scratch(), "3");
    let (node, file) = (dev.node(0), dev.file());
    let run = |command: &str| {
        let words = ["--admin", node["admin"].as_str().unwrap()].into_iter();
        let done = attempt(PROGRAM, &Vec::from_iter(words.chain(command.split(' '))));
        String::from_utf8([done.stdout, done.stderr].concat()).unwrap()
    };
    let page = |domain: &str| {
        let site = node["http"].as_str().unwrap().parse().unwrap();
        http_get(site, &format!("/help/mx?domain={domain}")).unwrap().1
    };
    let zone = file["dns"]["customers_file"].as_str().unwrap();
    let third = dev.address("mx3");
    let records = format!(
        "tied.test. MX 10 mail.tied.test.\nmail.tied.test. A {third}\n\
        gone.test. MX 10 mx-c.relay.test.\n*.wild.test. MX 10 mx-b.relay.test.\n\
        shop.wild.test. MX 10 mx-a.relay.test.\n"
    );
    std::fs::write(zone, std::fs::read_to_string(zone).unwrap() + &records).unwrap();
    run("settings set mx.names_per_customer 1");
    for domain in ["tied.test", "gone.test", "*.wild.test"] {
        run(&format!("domain add {domain} --customer demo --route 127.0.0.1:9"));
    }
    let has = |text: String, words: &str| assert!(text.contains(words), "{words}: {text}");
    has(run("survey"), "to mx3 without an MX name (1): tied.test");
    has(page("tied.test"), "Its MX records are correct");
    has(run("host drain mx3"), "warning: MX records of tied.test lead to mx3");
    has(page("tied.test"), "Records to publish");
    run("name remove mx-c.relay.test --force");
    eventually("mx3 accepts no more mail", UP, || {
        run("survey").contains("not to the fleet (2): gone.test, tied.test")
    });

    run("domain set example.test --mta-sts enforce");
    let plan = "migration plan --retire mx-a.relay.test --introduce mx-d.relay.test=mx1 --ends 2d";
    has(run(plan), "warning: subdomains of *.wild.test with MX records of their own");
    has(page("shop.wild.test"), "10 mx-a.relay.test");
    has(run("migration announce"), "which is after the planned end");
    dev.stop();
}

#[test]
fn sample_traffic_has_wanted_mail_junk_and_a_server_that_is_down() {
    let dir = scratch();
    let folder = dir.path().display().to_string();
    let words = [PROGRAM, "dev", "--dir", &folder, "--nodes", "1", "--traffic"].map(str::to_owned);
    let dev = Dev::run(dir, &words);
    let admin = dev.node(0)["admin"].as_str().unwrap().to_owned();
    for (domain, status) in [
        ("hillside.test", "delivered"),
        ("riverside.test", "rejected"),
        ("hillside-shop.test", "rejected"),
        ("harbor.test", "deferred"),
    ] {
        let trace = ["--admin", &admin, "trace", "--to", &format!("@{domain}"), "--status", status];
        eventually(&format!("{status} mail to {domain}"), UP, || {
            String::from_utf8_lossy(&attempt(PROGRAM, &trace).stdout).contains(domain)
        });
    }
    // The second start finds the customers and their records.
    let dev = Dev::run(dev.stop(), &words);
    let zone = std::fs::read_to_string(dev.dir.path().join("customers.zone")).unwrap();
    assert_eq!(zone.matches("harbor.test. MX").count(), 1, "{zone}");
    dev.stop();
}

#[test]
fn a_fleet_of_one_node_works() {
    let dev = Dev::start(scratch(), "1");
    assert_eq!(dev.file()["nodes"].as_array().unwrap().len(), 1);
    assert_eq!(dev.relay(0, 1)["received_by"], "mx1");
    dev.stop();
}

#[test]
fn four_nodes_start_and_stop_while_nobody_reads_their_output() {
    let dir = scratch();
    let folder = dir.path().display();
    let script = format!("exec {PROGRAM} dev --dir {folder} --nodes 4 > >(true) 2>&1");
    let dev = Dev::run(dir, &["bash", "-c", &script].map(str::to_owned));
    assert_eq!(dev.pids().len(), 4);
    // The output appears after the file is written.
    assert_eq!(dev.relay(3, 1)["received_by"], "mx4");
    dev.stop();
}
