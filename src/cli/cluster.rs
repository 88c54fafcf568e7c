//! The `mxfleet cluster` commands: membership, status, audit log, backup and recovery of the fleet.

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Subcommand;
use mxfleet_admin::audit::{AuditCall, AuditRow, RECORDS_MAX};
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::cluster::{BackupRow, ClusterCall, TokenRow};
use mxfleet_admin::protocol::{Changed, serialized_name};
use mxfleet_base::config::Config;
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_cluster::{
    Backup, Cluster, ClusterConfig, Difference, DifferingHost, Member, Status, Token, Upgrade,
};
use mxfleet_state::abbreviated_list;
use mxfleet_state::hosts::NodeAddress;
use mxfleet_util::duration::render_duration;
use mxfleet_util::replace_file;

use super::cell::cells;
use super::confirm::confirm;
use super::output::{ellipsize, write_json, write_out};
use super::run::{in_runtime, load_config};
use super::{Output, input, restore};

/// The maximum number of characters of a change or an error in the table of audit records. JSON
/// output has the full text.
const AUDIT_TEXT_CHARS_MAX: usize = 100;
/// The advice that is printed after each command that works on a stopped node.
const START_NODE_HINT: &str = "start the node (with systemd: `systemctl start mxfleet`)";

/// Members, backup and recovery of the fleet.
#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    #[command(flatten)]
    Offline(OfflineVerb),
    #[command(flatten)]
    Call(ClusterCall),
}

/// Commands for a node that is not running.
#[derive(Debug, Subcommand)]
pub(super) enum OfflineVerb {
    /// Create a fleet with this host as its first member. Start the node afterwards
    Init {
        /// Configuration file of the node
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Join a fleet with a join token from standard input. Start the node afterwards
    #[command(after_help = "Example, on the new host:\n  \
        mxfleet cluster join --config /etc/mxfleet/mxfleet.toml --peer 192.0.2.1:4190 < token")]
    Join {
        /// Configuration file of the node
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Name or IP address of any member with its cluster port, as `mxfleet cluster members` shows it
        #[arg(long, value_name = "ADDRESS")]
        peer: NodeAddress,
        /// Read the token from this file
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Create a new fleet from a backup, on a host that belongs to no fleet
    Restore {
        /// Configuration file of the node
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The backup
        file: PathBuf,
    },
    /// Continue with this host alone when a majority of the voters is lost permanently
    #[command(
        after_help = "Stop the node first. Use this only if the other hosts cannot be repaired: \
        changes that this host had not received are lost. Never start the other hosts with their \
        old data again; they can join as new hosts."
    )]
    Recover {
        /// Configuration file of the node
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}

pub(super) fn run_offline(verb: &OfflineVerb, yes: bool) -> ExitCode {
    let (OfflineVerb::Init { config }
    | OfflineVerb::Join { config, .. }
    | OfflineVerb::Restore { config, .. }
    | OfflineVerb::Recover { config }) = verb;
    match load_config(config) {
        Ok(config) => in_runtime(async { offline(verb, yes, &config).await }),
        Err(code) => code,
    }
}

async fn offline(verb: &OfflineVerb, yes: bool, config: &Config) -> anyhow::Result<()> {
    let (place, name) = (mxfleet_fleet::config(config), &config.node.name);
    anyhow::ensure!(
        config.cluster.listen.is_some(),
        "cluster.listen is missing in the configuration; other nodes connect to this address"
    );
    match verb {
        OfflineVerb::Init { .. } => {
            Cluster::init(&place, name)?;
            eprintln!("created a fleet with the host {name}; {START_NODE_HINT}");
        }
        OfflineVerb::Join { peer, token_file, .. } => {
            let token: Token = read_token(token_file.as_deref())?.parse()?;
            eprintln!("asking {peer} to admit {name}");
            let resolver = mxfleet_fleet::resolver(&Dns::new(&config.dns_servers, &config.limits));
            Cluster::join(&ClusterConfig { resolver, ..place }, name, peer.clone(), &token).await?;
            eprintln!(
                "{name} has joined the fleet; {START_NODE_HINT}. It then receives the replicated state, and \
                 logs its progress"
            );
        }
        OfflineVerb::Restore { file, .. } => {
            let (name, file) = (name.clone(), file.clone());
            let templates = config.node.data_dir.join("templates");
            let restore = move || {
                let backup = Backup::read(&place, &file)?;
                // The templates come first, because a finished restore cannot be repeated.
                save_templates(&backup, &templates)?;
                backup.restore(&place, &name)?;
                anyhow::Ok(backup.state)
            };
            let former = tokio::task::spawn_blocking(restore).await??;
            eprintln!(
                "created a fleet from the backup; {START_NODE_HINT}. The fleet is on standby, and does nothing to \
                 the outside world until you run `mxfleet cluster activate`"
            );
            let commands = restore::host_commands(&former, wall_time());
            if !commands.is_empty() {
                eprintln!(
                    "warning: the hosts' addresses, outbound addresses, zones and MX names are not restored. \
                     If the same machines return, run these commands after they have joined, and before you \
                     activate the fleet:"
                );
                write_out(&commands.join("\n"))?;
            }
        }
        OfflineVerb::Recover { .. } => {
            confirm(
                yes,
                "the other hosts leave the fleet for good, with the changes that only they have",
            )?;
            let recovered = tokio::task::spawn_blocking(move || Cluster::recover(&place)).await??;
            write_json(&recovered)?;
            eprintln!("this host is now the only member; {START_NODE_HINT}");
            warn_of_orphans(&recovered.orphaned);
        }
    }
    Ok(())
}

/// Writes the templates in a backup of 1.0.0-rc.2 to `dir`. They are not put into use, because any
/// admin could set them, and a template now runs without a sandbox.
fn save_templates(backup: &Backup, dir: &Path) -> anyhow::Result<()> {
    for (name, text) in &backup.templates {
        let path = dir.join(format!("{}.txt", name.replace('/', "-")));
        std::fs::create_dir_all(dir)
            .and_then(|()| replace_file(&path, 0o644, |file| file.write_all(text.as_bytes())))
            .with_context(|| format!("cannot write {}", path.display()))?;
        eprintln!(
            "wrote your template {}; review it, and copy it to notifications.template_dir on each host",
            path.display()
        );
    }
    Ok(())
}

/// Warns about MX names that point to hosts outside the fleet. Such names need new hosts, which
/// only the operator can choose.
fn warn_of_orphans(names: &[String]) {
    if names.is_empty() {
        return;
    }
    let shown: Vec<&str> = names.iter().map(String::as_str).collect();
    eprintln!(
        "warning: {} MX names point to hosts that are not in this fleet: {}. Their DNS records \
         stay unchanged. When hosts have joined and have addresses (`mxfleet host set`), run \
         `mxfleet name rebalance` to move the names",
        names.len(),
        abbreviated_list(&shown)
    );
}

pub(super) fn run(call: ClusterCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let message = match &call {
        ClusterCall::Status => return status(&client.call(&Call::Cluster(call))?, output),
        ClusterCall::Members => return members(&client.call(&Call::Cluster(call))?, output),
        ClusterCall::Audit(call) => return audit(call.clone(), client, output),
        ClusterCall::Token { .. } => {
            let row: TokenRow = client.call(&Call::Cluster(call))?;
            return match output {
                Output::Table => write_out(&row.token),
                Output::Json => write_json(&row),
            };
        }
        ClusterCall::Backup { path, .. } => {
            let path = path.display().to_string();
            let row: BackupRow = client.call(&Call::Cluster(call))?;
            let message = match row.stale_seconds {
                0 => format!("backup written to {path}"),
                seconds => format!(
                    "backup written to {path}; it may lack the changes of the last {}",
                    render_duration(Duration::from_secs(seconds))
                ),
            };
            return output.message(&row, &message);
        }
        ClusterCall::Remove { name, compromised: true, .. } => {
            let changed: Changed = client.call(&Call::Cluster(call.clone()))?;
            return output.print_change(
                &changed,
                &compromised_host_checklist(name, changed.warning.is_none()),
            );
        }
        ClusterCall::Remove { name, force, compromised: false } => {
            let queue = if *force {
                "; they deliver the mail in its queue that they have copies of"
            } else {
                ""
            };
            format!(
                "{name} removed; the other hosts no longer accept connections from it{queue}. If \
                 its disk was stolen, also run `mxfleet cluster rotate-ca`"
            )
        }
        ClusterCall::Activate => {
            let changed: Changed = client.call(&Call::Cluster(call))?;
            return output.print_change_or_noop(
                &changed,
                "the fleet is in service; check it with `mxfleet doctor`",
            );
        }
        ClusterCall::Finalize => {
            let changed: Changed = client.call(&Call::Cluster(call))?;
            let message = match changed.changed {
                0 => "there is no upgrade to finalize",
                _ => "the upgrade is finalized; no host can return to the previous version",
            };
            return output.message(&changed, message);
        }
        ClusterCall::Prefer { name } => format!("{name} is preferred as a voter"),
        ClusterCall::RotateCa => {
            "the fleet has a new certificate authority; create a new backup".to_owned()
        }
    };
    let changed: Changed = client.call(&Call::Cluster(call))?;
    output.print_change(&changed, &message)
}

/// Returns the message after a compromised host was removed: what has been done, and what the
/// operator must still do.
fn compromised_host_checklist(name: &str, is_revoked: bool) -> String {
    let revoked = match is_revoked {
        true => "\nAll join tokens, API tokens, login links and sessions are revoked.",
        false => "",
    };
    format!(
        "{name} removed; the other hosts no longer accept connections from it.{revoked}\n\
         Still to do (see the guide \"Respond to a stolen host or backup\"):\n  \
         1. Replace the CA and the key for return paths: mxfleet cluster rotate-ca\n  \
         2. Review routes, settings and operators: mxfleet cluster audit --host {name} --all\n  \
         3. Give operators and programs new links and tokens: mxfleet operator list\n  \
         4. Replace certificates, the ACME account, the key for DNS updates\n     \
         and the password of the smarthost\n  \
         5. Create a new backup, and destroy the old ones"
    )
}

fn status(status: &Status, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(status);
    }
    let Status { node, term, applied_index, .. } = status;
    let leader = status.leader.as_deref().unwrap_or(match status.raft_failure {
        Some(_) => "unknown (ask another host)",
        None => "none (changes are impossible)",
    });
    let version = status.cluster_version.map_or("-".to_owned(), |version| version.to_string());
    write_out(&format!(
        "leader {leader}, term {term}, applied index {applied_index}, cluster version {version}\n"
    ))?;
    members(&status.members, output)?;
    if status.is_standby {
        write_out("the fleet is on standby; `mxfleet cluster activate` puts it into service\n")?;
    }
    if let Some(why) = &status.raft_failure {
        write_out(&format!(
            "Raft has stopped on {node}: {why}\n\
             {node} relays mail from its last state; follow the runbook RaftStopped\n"
        ))?;
    }
    if let Some(why) = &status.snapshot_failure {
        write_out(&format!("{node} cannot save a snapshot, and keeps trying: {why}\n"))?;
    }
    if let Some(Upgrade { to, waits_for }) = &status.upgrade {
        let next = match waits_for.as_slice() {
            [] => "run `mxfleet cluster finalize`".to_owned(),
            hosts => format!("upgrade {}", hosts.join(", ")),
        };
        write_out(&format!(
            "the upgrade to cluster version {to} is unfinished: {next}, or return to the previous \
             version\n"
        ))?;
    }
    for DifferingHost { name, difference } in &status.differing_hosts {
        write_out(&match difference {
            Difference::Differs => format!(
                "the state of {name} differs from that of other hosts; it is replaced as soon as \
                 enough voters agree on the right one\n"
            ),
            Difference::Replaced => format!(
                "the state of {name} differed within the last hour, and was replaced with the \
                 leader's; its log has the reason\n"
            ),
        })?;
    }
    Ok(())
}

fn members(members: &Vec<Member>, output: Output) -> anyhow::Result<()> {
    let header = ["HOST", "ID", "ROLE", "STATE", "LAG", "LAST CONTACT", "ADDRESS", "VERSION"];
    let rows = members.iter().map(|member| {
        cells![
            member.name,
            member.id,
            serialized_name(member.role),
            serialized_name(member.state),
            member.lag_entries,
            member.last_contact_seconds.map(|seconds| format!("{seconds:.0}s ago")),
            member.address,
            member.version
        ]
    });
    output.table(members, &header, rows)
}

fn audit(mut call: AuditCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let wanted = if call.all { usize::MAX } else { call.limit };
    let mut rows: Vec<AuditRow> = Vec::new();
    while rows.len() < wanted {
        call.limit = (wanted - rows.len()).min(RECORDS_MAX);
        let page: Vec<AuditRow> = client.call(&Call::Cluster(ClusterCall::Audit(call.clone())))?;
        let is_last = page.len() < call.limit;
        call.before = page.last().map(|row| row.id);
        rows.extend(page);
        if is_last {
            break;
        }
    }
    let row = |AuditRow { id, kind, record }: &AuditRow| {
        let mut what = ellipsize(&record.what, AUDIT_TEXT_CHARS_MAX);
        if let Some(why) = &record.refused {
            what += &format!(" (refused: {})", ellipsize(why, AUDIT_TEXT_CHARS_MAX));
        }
        cells![id, format_exact_time(record.at), kind.as_str(), record.actor, record.host, what]
    };
    output.table(&rows, &["ID", "TIME", "KIND", "ACTOR", "HOST", "ACTION"], rows.iter().map(row))
}

/// Reads a join token from `file` or standard input. The token is not an argument, because it is a
/// secret and `ps` shows arguments.
fn read_token(file: Option<&Path>) -> anyhow::Result<String> {
    match file {
        Some(path) => input::read(path),
        None => {
            let mut text = String::new();
            std::io::stdin().take(1024).read_to_string(&mut text)?;
            Ok(text)
        }
    }
}
