//! Who may use the console, the HTTP API and customer links, and how much. The client is curl.

mod answers;
mod limits;
mod logins;
mod outages;
mod owners;
mod records;
mod roles;
mod sign_on;

use std::net::SocketAddr;

use serde_json::Value;

use crate::support::fixtures::access::{run, text};
use crate::support::node::Node;
use crate::support::process::output;

#[derive(Debug)]
struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

/// Request a path with these options of curl.
fn curl(server: SocketAddr, path: &str, options: &[&str]) -> Answer {
    let url = format!("http://{server}{path}");
    let printed =
        output("curl", &[&["-sSi", "--noproxy", "*", "-m", "60", &url], options].concat());
    let (head, body) = printed.split_once("\r\n\r\n").unwrap();
    Answer { status: head[9..12].parse().unwrap(), head: head.to_owned(), body: body.to_owned() }
}

fn api(node: &Node, token: &str, call: &str, body: &Value) -> Answer {
    let options = ["--oauth2-bearer", token, "-d", &body.to_string()];
    curl(node.console(), &format!("/api/v1/{call}"), &options)
}

/// A page of the console.
fn page(node: &Node, cookie: &str, path: &str) -> Answer {
    curl(node.console(), path, &["-b", cookie])
}

/// Open a login link, and return the cookie as `NAME=VALUE`.
fn log_in(node: &Node, link: &str) -> String {
    let answer = curl(node.console(), link, &[]);
    assert_eq!(answer.status, 303, "{answer:?}");
    answer.header("set-cookie").unwrap().split(';').next().unwrap().to_owned()
}

/// Add an operator, and return its token and its login link, if it has one.
fn operator(node: &Node, name: &str, role: &str) -> (String, String) {
    let added = node.json(&["operator", "add", name, "--role", role]);
    ["token", "link"].map(|field| added[field].as_str().unwrap_or_default().to_owned()).into()
}

/// The path of a customer's page, made with a token.
fn customer_link(node: &Node, token: &str, id: &str) -> String {
    let answer = api(node, token, "customer/link", &serde_json::json!({ "id": id }));
    text(&serde_json::from_str(&answer.body).unwrap(), "link")
}
