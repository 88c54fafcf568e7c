//! A real Prometheus monitors a real fleet: urgent problems raise alerts, and a healthy fleet does
//! not.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::support::eventually;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::message;
use crate::support::node::{Node, Setup, http_get};
use crate::support::prometheus::{Prometheus, Speed};
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::Smtp;
use serde_json::Value;

/// Timeout for an alert: scrapes, rule evaluation and waits together.
const SEEN: Duration = Duration::from_secs(120);

/// Three nodes, two customers' servers, and continuous mail.
struct Site {
    fleet: Fleet,
    senders: Vec<JoinHandle<()>>,
    stop: Arc<AtomicBool>,
    /// Whether the server of `stuck.test` hangs at MAIL.
    stuck: Arc<AtomicBool>,
    customers: Vec<Sink>,
}

impl Site {
    /// A site whose nodes notice stalled deliveries and sudden rejections within seconds.
    fn new() -> Self {
        Self::with(&["stalled_after", "rejections_window"].map(|name| (name, "\"3s\"".to_owned())))
    }

    fn with(limits: &[(&'static str, String)]) -> Self {
        let setup = |name: &str| Setup { limits: limits.to_vec(), ..on_loopback(name) };
        let fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
        let customer = Sink::scripted(|step| match step {
            Step::Rcpt(to) if to.contains("unknown") => {
                Action::Reply("550 5.1.1 no such user".into())
            }
            Step::Rcpt(to) if to.contains("busy") => Action::Reply("450 4.2.1 later".into()),
            _ => Action::Default,
        });
        let stuck = Arc::new(AtomicBool::new(false));
        let is_stuck = Arc::clone(&stuck);
        let other = Sink::scripted(move |step| {
            while matches!(step, Step::Mail(_)) && is_stuck.load(Ordering::SeqCst) {
                std::thread::sleep(Duration::from_millis(100)); // a server that hangs
            }
            Action::Default
        });
        fleet.nodes[0].serve("acme.test", &customer.route());
        fleet.nodes[0].serve("stuck.test", &other.route());
        let stop = Arc::new(AtomicBool::new(false));
        let mut site =
            Self { fleet, senders: Vec::new(), stop, stuck, customers: vec![customer, other] };
        site.fleet.await_same_state();
        site.send();
        site
    }

    /// Send mail to every node; most recipients do not exist.
    fn send(&mut self) {
        for (n, node) in (0_u64..).zip(&self.fleet.nodes) {
            for round in [send_mail, ask_for_recipients] {
                let (server, stop) = (node.smtp(), Arc::clone(&self.stop));
                self.senders.push(std::thread::spawn(move || {
                    let mut number = n * 1_000_000;
                    while !stop.load(Ordering::SeqCst) {
                        // Retry until the server is back, as senders do.
                        if let Ok(client) = Smtp::open(server) {
                            round(client, number);
                        }
                        number += 1;
                        std::thread::sleep(Duration::from_millis(500)); // a moderate load
                    }
                }));
            }
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.stuck.store(false, Ordering::SeqCst);
        for sender in self.senders.drain(..) {
            // A sender panics when its server disappears.
            let _ = sender.join();
        }
    }
}

fn accepts(client: &mut Smtp, line: &str) -> bool {
    client.send(line.as_bytes());
    client.try_reply().is_ok_and(|reply| [250, 354].contains(&reply.code))
}

/// The alert about rejections needs ten in each window, also while the disk delays other mail.
fn ask_for_recipients(mut client: Smtp, number: u64) {
    let mail = format!("MAIL FROM:<{}>\r\n", message::sender(number));
    let recipients = ["RCPT TO:<user@stuck.test>\r\n"; 12];
    for line in ["", "EHLO sender.test\r\n", &mail].into_iter().chain(recipients) {
        accepts(&mut client, line);
    }
    accepts(&mut client, "QUIT\r\n");
}

fn send_mail(mut client: Smtp, number: u64) {
    let mut accepts = |line: &str| accepts(&mut client, line);
    accepts("");
    accepts("EHLO sender.test\r\n");
    for to in [
        "user@acme.test",
        "user@stuck.test",
        "other@stuck.test",
        "busy@acme.test",
        "unknown-1@acme.test",
        "unknown-2@acme.test",
        "nobody@elsewhere.test",
    ] {
        if accepts(&format!("MAIL FROM:<{}>\r\n", message::sender(number)))
            && accepts(&format!("RCPT TO:<{to}>\r\n"))
            && accepts("DATA\r\n")
        {
            accepts("Subject: x\r\n\r\nx\r\n.\r\n");
        } else {
            accepts("RSET\r\n");
        }
    }
    accepts("QUIT\r\n");
}

#[test]
fn a_healthy_fleet_is_fully_monitored_and_raises_no_alert() {
    let site = Site::new();
    let prometheus = Prometheus::watching(&site.fleet, Speed::Production);
    eventually("all targets up: three nodes, and port 25 of each", SEEN, || {
        prometheus.targets().0 == 6
    });
    // The fleet must be healthy for a minute.
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(60) {
        std::thread::sleep(Duration::from_secs(5));
        let alerts = prometheus.alerts();
        assert!(alerts.iter().all(|(_, state)| state != "firing"), "{alerts:?}");
    }
    assert_eq!(prometheus.targets(), (6, Vec::new()));
    let (rules, sick) = prometheus.rule_health();
    assert!(rules > 40 && sick.is_empty(), "{rules} rules, {sick:?}");
    assert_eq!(prometheus.query(r#"probe_success{job="mxfleet-smtp"} == 1"#).len(), 3);
    let mut alerts = prometheus.alerts();
    alerts.retain(|(name, _)| !OF_THE_MACHINE.contains(&name.as_str()));
    assert!(alerts.is_empty(), "nothing is even suspected: {alerts:?}");

    every_panel_answers(&prometheus);
    for node in &site.fleet.nodes {
        let (_, text) = http_get(node.metrics(), "/metrics").unwrap();
        series_are_few_and_name_nobody(&text);
    }
}

/// Every query of every dashboard returns data.
fn every_panel_answers(prometheus: &Prometheus) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("ops/grafana/dashboards");
    let mut empty = Vec::new();
    let mut asked = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        let dashboard: Value = serde_json::from_str(&text).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().unwrap() {
                let query = target["expr"].as_str().unwrap();
                let query = query
                    .replace("$cluster", "main")
                    .replace("$node", ".*")
                    .replace("$__rate_interval", "30s");
                asked += 1;
                if prometheus.query(&query).is_empty() {
                    empty.push(format!("{}: {}: {query}", dashboard["title"], panel["title"]));
                }
            }
        }
    }
    assert!(asked > 80, "{asked} queries");
    assert!(empty.is_empty(), "no answer to {empty:#?}");
}

/// Fewer than 3,000 series, and no label that looks like a domain, an address or an IP.
fn series_are_few_and_name_nobody(metrics: &str) {
    let series: Vec<&str> = metrics.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(series.len() > 300 && series.len() < 3000, "{} series", series.len());
    for line in series {
        let Some((_, labels)) = line.split_once('{') else { continue };
        let labels = labels.split_once('}').unwrap().0;
        for value in labels.split('"').skip(1).step_by(2) {
            // Versions and buckets contain dots too.
            let is_number = value.parse::<f64>().is_ok();
            let is_version = line.starts_with("mxfleet_build_info");
            let dotted = value.contains('.') && !is_number && !is_version;
            let named = ["acme", "stuck", "elsewhere", "test"].iter().any(|n| value.contains(n));
            let addressed = value.contains(['@', '[', ':']) || value.len() > 40;
            assert!(!dotted && !named && !addressed, "{line}");
        }
    }
}

/// Alerts about a slow machine or a shared disk, which the test machine may cause.
const OF_THE_MACHINE: &[&str] = &["HostOverloaded", "SpoolDiskLow"];

#[test]
fn urgent_problems_raise_alerts_and_an_hour_of_health_does_not() {
    let mut site = Site::new();
    let prometheus = Prometheus::watching(&site.fleet, Speed::SixtyTimes);
    eventually("all targets up", SEEN, || prometheus.targets().0 == 6);
    // These rules run sixty times faster.
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(60) {
        std::thread::sleep(Duration::from_secs(2));
        let mut alerts = prometheus.alerts();
        alerts
            .retain(|(name, state)| state == "firing" && !OF_THE_MACHINE.contains(&name.as_str()));
        assert!(alerts.is_empty(), "{alerts:?}");
    }

    // The alert depends on the message being sent, not on its delivery.
    site.fleet.nodes[2].admin(&["settings", "set", "service.domain", "relay.example"]);
    site.fleet.nodes[2].admin(&["settings", "set", "service.operators", "ops@off.test"]);
    site.fleet.await_same_state();
    assert!(!prometheus.fires("TroubleReported"));
    let reply = site.fleet.nodes[1].client().deliver("", &["trouble@relay.example"], b"help\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    eventually("the alert TroubleReported", SEEN, || prometheus.fires("TroubleReported"));
    eventually("its end", SEEN, || !prometheus.fires("TroubleReported"));

    // Due mail is attempted until all connections that the server may have are hanging.
    site.fleet.nodes[0].admin(&["domain", "set", "stuck.test", "--connections-max", "3"]);
    site.fleet.await_same_state();
    site.stuck.store(true, Ordering::SeqCst);
    eventually("the alert DestinationsStalled", SEEN, || prometheus.fires("DestinationsStalled"));
    let summary = site.fleet.nodes[0].json(&["queue", "summary", "--host", "mx1"]);
    let destinations = summary["destinations"].as_array().unwrap();
    let stuck = destinations.iter().find(|d| d["domain"] == "stuck.test").unwrap();
    assert_eq!(stuck["state"], "stalled", "{summary:#}");
    site.stuck.store(false, Ordering::SeqCst);
    eventually("its end", SEEN, || !prometheus.fires("DestinationsStalled"));

    site.fleet.nodes[1].admin(&["domain", "remove", "stuck.test", "--yes"]);
    eventually("the alert DomainRejectionsAbnormal", SEEN, || {
        prometheus.fires("DomainRejectionsAbnormal")
    });
    // Each host judges the mail that it receives itself.
    let logs = site.fleet.nodes.iter().map(|node| std::fs::read_to_string(node.log()).unwrap());
    let logs: String = logs.collect();
    assert!(
        logs.contains("valid recipients are suddenly rejected domain=\"stuck.test\""),
        "{logs}"
    );

    assert!(!prometheus.fires("NoServerReachable"));
    let leader = site.fleet.await_leader();
    site.fleet.nodes[leader].kill();
    eventually("the alert for a lost node", SEEN, || prometheus.fires("MxfleetNodeDown"));
    assert!(!prometheus.fires("NoServerReachable"), "two are left");
    let other = (leader + 1) % 3;
    site.fleet.nodes[other].kill();
    eventually("the alert ClusterNoQuorum", SEEN, || prometheus.fires("ClusterNoQuorum"));
    assert!(!prometheus.fires("NoServerReachable"), "one is left, and takes mail");
    site.fleet.nodes[(leader + 2) % 3].kill();
    eventually("the alert NoServerReachable", SEEN, || prometheus.fires("NoServerReachable"));
}

/// The names of the critical alerts that have fired at any time.
fn pages(prometheus: &Prometheus) -> Vec<Value> {
    let fired = r#"max_over_time(ALERTS{severity="critical", alertstate="firing"}[1h])"#;
    prometheus.query(fired).iter().map(|series| series["metric"]["alertname"].clone()).collect()
}

#[test]
fn routine_work_pages_nobody_but_a_loss_of_all_deliveries_or_of_the_quorum_does() {
    let mut site = Site::with(&[]);
    site.fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    let prometheus = Prometheus::watching(&site.fleet, Speed::SixtyTimes);
    eventually("all targets up", SEEN, || prometheus.targets().0 == 6);
    let has_state = |site: &Site, asked: usize, host: &str, state: &str| {
        let shown = site.fleet.nodes[asked].try_admin(&["--output", "json", "host", "show", host]);
        serde_json::from_slice::<Value>(&shown.stdout).is_ok_and(|row| row["state"] == state)
    };
    // Each host stays down until it is lost and has raised a warning: over ten minutes for these rules.
    for (host, name) in ["mx1", "mx2", "mx3"].into_iter().enumerate() {
        let other = (host + 1) % 3;
        site.fleet.nodes[host].admin(&["host", "ok-to-stop", name, "--wait", "1m"]);
        site.fleet.nodes[host].terminate();
        eventually("the host is lost", SEEN, || has_state(&site, other, name, "lost"));
        eventually("the warning", SEEN, || prometheus.fires("MxfleetNodeDown"));
        site.fleet.nodes[host].restart();
        eventually("the host is back", SEEN, || has_state(&site, other, name, "in service"));
        eventually("the end of the warning", SEEN, || !prometheus.fires("MxfleetNodeDown"));
    }
    site.fleet.nodes[0].admin(&["host", "drain", "mx3"]);
    eventually("the end of the drain", SEEN, || has_state(&site, 0, "mx3", "retired"));
    site.fleet.nodes[0].admin(&["host", "resume", "mx3"]);
    site.fleet.await_voters(3);
    assert_eq!(pages(&prometheus), [""; 0]);
    let (_, history) = http_get(site.fleet.nodes[0].http(), "/history").unwrap();
    assert!(history.contains("There have been no outages"), "{history}");

    site.customers.clear();
    eventually("a page for the deliveries", SEEN, || pages(&prometheus) == ["ManyServersFailing"]);
    site.fleet.nodes[1..].iter_mut().for_each(Node::kill);
    eventually("a page for the quorum", SEEN, || {
        pages(&prometheus).contains(&"ClusterNoQuorum".into())
    });
}
