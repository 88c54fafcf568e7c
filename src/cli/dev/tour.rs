//! The commands that `mxfleet dev` suggests.

use std::path::Path;

use super::demo::{DEMO_DOMAIN, MX_NAMES, OPERATOR};
use super::fleet_file::{FleetFile, NodeEntry};

/// Quotes `path` as one word of a shell command.
fn quote_path(path: &Path) -> String {
    mxfleet_state::shell_quote(&path.to_string_lossy())
}

/// Returns the `export PATH` command that makes `mxfleet` run this executable in another terminal,
/// or `None` if `PATH` already finds it.
fn path_line() -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut named = std::env::split_paths(&path).map(|folder| folder.join("mxfleet"));
    let found = named.find(|file| file.is_file()).and_then(|file| file.canonicalize().ok());
    let folder = quote_path(program.parent()?);
    (found.as_ref() != Some(&program)).then(|| format!("export PATH={folder}:$PATH"))
}

/// A step of the tour: its title and its shell commands.
type Step = (&'static str, Vec<String>);

/// Returns the text that `mxfleet dev` prints when the fleet is ready. `link` is a login link to
/// the console.
pub(super) fn cheat_sheet(file: &FleetFile, link: &str, has_traffic: bool) -> String {
    let Some(node) = file.nodes.first() else { return String::new() };
    let admin = format!("export MXFLEET_ADMIN={}", quote_path(&node.admin));
    let setup = path_line().into_iter().chain([admin]).collect();
    let mut steps = vec![("Choose the program and the node that the commands below use", setup)];
    steps.extend(mail_steps(file, node));
    steps.extend(customer_steps(file));
    if file.nodes.len() >= MX_NAMES.len() {
        steps.extend(mx_move_steps(file));
    }
    let mut lines =
        vec!["\nThe fleet is running. Try these commands in another terminal:".to_owned()];
    for (title, commands) in steps {
        lines.push(format!("\n  # {title}"));
        lines.extend(commands.iter().map(|command| format!("  {command}")));
    }
    lines.push("\nNodes:".to_owned());
    for NodeEntry { name, smtp, http, console, metrics, .. } in &file.nodes {
        lines.push(format!(
            "{name}: SMTP {smtp}, console http://{console}/, status page http://{http}/, \
             http://{metrics}/metrics"
        ));
    }
    if let Some(NodeEntry { name, pid: Some(pid), config, .. }) = file.nodes.last() {
        let config = quote_path(config);
        lines.push(format!("\nTo stop {name}: kill {pid}"));
        lines.push(format!("To start it again: mxfleet run --config {config}"));
    }
    lines.push(format!("\nOpen the web console with this link, which works once:\n{link}"));
    lines.push(match has_traffic {
        true => "Sample customers are getting mail. The server of one of them is down.".to_owned(),
        false => "To see it with sample customers and mail, start with --traffic.".to_owned(),
    });
    lines.push(
        "\nPress Ctrl-C to stop the fleet. The next start continues with its data.\n".to_owned(),
    );
    lines.join("\n")
}

fn mail_steps(file: &FleetFile, node: &NodeEntry) -> [Step; 2] {
    // The first host is drained later, and would warn of the failed mail that it keeps.
    let second = file.nodes.get(1).unwrap_or(node);
    let swaks = |node: &NodeEntry, local| {
        format!("swaks --server {} --from me@sender.test --to {local}@{DEMO_DOMAIN}", node.smtp)
    };
    let mailbox = format!("grep -rl me@sender.test {}", quote_path(&file.customer_server.mailbox));
    [
        (
            "Send a message, and find it in the customer's mailbox",
            vec![swaks(node, "anybody"), mailbox],
        ),
        (
            "Send messages that the customer's server rejects and defers, and see what happened",
            vec![
                swaks(second, "unknown-1"),
                swaks(node, "busy-1"),
                "mxfleet trace --from me@sender.test".to_owned(),
                "mxfleet queue summary".to_owned(),
            ],
        ),
    ]
}

fn customer_steps(file: &FleetFile) -> [Step; 2] {
    let route = &file.customer_server.smtp;
    [
        (
            "Add a customer, and see how the fleet replies to a recipient",
            vec![
                "mxfleet customer add acme --contact ops@example.net --contact jane@example.org"
                    .to_owned(),
                format!("mxfleet domain add acme.test --customer acme --route {route}"),
                "mxfleet explain rcpt somebody@acme.test".to_owned(),
                "mxfleet explain rcpt somebody@elsewhere.test".to_owned(),
            ],
        ),
        (
            "Get login links to the page of a customer, and to the web console",
            vec![
                "mxfleet customer link demo".to_owned(),
                format!("mxfleet operator link {OPERATOR}"),
            ],
        ),
    ]
}

/// Returns the steps of the tour that drain a host and retire an MX name. These steps need three
/// hosts.
fn mx_move_steps(file: &FleetFile) -> [Step; 3] {
    let [old, _, new] = MX_NAMES;
    let zone = quote_path(&file.dns.customers_file);
    let owned = |commands: &[&str]| commands.iter().map(ToString::to_string).collect();
    [
        (
            "Drain a host: its MX name and its queue move to the others. Then bring it back",
            owned(&[
                "mxfleet host drain mx1 --watch",
                "mxfleet name list",
                "mxfleet queue summary",
                "mxfleet host resume mx1",
                "mxfleet cluster status",
            ]),
        ),
        (
            "Retire an MX name. The customer that uses it gets a notification",
            vec![
                format!("mxfleet migration plan --retire {old} --ends 30d"),
                "mxfleet migration announce".to_owned(),
            ],
        ),
        (
            "As that customer, change the MX record. The fleet notices it within five seconds",
            vec![format!("sed -i s/{old}/{new}/ {zone}"), "mxfleet migration status".to_owned()],
        ),
    ]
}
