//! The part of the replicated state that anybody may see.

use std::sync::Arc;

use mxfleet_service::customers::mail::{are_notifications_on, are_replies_read};
use mxfleet_service::customers::onboarding::DeliveryHosts;
use mxfleet_state::State;
use mxfleet_state::availability::Availability;
use mxfleet_state::hosts::{Host, Hosts};
use mxfleet_state::names::NamesView;
use mxfleet_state::notices::Notices;
use mxfleet_state::settings::Settings;
use mxfleet_util::UnixTime;

use crate::hosts::ServiceState;

/// The tables that describe the service itself, from which the public pages are built. It has no
/// customers, domains or recipients.
#[derive(Clone)]
pub struct PublicView(pub(super) Arc<State>);

impl From<Arc<State>> for PublicView {
    fn from(state: Arc<State>) -> Self {
        Self(state)
    }
}

impl PublicView {
    pub fn settings(&self) -> &Settings {
        self.0.settings()
    }

    pub fn hosts(&self) -> &Hosts {
        self.0.hosts()
    }

    pub fn names(&self) -> NamesView<'_> {
        self.0.names()
    }

    pub fn notices(&self) -> &Notices {
        self.0.notices()
    }

    pub fn availability(&self) -> &Availability {
        self.0.availability()
    }

    /// Returns when the state last changed.
    pub fn changed_at(&self) -> UnixTime {
        self.0.changed_at()
    }

    pub fn service_state(&self, host: &Host) -> ServiceState {
        ServiceState::of(&self.0, host)
    }

    /// Returns whether other hosts deliver the mail of `host`.
    pub fn is_lost(&self, host: &Host) -> bool {
        self.0.losses().epoch(host.id).is_some()
    }

    /// Returns the addresses from which the fleet delivers mail.
    pub fn delivery_hosts(&self, now: UnixTime) -> DeliveryHosts {
        DeliveryHosts::of(&self.0, now)
    }

    /// Returns whether the fleet sends mail to customers, which includes login links.
    pub fn sends_notifications(&self) -> bool {
        are_notifications_on(&self.0)
    }

    /// Returns whether somebody reads the replies to that mail.
    pub fn are_replies_read(&self) -> bool {
        are_replies_read(&self.0)
    }
}
