//! Single sign-on through Caddy, with the configuration of the guide.

use std::net::SocketAddr;

use super::{curl, operator};
use crate::support::node::{Node, Setup};
use crate::support::process::{Process, output};
use crate::support::{await_listening, free_address};

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/docs/guides/console.md");
const HEADER: &str = "X-Auth-Request-Email";

/// The first indented block of the guide that has these words.
fn example(words: &str) -> String {
    let guide = std::fs::read_to_string(GUIDE).unwrap();
    let mut blocks = guide.split("\n\n").filter(|block| block.starts_with("    "));
    blocks.find(|block| block.contains(words)).unwrap().to_owned()
}

/// A second site takes the place of oauth2-proxy. It believes the cookie `user`.
fn caddy(node: &Node, front: SocketAddr) -> Process {
    let provider = free_address();
    let site = example("forward_auth")
        .replace("support.relay.example", &format!("http://{front}"))
        .replace("127.0.0.1:4180", &provider.to_string())
        .replace("127.0.0.1:8081", &node.console().to_string())
        .replace("/etc/caddy", &node.folder().display().to_string());
    let text = format!(
        "{site}\nhttp://:{port} {{\nbind {ip}\n@known header Cookie user=*\n\
         header @known {HEADER} {{http.request.cookie.user}}\nrespond @known 202\n\
         respond 401\n}}\n",
        port = provider.port(),
        ip = provider.ip(),
    );
    let file = node.folder().join("Caddyfile");
    std::fs::write(&file, text).unwrap();
    let (home, file) = (format!("HOME={}", node.folder().display()), file.display().to_string());
    let words = ["env", "-i", &home, "/usr/bin/caddy", "run", "--config", &file];
    let process = Process::start(&words.map(str::to_owned), &node.folder().join("caddy.log"));
    await_listening(front);
    await_listening(provider);
    process
}

#[test]
fn a_trusted_proxy_names_the_operator() {
    let mut node = Node::stopped(&Setup::default());
    let section = example("identity_header").replace("127.0.0.1:8081", &node.console().to_string());
    let folder = node.folder().display().to_string();
    let section = section.replace("/etc/mxfleet", &folder);
    let steps = example("umask").replace("/etc/mxfleet", &folder).replace("/etc/caddy", &folder);
    output("sh", &["-ec", &steps.replace("chgrp", ":")]);
    let secret_file = format!("{folder}/sign-on.secret");
    let secret = format!("X-Proxy-Secret: {}", output("cat", &[&secret_file]).trim());
    let config = std::fs::read_to_string(node.config()).unwrap();
    let plain = format!("[console]\nlisten = \"{}\"", node.console());
    std::fs::write(node.config(), config.replace(&plain, &section)).unwrap();
    node.begin();
    node.await_ready();
    node.serve("acme.test", &free_address().to_string());
    let (token, _) = operator(&node, "jane@relay.example", "support");
    operator(&node, "boss@relay.example", "admin");
    operator(&node, "panel", "customer:acme");
    let front = free_address();
    let _caddy = caddy(&node, front);

    let (jane, forged) = ("user=jane@relay.example", format!("{HEADER}: boss@relay.example"));
    let shown = curl(front, "/hosts", &["-b", jane, "-H", &forged]);
    assert!(shown.status == 200 && shown.body.contains("jane@relay.example"), "{shown:?}");
    assert!(!shown.body.contains("boss@") && !shown.body.contains("Log out"), "{shown:?}");
    let anonymous = curl(front, "/hosts", &["-H", &forged]);
    assert!(anonymous.header("location").unwrap().starts_with("/oauth2/sign_in"), "{anonymous:?}");
    for cookie in ["user=stranger@relay.example", "user=panel"] {
        assert_eq!(curl(front, "/hosts", &["-b", cookie]).status, 403, "{cookie}");
    }

    let local_user = |header: &str| curl(node.console(), "/hosts", &["-H", &forged, "-H", header]);
    for guess in ["X-A: 1".to_owned(), format!("X-Proxy-Secret: {}", "0".repeat(40))] {
        assert_eq!(local_user(&guess).status, 401, "{guess}");
    }
    output("chmod", &["o+r", &secret_file]);
    assert_eq!(local_user(&secret).status, 401, "everybody knows that secret");
    output("chmod", &["o-r", &secret_file]);

    let direct = |options: &[&str]| {
        curl(node.console(), "/hosts", &[&["-H", &secret], options].concat()).status
    };
    let elsewhere = ["--interface", "127.9.0.1", "-H", "X-Forwarded-For: 127.0.0.1", "-H", &forged];
    assert_eq!((direct(&["-H", &forged]), direct(&elsewhere)), (200, 401));
    assert_eq!(direct(&["-H", &forged, "-H", &format!("{HEADER}: jane@relay.example")]), 403);
    let call = "/api/v1/customer/list";
    assert_eq!(curl(node.console(), call, &["-d", "", "-H", &forged]).status, 401);
    assert_eq!(curl(front, call, &["-d", "", "--oauth2-bearer", &token]).status, 200);

    let form = |header: &str| {
        curl(front, "/customers/acme/link", &["-b", jane, "-d", "", "-H", header]).status
    };
    for header in ["Sec-Fetch-Site: same-site", "Origin: http://evil.test", "Origin: null"] {
        assert_eq!(form(header), 403, "{header}");
    }
    assert!(form(&format!("Origin: http://{front}")) < 400);
    let audit = node.admin(&["cluster", "audit"]);
    assert!(audit.contains("jane@relay.example at mx1 (console)"), "{audit}");

    node.admin(&["operator", "remove", "jane@relay.example"]);
    assert_eq!(curl(front, "/hosts", &["-b", jane]).status, 403);
}
