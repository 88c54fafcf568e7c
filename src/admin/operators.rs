//! Calls about the operators of the web console, and the tokens of the HTTP API.

use std::time::Duration;

use clap::Subcommand;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::secret::Secret;
use mxfleet_state::operators::{Operator, OperatorCommand, OperatorRole};
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::protocol::{ApiError, CallOptions, Changed};
use super::time::{parse, to_rfc3339};
use super::{Admin, Answer};

/// The default lifetime of an API token, so that a forgotten token expires by itself.
const DEFAULT_TOKEN_LIFETIME: Duration = days(90);
/// The expiry time that represents `--expires never`.
const NEVER: UnixTime = UnixTime::MAX;

/// Calls about operators.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum OperatorCall {
    /// Add an operator, and print a token for the HTTP API and a login link to the web console
    #[command(after_help = "Roles:\n  \
        admin          everything except operators, backups, and the members and CA of the \
        fleet\n  \
        support        find mail, retry and release it, unblock recipients, test servers\n  \
        provisioning   change customers, domains and recipient lists; no mail, no settings\n  \
        read-only      see what support sees, and change nothing\n  \
        customer:ID    only the HTTP API, for what belongs to this customer\n\n\
        Examples:\n  \
        mxfleet operator add jane --role support\n  \
        mxfleet operator add billing --role provisioning --expires 365d")]
    Add {
        /// Name of the person or program, as in the audit log and for single sign-on
        name: String,
        /// What the operator may do: admin, support, provisioning, read-only or customer:ID
        #[arg(long)]
        role: String,
        /// When the token expires: 30d (from now), YYYY-MM-DD or YYYY-MM-DDTHH:MM:SSZ
        ///
        /// The default is 90 days from now. With `never`, it does not expire.
        #[arg(long = "expires", value_name = "TIME", value_parser = parse_expiry)]
        #[serde(rename = "expires")]
        expires_at: Option<UnixTime>,
    },
    /// List all operators, with their roles and the last use of their tokens
    List,
    /// Print a new login link to the web console. It works once, for console.link_lifetime
    Link {
        /// Name of the operator
        name: String,
    },
    /// Replace the token of an operator. The old one and its customer links become invalid;
    /// sessions continue
    #[command(after_help = "Example: mxfleet operator token billing --expires never")]
    Token {
        /// Name of the operator
        name: String,
        /// When the token expires: 30d (from now), YYYY-MM-DD or YYYY-MM-DDTHH:MM:SSZ
        ///
        /// The default is 90 days from now. With `never`, it does not expire.
        #[arg(long = "expires", value_name = "TIME", value_parser = parse_expiry)]
        #[serde(rename = "expires")]
        expires_at: Option<UnixTime>,
    },
    /// End all sessions and links of an operator, also to customer pages. The token stays valid
    Logout {
        /// Name of the operator
        name: String,
    },
    /// Remove an operator, with its token, its sessions and the customer links that it made
    Remove {
        /// Name of the operator
        name: String,
    },
}

/// A person or program with access to the web console or the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperatorRow {
    /// The operator's name, as it appears in the audit log.
    pub name: String,
    /// The operator's role: `admin`, `support`, `provisioning`, `read-only` or `customer:ID`.
    pub role: String,
    /// When the operator was added.
    pub added: String,
    /// When the operator's API token expires; `null` if it never does.
    pub expires: Option<String>,
    /// Whether the operator's API token has expired.
    #[serde(default)]
    pub is_expired: bool,
    /// When the operator's API token was last used on any host. The real time can be up to ten
    /// minutes later.
    pub last_used: Option<String>,
    /// The number of the operator's open sessions in the web console.
    #[serde(default)]
    pub sessions: usize,
}

/// A new token for the HTTP API. It is returned only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiTokenRow {
    /// The name of the operator that the token belongs to.
    pub name: String,
    /// The secret for the HTTP API.
    pub token: String,
    /// When the token expires; `null` if it never does.
    pub expires: Option<String>,
}

/// A login link to the web console. It is returned only once, and works once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoginLinkRow {
    /// The name of the operator that the link logs in.
    pub name: String,
    /// The URL of the link, or only its path if `console.url` is not set.
    pub link: String,
    /// When the link expires.
    pub ends: String,
    /// The URL of the console's listener on this host, if it has one.
    pub console: Option<String>,
}

/// The credentials of an operator that has just been added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewOperatorRow {
    /// The operator's name and API token.
    #[serde(flatten)]
    pub token: ApiTokenRow,
    /// The operator's first login link, as from `operator link`. The role `customer:ID` gets none.
    pub link: Option<String>,
    /// When the login link expires.
    pub link_ends: Option<String>,
    /// The URL of the console's listener on this host, if it has one.
    pub console: Option<String>,
    /// Why no login link could be created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

answers! {
    OperatorCall(admin: &Admin, options: &CallOptions);
    List => Vec<OperatorRow> = {
        let state = admin.view();
        state.operators().iter().map(|operator| row(&state, operator)).collect()
    };
    Remove { name } => Changed = admin.change(OperatorCommand::Remove { name }, options).await?;
    Logout { name } => Changed =
        admin.change(OperatorCommand::EndSessions { name }, options).await?;
    Link { name } => LoginLinkRow = link(admin, name, options).await?;
    Token { name, expires_at } => ApiTokenRow = {
        let (secret, expires_at) = (new_secret()?, expiry(expires_at)?);
        let token = secret.hash();
        let replace = OperatorCommand::ReplaceToken { name: name.clone(), token, expires_at };
        store_secret(admin, replace, options).await?;
        ApiTokenRow { name, token: secret.reveal(), expires: expires_at.map(to_rfc3339) }
    };
    Add { name, role, expires_at } => NewOperatorRow =
        add(admin, name, parse_role(&role)?, expiry(expires_at)?, options).await?;
}

/// Generates a random secret for a token, a login link or a session.
///
/// # Errors
///
/// Fails if the operating system provides no random bytes.
pub fn new_secret() -> Answer<Secret> {
    Secret::new().ok_or_else(|| ApiError::unavailable("the system provides no random bytes"))
}

/// Applies a command that stores the hash of a new secret. The caller's request ID is ignored,
/// because a repeated request would be deduplicated and its new secret would not work.
async fn store_secret(
    admin: &Admin,
    command: OperatorCommand,
    options: &CallOptions,
) -> Answer<()> {
    let options = CallOptions { request_id: None, ..options.clone() };
    let done = admin.propose(command, &options).await;
    done.map(drop).map_err(|error| ApiError { request_id: None, ..error })
}

async fn add(
    admin: &Admin,
    name: String,
    role: OperatorRole,
    expires_at: Option<UnixTime>,
    options: &CallOptions,
) -> Answer<NewOperatorRow> {
    if admin.current_state().await?.operators().get(&name).is_some() {
        return Err(ApiError::conflict(format!(
            "there is an operator {name} already; `mxfleet operator link {name}` prints a new \
             login link, and `mxfleet operator token {name}` a new token"
        )));
    }
    let (secret, has_console) = (new_secret()?, !matches!(role, OperatorRole::Customer(_)));
    let add = OperatorCommand::Add { name: name.clone(), role, token: secret.hash(), expires_at };
    store_secret(admin, add, options).await?;
    // The operator exists now, so its token must be shown even without a link.
    let link = if has_console { Some(link(admin, name.clone(), options).await) } else { None };
    let (link, warning) = match link.transpose() {
        Ok(link) => (link, None),
        Err(why) => {
            let later = format!("`mxfleet operator link {name}` prints one later");
            (None, Some(format!("there is no login link, because {why}. {later}")))
        }
    };
    let (link, link_ends) = link.map(|row| (row.link, row.ends)).unzip();
    let token = ApiTokenRow { name, token: secret.reveal(), expires: expires_at.map(to_rfc3339) };
    Ok(NewOperatorRow { token, link, link_ends, console: admin.console.clone(), warning })
}

async fn link(admin: &Admin, name: String, options: &CallOptions) -> Answer<LoginLinkRow> {
    let (secret, now) = (new_secret()?, wall_time());
    let command = OperatorCommand::IssueLink { name: name.clone(), link: secret.hash() };
    store_secret(admin, command, options).await?;
    let state = admin.view();
    let url = state.settings().get(settings::console::URL).unwrap_or_default();
    let ends = to_rfc3339(now + state.settings().get(settings::console::LINK_LIFETIME));
    Ok(LoginLinkRow {
        name,
        link: format!("{url}/login/{}", secret.reveal()),
        ends,
        console: admin.console.clone(),
    })
}

fn parse_expiry(text: &str) -> Result<UnixTime, String> {
    if text == "never" { Ok(NEVER) } else { parse(text) }
}

/// Returns when a new token expires, given the requested time, or `None` if it never does.
fn expiry(asked_at: Option<UnixTime>) -> Answer<Option<UnixTime>> {
    match asked_at {
        None => Ok(Some(wall_time() + DEFAULT_TOKEN_LIFETIME)),
        Some(NEVER) => Ok(None),
        Some(at) if at > wall_time() => Ok(Some(at)),
        Some(_) => Err(ApiError::invalid("the token would have expired already")),
    }
}

fn parse_role(text: &str) -> Result<OperatorRole, ApiError> {
    use OperatorRole::{Admin, Customer, Provisioning, ReadOnly, Support};
    let of_customer = text.strip_prefix("customer:").map(|id| Customer(id.to_owned()));
    let mut roles = [Admin, Support, Provisioning, ReadOnly].into_iter().chain(of_customer);
    roles.find(|role| role.to_string() == text).ok_or_else(|| {
        ApiError::invalid(format!(
            "{} is not a role; roles are admin, support, provisioning, read-only and customer:ID",
            text.escape_debug()
        ))
    })
}

fn row(state: &State, operator: &Operator) -> OperatorRow {
    let (name, now) = (&operator.name, wall_time());
    OperatorRow {
        name: name.clone(),
        role: operator.role.to_string(),
        added: to_rfc3339(operator.added_at),
        expires: operator.expires_at.map(to_rfc3339),
        is_expired: operator.expires_at.is_some_and(|at| at <= now),
        last_used: state.operators().token_used_at(name).map(to_rfc3339),
        sessions: state.operators().session_count(name, now),
    }
}
