//! Calls about the operators of the web console, and the tokens of the HTTP API.

use clap::Subcommand;
use mxfleet_cluster::{Operator, OperatorCommand, OperatorRole, settings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Admin;
use super::answer::answers;
use super::protocol::{ApiError, CallOptions, Changed};
use super::time::{parse, render};
use crate::base::system::clock::wall_ms;
use crate::base::system::secret::Secret;

/// Calls about operators.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum OperatorCall {
    /// Add an operator, and print a token for the web console and the HTTP API
    #[command(after_help = "Roles:\n  \
        admin          everything except operators, backups, and the members and CA of the \
        fleet\n  \
        support        find mail, retry and release it, unblock recipients, test servers\n  \
        customer:ID    only the HTTP API, for what belongs to this customer\n\n\
        Examples:\n  \
        mxfleet operator add jane --role support\n  \
        mxfleet operator add billing --role customer:acme --expires 365d")]
    Add {
        /// Name of the person or program, as in the audit log
        name: String,
        /// What the operator may do: admin, support or customer:ID
        #[arg(long)]
        role: String,
        /// When the token expires: 30d (from now), YYYY-MM-DD or YYYY-MM-DDTHH:MM:SSZ
        #[arg(long = "expires", value_name = "TIME", value_parser = parse)]
        expires_ms: Option<u64>,
    },
    /// List all operators and their roles
    List,
    /// Remove an operator. The token becomes invalid on all hosts at once
    Remove {
        /// Name of the operator
        name: String,
    },
}

/// An operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperatorRow {
    /// Its name.
    pub name: String,
    /// `admin`, `support` or `customer:ID`.
    pub role: String,
    /// When it was added.
    pub added: String,
    /// When its token expires.
    pub expires: Option<String>,
}

/// A new operator. The token is returned only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewOperatorRow {
    /// Its name.
    pub name: String,
    /// The secret for the HTTP API.
    pub token: String,
    /// The login link to the web console; only its path if `console.url` is not set. A customer's
    /// token has none.
    pub link: Option<String>,
}

answers! {
    OperatorCall(admin: &Admin, options: &CallOptions);
    List => Vec<OperatorRow> = admin.view().operators().iter().map(row).collect();
    Remove { name } => Changed = admin.change(OperatorCommand::Remove { name }, options).await?;
    Add { name, role, expires_ms } => NewOperatorRow = {
        let role = parse_role(&role)?;
        if expires_ms.is_some_and(|expires_ms| expires_ms <= wall_ms()) {
            return Err(ApiError::invalid("the token would have expired already"));
        }
        let secret = Secret::new()
            .ok_or_else(|| ApiError::unavailable("the system provides no random bytes"))?;
        let has_console = !matches!(role, OperatorRole::Customer(_));
        let token = secret.hash();
        let add = OperatorCommand::Add { name: name.clone(), role, token, expires_ms };
        admin.propose(add, options).await?;
        let (token, state) = (secret.reveal(), admin.view());
        let url = state.settings().get(settings::console::URL).unwrap_or_default();
        let link = has_console.then(|| format!("{url}/login/{token}"));
        NewOperatorRow { name, token, link }
    };
}

fn parse_role(text: &str) -> Result<OperatorRole, ApiError> {
    match (text, text.split_once(':')) {
        ("admin", _) => Ok(OperatorRole::Admin),
        ("support", _) => Ok(OperatorRole::Support),
        (_, Some(("customer", id))) => Ok(OperatorRole::Customer(id.to_owned())),
        _ => Err(ApiError::invalid(format!(
            "{} is not a role; roles are admin, support and customer:ID",
            text.escape_debug()
        ))),
    }
}

fn row(operator: &Operator) -> OperatorRow {
    OperatorRow {
        name: operator.name.clone(),
        role: match &operator.role {
            OperatorRole::Admin => "admin".to_owned(),
            OperatorRole::Support => "support".to_owned(),
            OperatorRole::Customer(id) => format!("customer:{id}"),
        },
        added: render(operator.added_ms),
        expires: operator.expires_ms.map(render),
    }
}
