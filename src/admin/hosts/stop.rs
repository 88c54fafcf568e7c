//! Whether a host can be stopped without endangering the quorum or a message.

use mxfleet_cluster::{Member, MemberRole, MemberState};
use mxfleet_state::HostId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::Admin;
use super::super::availability::members;
use super::super::protocol::ApiError;

/// Whether a host can be stopped now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StopRow {
    /// The name of the host that was checked.
    pub name: String,
    /// Whether the host can be stopped safely, which means that `objections` is empty.
    pub ok: bool,
    /// The number of messages that no other running host has; `null` if the host does not answer.
    pub messages_only_here: Option<u64>,
    /// The reasons why the host should keep running.
    pub objections: Vec<String>,
}

pub(super) async fn check(admin: &Admin, name: String) -> Result<StopRow, ApiError> {
    let id = admin.view().hosts().named(&name).map(|host| host.id);
    let id = id.ok_or_else(|| ApiError::no_such("host", &name, "host list"))?;
    let (members, exposure) = tokio::join!(members(admin), admin.copies.count_unreplicated(id));
    let mut objections = Vec::from_iter(quorum_objection(&members?, id));
    objections.extend(match &exposure {
        Ok(0) => None,
        Ok(1) => Some("1 message is on no other running host".to_owned()),
        Ok(count) => Some(format!("{count} messages are on no other running host")),
        Err(why) => Some(format!("it does not report which messages only it has: {why}")),
    });
    Ok(StopRow { name, ok: objections.is_empty(), messages_only_here: exposure.ok(), objections })
}

/// Returns why the current voters would have no quorum without `host`. Unlike a drain, a stop gives
/// no other host the time to become a voter.
fn quorum_objection(members: &[Member], host: HostId) -> Option<String> {
    if members.iter().any(|member| member.state == MemberState::Unknown) {
        return Some("the fleet has no leader".to_owned());
    }
    let voters: Vec<&Member> =
        members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    let (up, down): (Vec<&Member>, Vec<&Member>) = voters
        .iter()
        .filter(|voter| voter.id != host)
        .partition(|voter| voter.state == MemberState::Up);
    let down: Vec<&str> = down.iter().map(|voter| voter.name.as_str()).collect();
    (2 * up.len() <= voters.len()).then(|| match down.as_slice() {
        [] => {
            "the fleet has no quorum without it, because it has fewer than three voters".to_owned()
        }
        [one] => format!("the fleet has no quorum without it, because {one} is down"),
        all => format!("the fleet has no quorum without it, because {} are down", all.join(", ")),
    })
}
