//! Valid files, and the problems of invalid ones.

use std::time::Duration;

use super::{Limits, LogFormat, check};

const GOOD: &str = r#"
[node]
name = "mx1"
hostname = "MX1.relay.example"
data_dir = "/var/lib/mxfleet"
[smtp]
listen = ["127.0.0.1:2525", "[::1]:2525"]
exempt_networks = ["127.0.0.0/8"]
[[smtp.certificates]]
cert = "a.pem"
key = "a.key"
[dns]
servers = ["127.0.0.1", "[::1]:5353"]
[log]
format = "json"
[limits]
trace_bytes_max = "25MiB"
command_timeout = "90s"
recipients_max = 200
"#;

fn problems(text: &str) -> Vec<String> {
    check(text).unwrap_err().iter().map(ToString::to_string).collect()
}

#[test]
fn a_valid_file_is_read_completely() {
    let config = check(GOOD).unwrap();
    assert_eq!(config.cluster.listen, None);
    assert_eq!(config.node.hostname, "mx1.relay.example");
    assert_eq!(config.smtp.listen.len(), 2);
    assert_eq!(config.dns_servers[0].port(), 53);
    assert_eq!(config.log.format, LogFormat::Json);
    assert_eq!(config.admin_socket.to_str(), Some("/var/lib/mxfleet/admin.sock"));
    assert_eq!(config.limits.trace_bytes_max, 25 << 20);
    assert_eq!(config.limits.command_timeout, Duration::from_secs(90));
    assert_eq!(config.limits.recipients_max, 200);
    assert_eq!(config.limits.hops_max, Limits::default().hops_max);
}

#[test]
fn an_identity_header_needs_proxies_that_are_not_everybody() {
    let with = |proxies: &str| {
        let options = format!("identity_header = \"X-Email\"\nproxies = [{proxies}]");
        check(&format!("{GOOD}\n[console]\nlisten = \"127.0.0.1:8126\"\n{options}\n")).is_ok()
    };
    assert_eq!(["\"10.0.0.1\"", "", "\"::/0\""].map(with), [true, false, false]);
}

#[test]
fn two_listeners_on_one_address_are_a_problem() {
    let with = |smtp: &str, http: &str, metrics: &str| {
        format!(
            "[node]\nname = \"mx1\"\nhostname = \"mx1.relay.example\"\ndata_dir = \"/x\"\n\
             [smtp]\nlisten = [{smtp}]\n[http]\nlisten = \"{http}\"\n\
             [metrics]\nlisten = \"{metrics}\"\n"
        )
    };
    let good = with(r#""0.0.0.0:25", "[::]:25""#, "127.0.0.1:8080", "127.0.0.2:8080");
    assert!(check(&good).is_ok(), "{:?}", check(&good));
    let same = with(r#""127.0.0.1:25""#, "127.0.0.1:8080", "127.0.0.1:8080");
    let expected = "metrics.listen 127.0.0.1:8080 is already used by http.listen 127.0.0.1:8080";
    assert_eq!(problems(&same), [expected]);
    let inside = with(r#""0.0.0.0:25", "0.0.0.0:25""#, "192.0.2.1:25", "[::1]:25");
    assert_eq!(problems(&inside).len(), 3, "{:?}", problems(&inside));
}

#[test]
fn nothing_is_public_by_default() {
    let node = "[node]\nname = \"mx1\"\nhostname = \"mx1.relay.example\"\ndata_dir = \"/x\"\n";
    let config = check(node).unwrap();
    assert!(config.smtp.listen.iter().all(|address| address.ip().is_loopback()));
    assert_eq!((config.http, config.metrics, config.cluster.listen), (None, None, None));
}

#[test]
fn every_problem_is_reported_with_its_line() {
    let text = r#"[node]
name = "MX 1"
data_dir = ""
[smtp]
listne = ["127.0.0.1:25"]
exempt_networks = ["127.0.0.0/99"]
[limits]
recipients_max = 5
command_timeout = "soon"
trace_bytes_max = "25MB"
session_errors_max = 99999999999
spool_share_percent = 101
reply_timeout = 500
[delivery]
allow_loopback_routes = "yes"
mx_port = 70000
[log]
format = "xml"
[bogus_section]
"#;
    let expected = [
        "node.hostname is missing",
        "line 2: node.name = \"MX 1\": must be lowercase letters, digits, hyphens",
        "line 3: node.data_dir = \"\": must not be empty",
        "line 5: there is no option smtp.listne; did you mean listen?",
        "line 6: smtp.exempt_networks \"127.0.0.0/99\": is not a network such as 192.0.2.0/24",
        "line 8: limits.recipients_max must be at least 100",
        "line 9: limits.command_timeout = \"soon\": is not a duration such as 90s, 4h or 5d",
        "line 10: limits.trace_bytes_max = \"25MB\": is not a size such as 64KiB or 25MiB",
        "line 11: limits.session_errors_max is out of range",
        "line 12: limits.spool_share_percent must be at most 100",
        "line 13: limits.reply_timeout must be a string in quotes",
        "line 15: delivery.allow_loopback_routes must be true or false",
        "line 16: delivery.mx_port is out of range",
        "line 18: log.format = \"xml\": must be text or json",
    ];
    let found = problems(text);
    assert_eq!(found[..expected.len()], expected);
    assert!(found.last().unwrap().starts_with("line 19: there is no option bogus_section;"));
}

#[test]
fn a_key_with_a_unit_in_its_name_is_corrected() {
    let with = |line: &str| GOOD.replace("[limits]\n", &format!("[limits]\n{line}\n"));
    let found = problems(&with("reply_timeout_ms = 500"));
    assert!(found[0].ends_with("did you mean reply_timeout?"), "{found:?}");
}

#[test]
fn invalid_toml_is_one_problem_with_its_line() {
    let found = problems("[node]\nname = \n");
    assert_eq!(found.len(), 1);
    assert!(found[0].starts_with("line 2: not valid TOML"), "{found:?}");
}

#[test]
fn a_value_in_place_of_a_section_is_a_problem() {
    let found = problems("node = 5\nsmtp.certificates = 1\n");
    assert!(found.contains(&"line 1: node must be a section [node]".to_owned()), "{found:?}");
    let certificates = "line 2: smtp.certificates must be written [[smtp.certificates]]";
    assert!(found.contains(&certificates.to_owned()), "{found:?}");
}
