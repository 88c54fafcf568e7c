//! systemd starts, watches and reloads a node and passes sockets to it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::support::node::{Node, PROGRAM, Setup};
use crate::support::process::{attempt, output, stderr};
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, free_address, scratch};

fn unit(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("ops/systemd").join(name)
}

#[test]
fn an_unprivileged_node_uses_a_passed_socket_for_port_25() {
    let port_25: SocketAddr = "127.25.25.25:25".parse().unwrap();
    let setup = Setup {
        listen: vec![port_25],
        wrapper: [
            "systemd-socket-activate",
            &format!("--listen={port_25}"),
            "setpriv",
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
            "--inh-caps=-all",
        ]
        .map(str::to_owned)
        .to_vec(),
        ..Setup::default()
    };
    let mut node = Node::stopped(&setup);
    output("chown", &["-R", "65534:65534", node.folder().to_str().unwrap()]);
    output("chmod", &["755", node.folder().to_str().unwrap()]);
    node.begin();
    crate::support::await_listening(port_25);
    // The socket holds the first connection until the node accepts it.
    let sink = Sink::start();
    node.await_ready();
    let uid = format!("/proc/{}/status", node.process().id());
    let status = std::fs::read_to_string(uid).unwrap();
    assert!(status.contains("Uid:\t65534\t65534"), "{status}");
    assert!(status.contains("CapEff:\t0000000000000000"), "{status}");
    node.serve("acme.test", &sink.route());
    let reply = Smtp::greeted(port_25).deliver("a@b.test", &["user@acme.test"], b"x\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    sink.await_count(1, SOON);
    assert!(node.terminate().success());
}

#[test]
fn a_passed_socket_that_the_configuration_lacks_is_refused() {
    let address = free_address();
    let listen = format!("--listen={address}");
    let wrapper = ["systemd-socket-activate", &listen];
    let setup = Setup { wrapper: wrapper.map(str::to_owned).to_vec(), ..Setup::default() };
    let mut node = Node::stopped(&setup);
    node.begin();
    crate::support::await_listening(address);
    eventually("its end", SOON, || !node.is_running());
    let words = node.process().output();
    assert!(words.contains(&format!("a socket for {address}, but the configuration")), "{words}");
}

#[test]
fn the_systemd_unit_is_valid_and_locked_down() {
    let folder = scratch();
    let service = std::fs::read_to_string(unit("mxfleet.service")).unwrap();
    for setting in ["\nMemoryMax=", "\nUMask=0077\n"] {
        assert!(service.contains(setting), "{setting}");
    }
    let text = service.replace("/usr/bin/mxfleet", PROGRAM);
    let service = folder.path().join("mxfleet.service").display().to_string();
    std::fs::write(&service, text).unwrap();
    assert_eq!(stderr(&attempt("systemd-analyze", &["verify", "--man=no", &service])), "");
    let report = output("systemd-analyze", &["security", "--offline=true", "--no-pager", &service]);
    let level = report.split("exposure level for mxfleet.service: ").nth(1).unwrap();
    let level: f64 = level.split_whitespace().next().unwrap().parse().unwrap();
    assert!(level <= 2.0, "{report}");
}

/// System calls of a systemd group, including nested groups.
fn group(name: &str) -> BTreeSet<String> {
    let listed = output("systemd-analyze", &["syscall-filter", "--no-pager", name]);
    let words = listed.lines().skip(1).map(str::trim).filter(|line| !line.starts_with('#'));
    let mut calls = BTreeSet::new();
    for word in words.filter(|word| !word.is_empty()) {
        if word.starts_with('@') {
            calls.extend(group(word));
        } else {
            calls.insert(word.to_owned());
        }
    }
    calls
}

#[test]
fn the_node_makes_no_system_call_that_its_unit_forbids() {
    let service = std::fs::read_to_string(unit("mxfleet.service")).unwrap();
    let filters = service.lines().filter_map(|line| line.strip_prefix("SystemCallFilter="));
    let mut allowed = BTreeSet::new();
    for filter in filters {
        match filter.strip_prefix('~') {
            None => allowed.extend(filter.split(' ').flat_map(group)),
            Some(denied) => {
                let denied: BTreeSet<String> = denied.split(' ').flat_map(group).collect();
                allowed.retain(|call| !denied.contains(call));
            }
        }
    }
    assert!(allowed.len() > 100, "{allowed:?}");

    let folder = scratch();
    let trace = folder.path().join("trace");
    let wrapper = ["strace", "-D", "-f", "-qq", "-o", trace.to_str().unwrap()];
    let wrapper = wrapper.map(str::to_owned).to_vec();
    let mut node = Node::with(&Setup { wrapper, ..Setup::default() });
    let sink = Sink::start();
    node.serve("acme.test", &sink.route());
    let reply = node.client().deliver("a@b.test", &["user@acme.test"], b"x\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    sink.await_count(1, SOON);
    for tool in ["mx", "smtp", "ping", "traceroute"] {
        node.admin(&["probe", tool, "acme.test"]);
    }
    node.process().signal("HUP");
    assert_eq!(node.metric("mxfleet_ready"), 1.0);
    assert!(node.terminate().success());
    let trace = std::fs::read_to_string(trace).unwrap();
    let called: BTreeSet<String> = trace
        .lines()
        .filter_map(|line| line.split_once(' ')?.1.trim_start().split_once('('))
        .map(|(call, _)| call.to_owned())
        .filter(|call| {
            call.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
        })
        .collect();
    assert!(called.contains("fdatasync") && called.len() > 20, "{called:?}");
    // systemd executes the program before the filter applies.
    // SQLite calls fchown only as root, as in this test, and ignores its result.
    let forbidden: Vec<_> =
        called.difference(&allowed).filter(|call| call.as_str() != "fchown").collect();
    assert!(forbidden.is_empty(), "{forbidden:?}");
}
