//! The permissions of each role, and how current the replicated state must be to grant them.

use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, timers};
use mxfleet_state::operators::OperatorRole;

use super::Answer;
use super::protocol::ApiError;

/// How long people can still inspect mail on a host without a quorum. The support desk is needed
/// most during an outage, but the host cannot know whether an operator was removed meanwhile.
const STALE_ACCESS_MAX: Duration = Duration::from_hours(4);

/// The permission that an admin call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// The operator may view customers, domains, hosts and totals.
    Read,
    /// The operator may view mail, rejected recipients and settings.
    Inspect,
    /// The operator may view the list of operators and the audit log.
    Audit,
    /// The operator may help a customer to set up a domain, as both support and provisioning do.
    Assist,
    /// The operator may act on a single message, recipient or customer's server.
    Support,
    /// The operator may change customers and domains.
    Provision,
    /// The operator may change hosts, MX names, settings, or many messages at once.
    Admin,
    /// The action could give outsiders control of the fleet, so it requires a host's admin socket.
    Socket,
}

/// Whether a request comes from a person or from a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    /// A person uses a browser.
    Person,
    /// A program uses an API token, and can retry on another host.
    Program,
}

impl Permission {
    /// Returns whether `role` has this permission. A customer has it only for its own data, and
    /// only in the calls that [the table](crate::access::table) opens to customers.
    pub fn is_granted_to(self, role: &OperatorRole) -> bool {
        use Permission::{Admin, Assist, Audit, Inspect, Provision, Read, Support};
        match role {
            OperatorRole::Admin => {
                matches!(self, Read | Inspect | Audit | Assist | Support | Provision | Admin)
            }
            OperatorRole::Support => matches!(self, Read | Inspect | Assist | Support),
            OperatorRole::Provisioning => matches!(self, Read | Assist | Provision),
            OperatorRole::ReadOnly => matches!(self, Read | Inspect),
            OperatorRole::Customer(_) => {
                matches!(self, Read | Inspect | Assist | Support | Provision)
            }
        }
    }

    /// Returns whether this permission allows changes, and not only reading.
    pub fn is_change(self) -> bool {
        match self {
            Self::Read | Self::Inspect | Self::Audit => false,
            Self::Assist | Self::Support | Self::Provision | Self::Admin | Self::Socket => true,
        }
    }

    /// Returns whether an outdated state of the given `age` may still grant this permission to
    /// `user`.
    fn allows_stale_state(self, user: User, age: Duration) -> bool {
        self == Self::Read || !self.is_change() && user == User::Person && age < STALE_ACCESS_MAX
    }

    /// Waits until this host's state is recent enough to grant this permission. The caller must
    /// read the state afterwards.
    pub(super) async fn await_state(self, user: User, cluster: &Cluster) -> Answer<()> {
        let age = wall_time() - cluster.view().last_request_at();
        if self.allows_stale_state(user, age) { Ok(()) } else { await_quorum(cluster).await }
    }
}

/// Waits until a quorum confirms that this host's state is current.
pub(super) async fn await_quorum(cluster: &Cluster) -> Answer<()> {
    let is_current = cluster.is_current() || cluster.catch_up(timers::freshness_period()).await;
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
        let granted = |user, age| {
            [Read, Inspect, Audit, Support, Admin].map(|one| one.allows_stale_state(user, age))
        };
        assert_eq!(
            granted(User::Person, Duration::from_hours(3)),
            [true, true, true, false, false]
        );
        assert_eq!(granted(User::Person, STALE_ACCESS_MAX), [true, false, false, false, false]);
        assert_eq!(granted(User::Program, Duration::ZERO), [true, false, false, false, false]);
    }
}
