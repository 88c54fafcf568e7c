//! Valid and invalid calls of the admin API. Invalid ones get a clear error and change nothing.

use std::fs::Permissions;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::support::node::{CALL, Node, http_get};

const JSON: &str = "Content-Type: application/json\r\n";

fn status(head: &str) -> u16 {
    head.split(' ').nth(1).unwrap().parse().unwrap()
}

fn customer(name: &str) -> Vec<u8> {
    let call = serde_json::json!({
        "call": "customer_add", "id": "acme", "name": name, "contacts": ["ops@acme.test"]
    });
    call.to_string().into_bytes()
}

#[test]
fn an_invalid_call_gets_a_clear_error_and_changes_nothing() {
    let node = Node::start();
    let deep = [b"[".repeat(1000), b"]".repeat(1000)].concat();
    let zipped = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3];
    let duplicated =
        br#"{"call":"customer_add","id":"a","id":"b","name":"A","contacts":["a@b.c"]}"#;
    let list = |limit: &str| format!(r#"{{"call":"queue_list","limit":{limit}}}"#).into_bytes();
    let cases: [(&str, &[u8], &[u16]); 14] = [
        (JSON, b"", &[400]),
        (JSON, b"null", &[422]),
        (JSON, b"{\"call\":\"customer_list\"", &[400]),
        (JSON, b"{\"call\":\"no_such_call\"}", &[422]),
        (JSON, b"\xff\xfe", &[400]),
        (JSON, &deep, &[400, 422]),
        (JSON, duplicated, &[422]),
        (JSON, &list("NaN"), &[400]),
        (JSON, &list("1e999"), &[400, 422]),
        (JSON, &list("18446744073709551616"), &[422]),
        (JSON, &list("-1"), &[422]),
        ("Content-Type: application/json\r\nContent-Encoding: gzip\r\n", &zipped, &[400, 415]),
        ("Content-Type: text/plain\r\n", &customer("Acme"), &[415]),
        ("", &customer("Acme"), &[415]),
    ];
    for (headers, body, wanted) in cases {
        let (head, words) = node.post(headers, body);
        let shown = String::from_utf8_lossy(&body[..body.len().min(80)]).into_owned();
        assert!(wanted.contains(&status(&head)), "{shown}: {head}");
        assert!(words.len() > 10 && words.len() < 2000, "{shown}: {words}");
    }
    let unending = format!("{JSON}X-Request-Id: zz\r\n");
    let (head, words) = node.post(&unending, customer("Acme"));
    assert_eq!(status(&head), 422, "{words}");
    assert_eq!(node.json(&["customer", "list"]), serde_json::json!([]));
    let (head, words) = node.post(JSON, customer("Acme"));
    assert_eq!(status(&head), 200, "{words}");
}

#[test]
fn an_oversized_body_is_rejected() {
    let node = Node::start();
    let (head, words) = node.post(JSON, vec![b' '; 65 * 1024 * 1024]);
    assert_eq!(status(&head), 413, "{words}");
    assert_eq!(status(&node.post(JSON, customer("Acme")).0), 200);
}

#[test]
fn only_the_nodes_user_can_use_the_admin_socket() {
    let node = Node::start();
    let mode = std::fs::metadata(node.socket()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    for listener in [node.http(), node.metrics()] {
        assert_eq!(http_get(listener, CALL).unwrap().0, 404, "{listener}");
        let body = customer("Acme");
        let mut stream = TcpStream::connect(listener).unwrap();
        let length = body.len();
        let head = format!(
            "POST {CALL} HTTP/1.1\r\nHost: {listener}\r\n{JSON}Content-Length: {length}\r\n\
             Connection: close\r\n\r\n"
        );
        stream.write_all(&[head.as_bytes(), &body].concat()).unwrap();
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        assert!(answer.starts_with("HTTP/1.1 4"), "{listener}: {answer}");
    }
    assert_eq!(node.json(&["customer", "list"]), serde_json::json!([]));
}

#[test]
fn other_users_can_read_nothing_but_the_delivery_log() {
    let mode = |path: &Path| path.symlink_metadata().unwrap().permissions().mode() & 0o777;
    let mut node = Node::start();
    node.serve("acme.test", "127.0.0.1:1");
    node.admin(&["domain", "set", "acme.test", "--return-path", "verp"]);
    let data = node.folder().join("data");
    let all = files_below(&data);
    assert!(all.iter().any(|path| path.ends_with("cluster/identity.json")), "{all:?}");
    // A temporary file may be gone again.
    let shared = |all: &[PathBuf]| -> Vec<PathBuf> {
        let is_shared = |path: &&PathBuf| {
            path.symlink_metadata().is_ok_and(|found| found.permissions().mode() & 0o077 != 0)
        };
        all.iter().filter(is_shared).cloned().collect()
    };
    let none: Vec<PathBuf> = Vec::new();
    assert_eq!(shared(&all), none);
    assert_eq!(mode(&node.delivery_log()), 0o640, "a group may read it");
    // Permissions as an earlier umask or a copy may have left them.
    node.terminate();
    for path in &all {
        let open = if path.is_dir() { 0o755 } else { 0o644 };
        if path.exists() {
            std::fs::set_permissions(path, Permissions::from_mode(open)).unwrap();
        }
    }
    node.restart();
    assert_eq!(shared(&files_below(&data)), none);
}

/// A folder and all files in it.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut all = vec![folder.to_owned()];
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => all.extend(files_below(&path)),
            false => all.push(path),
        }
    }
    all
}

#[test]
fn control_characters_are_rejected() {
    let node = Node::start();
    for bad in ["A\r\nB", "A\nB", "A\u{1b}[2J", "A\u{0}", "A\u{7f}", "A\u{85}B"] {
        let (head, words) = node.post(JSON, customer(bad));
        assert_eq!(status(&head), 422, "{bad:?}: {words}");
        assert!(!words.contains(bad), "{words:?} has it raw");
        for arguments in [
            &["customer", "add", "b", "--contact", "a@b.test", "--name", bad][..],
            &["notice", "open", "--title", bad, "--text", "t"],
            &["notice", "open", "--title", "t", "--text", "t", "--component", bad],
            &["customer", "add", bad, "--contact", "a@b.test"],
            &["settings", "set", "service.address", bad],
        ] {
            if bad.contains('\0') {
                continue; // no argument can have it
            }
            let refused = node.try_admin(arguments);
            assert_ne!(refused.status.code(), Some(0), "{arguments:?}");
            let printed = String::from_utf8(refused.stderr).unwrap();
            assert!(!printed.contains(bad), "{arguments:?} printed {printed:?}");
        }
    }
    assert_eq!(node.json(&["customer", "list"]), serde_json::json!([]));
    assert_eq!(node.json(&["notice", "list"]), serde_json::json!([]));
}
