//! What the passing of time does to the tables.

use super::settings::callout;
use super::{Command, State, certificates, hosts, incidents, migrations, names, recipients};
use crate::clocks::UnixTime;

impl State {
    /// Delete expired rows.
    pub(super) fn sweep(&mut self) {
        let (now, request_time) = (self.clock, self.request_time);
        let (policies, blacklist) = self.blacklist_mut();
        if blacklist.sweep(policies, request_time) {
            let positive = self.settings.get(callout::POSITIVE_LIFETIME);
            let lifetime = positive.max(self.settings.get(callout::NEGATIVE_LIFETIME));
            self.answers.sweep(request_time, lifetime);
            recipients::sweep_known(self);
            self.domains.former.sweep(request_time);
            self.audit.sweep(now);
        }
        let lifetime = self.links().lifetime();
        self.links.sweep(lifetime, now);
        self.operators.sweep(request_time);
        self.incidents.sweep(now);
        incidents::outages::follow(self);
        self.sweep_trace_log();
        self.failovers.sweep(&self.hosts, now);
        self.recipient_lists.tick();
    }

    /// Changes that are due at `now` without a request of an operator.
    pub fn due(&self, now: UnixTime) -> Vec<Command> {
        let mut future = self.clone();
        future.clock = self.clock.max(now);
        let commands = migrations::due(self, now)
            .map(Command::Migration)
            .chain(names::due(self, now).map(Command::Name))
            .chain(hosts::due(self).map(Command::Host))
            .chain(certificates::due(self, now).map(Command::Certificate));
        commands.filter(|command| future.clone().change(0, command).is_ok()).collect()
    }
}
