//! The commands that `mxfleet dev` suggests.

use super::demo::DEMO_DOMAIN;
use super::fleet_file::{FleetFile, NodeEntry};

/// The command that makes `mxfleet` run this program in another terminal; empty if it does already.
fn path_line() -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut named = std::env::split_paths(&path).map(|folder| folder.join("mxfleet"));
    let found = named.find(|file| file.is_file()).and_then(|file| file.canonicalize().ok());
    let folder = program.parent()?.display();
    (found.as_ref() != Some(&program)).then(|| format!("export PATH={folder}:$PATH"))
}

pub(super) fn cheat_sheet(file: &FleetFile) -> String {
    let Some(node) = file.nodes.first() else { return String::new() };
    let (host, port) = node.smtp.rsplit_once(':').unwrap_or((&node.smtp, "25"));
    let swaks = format!("swaks --server {host}:{port} --from me@sender.test --to");
    let mut lines =
        vec!["\nThe fleet is running. Try these commands in another terminal:".to_owned()];
    let mut add = |title: &str, commands: &[String]| {
        lines.push(format!("\n  # {title}"));
        lines.extend(commands.iter().map(|command| format!("  {command}")));
    };
    let admin = format!("export MXFLEET_ADMIN={}", node.admin.display());
    let setup: Vec<String> = path_line().into_iter().chain([admin]).collect();
    add("Choose the program and the node that the commands below use", &setup);
    let mailbox = format!("ls {}", file.customer_server.mailbox.display());
    add(
        "Send a message, and find it in the customer's mailbox",
        &[format!("{swaks} anybody@{DEMO_DOMAIN}"), mailbox],
    );
    add(
        "Send messages that the customer's server rejects, and defers",
        &[
            format!("{swaks} unknown-1@{DEMO_DOMAIN}"),
            format!("{swaks} busy-1@{DEMO_DOMAIN}"),
            format!("mxfleet blacklist show unknown-1@{DEMO_DOMAIN}"),
            "mxfleet queue summary".to_owned(),
        ],
    );
    add(
        "Look at the fleet",
        &[
            "mxfleet cluster status".to_owned(),
            format!("curl http://{}/readyz http://{}/metrics", node.http, node.metrics),
        ],
    );
    let route = &file.customer_server.smtp;
    add(
        "Add a customer, and see how the fleet replies to a recipient",
        &[
            "mxfleet customer add acme --contact ops@acme.test".to_owned(),
            format!("mxfleet domain add acme.test --customer acme --route {route}"),
            "mxfleet explain rcpt somebody@acme.test".to_owned(),
            "mxfleet explain rcpt somebody@elsewhere.test".to_owned(),
        ],
    );
    add(
        "Get a login link to the web console, and a token for the HTTP API",
        &["mxfleet operator add me --role admin".to_owned()],
    );
    lines.push("\nNodes:".to_owned());
    for node in &file.nodes {
        lines.push(format!("{}: SMTP {}, status page http://{}/", node.name, node.smtp, node.http));
    }
    if let Some(NodeEntry { name, pid: Some(pid), config, .. }) = file.nodes.last() {
        let config = config.display();
        lines.push(format!("\nTo stop {name}: kill {pid}"));
        lines.push(format!("To start it again: mxfleet run --config {config}"));
    }
    lines.push(
        "\nPress Ctrl-C to stop the fleet. The next start continues with its data.\n".to_owned(),
    );
    lines.join("\n")
}
