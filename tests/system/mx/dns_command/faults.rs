//! Commands that hang, fail or do nothing, and hosts that have none.

use crate::support::fixtures::dns_command::{NAME, Provider, await_host, await_words, show, text};
use crate::support::fleet::Fleet;
use crate::support::node::Setup;
use crate::support::{SOON, eventually, free_address};

fn reload(fleet: &mut Fleet) {
    fleet.nodes.iter_mut().for_each(|node| node.process().signal("HUP"));
}

const LIST: &[&str] = &["name", "list"];

#[test]
fn a_command_that_hangs_fails_or_has_no_effect_completes_no_move() {
    let provider = Provider::start();
    let limits = vec![("dns_command_timeout", "\"8s\"".to_owned())];
    let setup = Setup { limits, ..provider.setup(provider.script("publish")) };
    let mut fleet = provider.fleet(2, &setup);
    fleet.nodes[0].admin(&["name", "add", NAME, "--host", "mx1"]);
    await_host(&fleet.nodes[0], NAME, "mx1");
    provider.script("echo done");
    fleet.nodes[0].admin(&["name", "point", NAME, "mx2"]);
    let hang = "trap '' TERM; sleep 1000 & echo $! >>sleepers; echo waiting >&2; wait";
    for (script, words) in [
        ("echo done", "exited with 0, but 127.0.0.1:"),
        (hang, "timed out after 8s (limits.dns_command_timeout) and was killed: waiting"),
        ("seq 99999 >&2; printf 'no\\033\\nquota' >&2; exit 3", "99999 no quota"),
        ("yes", "wrote more than 64 MiB and was killed"),
        ("echo wrong >key; publish", "failed (exit status: 1): PowerDNS answered 401"),
    ] {
        provider.script(script);
        reload(&mut fleet);
        for node in &fleet.nodes {
            let table = await_words(node, LIST, words);
            assert!(table.contains("DNS is out of sync: dns.command on mx"), "{table}");
            assert!(table.len() < 2000, "{table}");
            assert_eq!(show(node, NAME)["points_at"], "mx1");
        }
        eventually(words, SOON, || {
            fleet.nodes.iter().any(|node| text(&node.log()).contains(words))
        });
        eventually("the alert", SOON, || {
            fleet.nodes.iter().any(|node| node.metric("mxfleet_dns_out_of_sync") == 1.0)
        });
    }
    let sleepers = text(&provider.file("sleepers"));
    assert!(!sleepers.is_empty());
    for id in sleepers.lines() {
        assert!(!text(format!("/proc/{id}/cmdline").as_ref()).contains("sleep"), "{id} is left");
    }
    assert_eq!(provider.server.ask(NAME, "A"), "127.0.0.11");
    provider.script(&format!("echo {} >key; publish", crate::support::powerdns::API_KEY));
    await_host(&fleet.nodes[1], NAME, "mx2");
    eventually("no error", SOON, || show(&fleet.nodes[1], NAME)["dns_fault"].is_null());
}

#[test]
fn the_error_of_a_challenge_is_shown_until_the_command_works() {
    let provider = Provider::start();
    let fleet = provider.fleet(1, &provider.setup(provider.script("echo no token >&2; exit 1")));
    let node = &fleet.nodes[0];
    let _pebble = provider.certify(node);
    node.admin(&["name", "add", NAME, "--host", "mx1"]);
    let words = "challenge in DNS: dns.command on mx1 failed (exit status: 1): no token";
    await_words(node, LIST, words);
    await_words(node, &["name", "cert", "list"], words);
    provider.script("true");
    await_words(node, LIST, "challenge in DNS: dns.command on mx1 exited with 0, but");
    assert_eq!(show(node, NAME)["state"], "planned");
    provider.script("publish");
    await_host(node, NAME, "mx1");
    assert!(show(node, NAME)["certificate_fault"].is_null());
}

#[test]
fn a_leader_without_a_command_is_named_and_gets_one_by_a_reload() {
    let provider = Provider::start();
    let mut fleet = provider.fleet(1, &Setup::default());
    let node = &fleet.nodes[0];
    node.admin(&["name", "add", NAME, "--host", "mx1"]);
    await_words(node, LIST, "the leader, mx1, has no dns.command");
    node.admin(&["settings", "set", "mx.dns_servers", ""]);
    let command = format!("[dns]\ncommand = {:?}\n", provider.adapter());
    std::fs::write(node.config(), text(&node.config()).replace("[dns]\n", &command)).unwrap();
    reload(&mut fleet);
    let node = &fleet.nodes[0];
    await_words(node, LIST, "mx.dns_servers is not set, so no change can be confirmed");
    // The command has precedence.
    node.admin(&["settings", "set", "mx.dns_primary", &free_address().to_string()]);
    node.admin(&["settings", "set", "mx.dns_servers", &provider.server.address().to_string()]);
    await_host(node, NAME, "mx1");
    assert!(text(&node.log()).contains("effective now: dns.command\n"));
}
