//! Calls about the fleet: its members, join tokens, the audit log, backups.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use mxfleet_cluster::{Member, Status};
use mxfleet_reports::bounce::verp;
use mxfleet_state::hosts::ClusterCommand;
use mxfleet_util::duration::{millis, parse_duration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::audit::{self, AuditCall, AuditRow};
use super::availability::members;
use super::protocol::{ApiError, CallOptions, Changed};
use super::{Admin, changed, hosts};

/// The longest validity of a join token.
const TOKEN_LIFE_MAX: Duration = Duration::from_hours(1);

/// Calls about the fleet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum ClusterCall {
    /// Show the leader, the members and their replication lag
    Status,
    /// List the members
    Members,
    /// Create a join token, which lets one host join the fleet once
    #[command(after_help = "Example: mxfleet cluster token mx4 > token")]
    Token {
        /// Name of the new host, as in its configuration file
        name: String,
        /// How long the token is valid, at most 1h
        #[arg(long = "life", value_name = "DURATION", default_value = "1h")]
        #[arg(value_parser = parse_token_lifetime)]
        life_seconds: u64,
    },
    /// Remove a retired host from the fleet permanently
    #[command(
        after_help = "`mxfleet host drain` empties a host and retires it. A removed host can \
        only return as a new one."
    )]
    Remove {
        /// Name of the host
        name: String,
        /// Remove a host that is lost. Other hosts take over its MX names, and deliver the mail in
        /// its queue that they have copies of
        #[arg(long)]
        #[serde(default)]
        force: bool,
        /// Remove a host that was stolen or broken into, even if it still runs, and revoke all
        /// tokens, login links and sessions. Run this on another host
        #[arg(long)]
        #[serde(default)]
        compromised: bool,
    },
    /// Make a host a Raft voter, in place of another voter if necessary
    Prefer {
        /// Name of the host
        name: String,
    },
    /// Put a fleet that was restored from a backup into service
    #[command(
        after_help = "Until then it is on standby: it accepts and delivers no mail, changes no DNS \
        records, orders no certificates and notifies no customers. Stop the old fleet first."
    )]
    Activate,
    /// Finish an upgrade: enable the new version's features, and give up the way back
    #[command(
        after_help = "Run this when all hosts have run the new version for long enough that \
        you trust it. Until then, any host can return to the previous version."
    )]
    Finalize,
    /// Show the audit log: changes, logins and searches for mail, newest first
    Audit(AuditCall),
    /// Replace the fleet's certificate authority, for example after the theft of a disk or backup
    #[command(after_help = "Remove a stolen host first (`mxfleet cluster remove --compromised`). \
        Certificates of the old authority and unused join tokens become invalid, and return paths \
        get a new key. Hosts that are down receive the new authority when they return. Create a \
        new backup afterwards.")]
    RotateCa,
    /// Write a backup of customers, domains, settings, MX names and the fleet's keys to a new file
    Backup {
        /// Path of the new file on this host; the user mxfleet must be able to write it
        #[arg(value_name = "FILE", value_parser = absolute_path)]
        path: PathBuf,
        /// Write the backup even if this host cannot reach the leader and may lack recent changes
        #[arg(long)]
        #[serde(default)]
        allow_stale: bool,
    },
}

/// A join token: the secret that lets one host join the fleet once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenRow {
    /// The name of the host that may join with the token.
    pub name: String,
    pub token: String,
    /// How long it is valid.
    pub life_seconds: u64,
}

/// The result of writing a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRow {
    /// The maximum age of the state in the backup; 0 if it was current.
    pub stale_seconds: u64,
}

answers! {
    ClusterCall(admin: &Admin, options: &CallOptions);
    Status => Status =
        admin.cluster.status().await.map_err(|error| ApiError::unavailable(error.to_string()))?;
    Members => Vec<Member> = members(admin).await?;
    Token { name, life_seconds } => TokenRow = {
        let token = admin.cluster.issue_join_token(&name, Duration::from_secs(life_seconds), &options.actor).await?.to_string();
        TokenRow { name, token, life_seconds }
    };
    Remove { name, compromised: true, .. } => Changed =
        hosts::remove_compromised(admin, name, options).await?;
    Remove { name, force, compromised: false } => Changed = {
        hosts::check_removal(admin, &name, force).await?;
        if force {
            hosts::move_names_of_lost(admin, &name, options).await?;
        }
        admin.cluster.remove(&name, force, &options.actor).await.map(|_| changed(1))?
    };
    Prefer { name } => Changed =
        admin.cluster.prefer_voter(&name, &options.actor).await.map(|_| changed(1))?;
    Activate => Changed = admin.change(ClusterCommand::Activate, options).await?;
    Finalize => Changed = {
        let raised = admin.cluster.finalize(&options.actor).await?;
        changed(raised.is_some().into())
    };
    Audit(call) => Vec<AuditRow> = audit::rows(admin, call).await?;
    RotateCa => Changed = {
        admin.cluster.rotate_ca(&options.actor).await?;
        let failed = verp::replace_key(&admin.cluster).await.err();
        changed(1).warn(failed.map(|error| {
            format!("the key that signs return paths was not replaced: {error}; repeat the command")
        }))
    };
    Backup { path, allow_stale } => BackupRow =
        BackupRow { stale_seconds: millis(admin.cluster.backup(&path, allow_stale).await?).div_ceil(1000) };
}

fn parse_token_lifetime(text: &str) -> Result<u64, String> {
    match parse_duration(text) {
        Some(life) if life <= TOKEN_LIFE_MAX => Ok(millis(life).div_ceil(1000)),
        Some(_) => Err("a token is valid for at most 1h".to_owned()),
        None => Err("use a duration such as `30m` or `1h`".to_owned()),
    }
}

/// Makes a path absolute, because the node may have another working directory than the command.
fn absolute_path(text: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(text)
}
