//! Advances the clock of the replicated state, deletes expired rows, and finds the commands that
//! are due.

use std::time::Duration;

use mxfleet_util::UnixTime;

use crate::settings::callout;
use crate::{
    Command, State, TABLES, certificates, hosts, migrations, names, recipients, reports, schedule,
};

/// How much older than an earlier request a request must be to show that the fleet's time was set
/// back. The leader lets the time of a request differ from its own by five minutes at most.
const CLOCK_SET_BACK_MIN: Duration = Duration::from_mins(15);

impl State {
    /// Advances the state's clock to the time of a request. The clock goes backward only if the
    /// fleet's time was set back.
    pub(super) fn set_clock(&mut self, now: UnixTime) {
        let before = self.clock;
        if now + CLOCK_SET_BACK_MIN > before {
            self.clock = before.max(now);
            return;
        }
        // The hosts' clocks were ahead and have been corrected. Waits that began at a wrong, future
        // time restart now, instead of lasting until that time.
        self.clock = now;
        self.failovers.set_back(now);
        self.hosts.set_back(now);
        self.incidents.set_back(now);
        self.names.iter_mut().for_each(|name| name.set_back(before, now));
        self.mta_sts.set_back(now);
        self.reports.set_back(now);
        self.return_paths.keys_mut().iter_mut().for_each(|key| key.since = key.since.min(now));
    }

    /// Deletes expired rows from the tables.
    pub(super) fn sweep(&mut self) {
        let (now, request_time) = (self.clock, self.request_time);
        let (policies, blacklist) = self.blacklist_mut();
        // The large tables are searched only every few hours, after a full pass of the blacklist.
        if blacklist.sweep(policies, request_time) {
            let positive = self.settings.get(callout::POSITIVE_LIFETIME);
            let lifetime = positive.max(self.settings.get(callout::NEGATIVE_LIFETIME));
            self.answers.sweep(request_time, lifetime);
            recipients::sweep_known(self);
            self.domains.former.sweep(request_time);
            self.sources.sweep(&self.domains, request_time);
            reports::sweep(self);
            self.audit.sweep(now);
        }
        for table in TABLES {
            (table.expire)(self);
        }
    }

    /// Returns the automatic commands that are due at `now` and would succeed, such as the
    /// retirement of a drained host.
    pub fn due_commands(&self, now: UnixTime) -> Vec<Command> {
        let mut future = self.clone();
        future.clock = self.clock.max(now);
        let commands = migrations::due(self, now)
            .map(Command::Migration)
            .chain(schedule::due(self, now).map(Command::Schedule))
            .chain(names::due(self, now).map(Command::Name))
            .chain(hosts::due(self).map(Command::Host))
            .chain(certificates::due(self, now).map(Command::Certificate));
        commands.filter(|command| future.clone().change(command).is_ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::{MINUTE, days};

    use super::*;
    use crate::Request;

    #[test]
    fn the_time_goes_back_only_when_a_clock_was_corrected() {
        let (mut state, now) = (State::default(), UnixTime::EPOCH + days(20_000));
        let times = [now, now - 5 * MINUTE, now + days(365), now + MINUTE];
        let after = |(index, at): (u64, UnixTime)| {
            state.apply(index, &Request::new(index.into(), "test", at, Command::Tick)).unwrap();
            state.changed_at()
        };
        let seen: Vec<_> = (1..).zip(times).map(after).collect();
        assert_eq!(seen, [now, now, now + days(365), now + MINUTE]);
    }
}
