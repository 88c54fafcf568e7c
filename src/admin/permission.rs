//! What each role may do, and how old the state may be that grants it.

use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, Operator, OperatorRole, timers};

use super::Answer;
use super::protocol::ApiError;

/// How long people can still read mail on a host without a quorum. The support desk is needed most
/// during an outage, but the host cannot know whether somebody was removed meanwhile.
const OUTAGE_MAX: Duration = Duration::from_hours(4);

/// What a call, a page or a form needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// It shows customers, domains, hosts or totals.
    Read,
    /// It shows mail, rejected recipients or settings.
    Inspect,
    /// It shows the operators, or what they did.
    Audit,
    /// It helps a customer to set up a domain, which both support and provisioning do.
    Assist,
    /// It helps with a single message, recipient or customer's server.
    Support,
    /// It changes customers or domains.
    Provision,
    /// It changes hosts, MX names, settings, or much mail at once.
    Admin,
    /// It could give strangers control of the fleet, so it needs a host's admin socket.
    Socket,
}

/// Who is at the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum User {
    /// Somebody with a browser.
    Person,
    /// The holder of a token, which can try another host.
    Program,
}

impl Permission {
    /// Whether a role has this permission for the whole fleet. A customer has none.
    pub fn is_granted_to(self, role: &OperatorRole) -> bool {
        use Permission::{Assist, Inspect, Provision, Read, Socket, Support};
        match role {
            OperatorRole::Admin => self != Socket,
            OperatorRole::Support => matches!(self, Read | Inspect | Assist | Support),
            OperatorRole::Provisioning => matches!(self, Read | Assist | Provision),
            OperatorRole::ReadOnly => matches!(self, Read | Inspect),
            OperatorRole::Customer(_) => false,
        }
    }

    /// Whether a customer link has it for its customer. `maker`: the operator who made the link.
    pub fn is_granted_to_link(self, maker: Option<&Operator>) -> bool {
        maker.is_none_or(|operator| self.is_granted_to(&operator.role))
    }

    /// Whether it allows more than looking.
    pub fn is_change(self) -> bool {
        match self {
            Self::Read | Self::Inspect | Self::Audit => false,
            Self::Assist | Self::Support | Self::Provision | Self::Admin | Self::Socket => true,
        }
    }

    /// Whether an outdated state of this age may grant it.
    fn survives(self, user: User, age: Duration) -> bool {
        self == Self::Read || !self.is_change() && user == User::Person && age < OUTAGE_MAX
    }

    /// Wait until this host's state is recent enough to grant it. The caller must read the state
    /// after that.
    pub async fn await_state(self, user: User, cluster: &Cluster) -> Answer<()> {
        let age = wall_time() - cluster.view().last_request_at();
        if self.survives(user, age) { Ok(()) } else { await_quorum(cluster).await }
    }
}

/// Wait until this host's state is current.
pub async fn await_quorum(cluster: &Cluster) -> Answer<()> {
    let is_current = cluster.is_current() || cluster.catch_up(timers::current_for()).await;
    is_current.then_some(()).ok_or_else(no_quorum)
}

pub(crate) fn no_quorum() -> ApiError {
    ApiError::unavailable(
        "this host cannot reach a quorum, so it cannot confirm who has access; nothing was \
         changed. Try another host, or the command line",
    )
}

#[cfg(test)]
mod tests {
    use super::Permission::{Admin, Audit, Inspect, Read, Support};
    use super::*;

    #[test]
    fn an_outdated_state_grants_no_change_and_mail_only_to_people_for_a_while() {
        let granted =
            |user, age| [Read, Inspect, Audit, Support, Admin].map(|one| one.survives(user, age));
        assert_eq!(
            granted(User::Person, Duration::from_hours(3)),
            [true, true, true, false, false]
        );
        assert_eq!(granted(User::Person, OUTAGE_MAX), [true, false, false, false, false]);
        assert_eq!(granted(User::Program, Duration::ZERO), [true, false, false, false, false]);
    }
}
