//! The output of a scenario: what servers receive, the delivery log, states of queues, incidents.

use super::*;

/// Lines that have not been taken, and what is needed to write the next ones.
pub(super) struct Output {
    start: Instant,
    /// Texts that differ in each run, and their replacements.
    names: Vec<(String, String)>,
    messages: usize,
    /// The part of the delivery log that was read.
    log_bytes: usize,
    /// The last known state of each queue, and each incident.
    states: BTreeMap<String, String>,
    lines: String,
}

impl Output {
    pub(super) fn new() -> Self {
        let (names, states, lines) = Default::default();
        Self { start: clock::now(), names, messages: 0, log_bytes: 0, states, lines }
    }

    pub(super) fn name_server(&mut self, address: SocketAddr, name: &str) {
        self.names.push((format!("127.0.0.1[127.0.0.1]:{}", address.port()), name.to_owned()));
        // Longer ports first, because a shorter one may be their beginning.
        self.names.sort_by_key(|(text, _)| std::cmp::Reverse(text.len()));
    }

    pub(super) fn name_message(&mut self, id: EntryId) {
        self.messages += 1;
        self.names.push((id.to_string(), format!("#{}", self.messages)));
    }

    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    pub(super) fn begin_new_log(&mut self) {
        self.log_bytes = 0;
    }

    pub(super) fn take(&mut self) -> String {
        std::mem::take(&mut self.lines)
    }

    /// Add what has happened since the last call.
    pub(super) fn collect(&mut self, world: &World, activity: &Activity) {
        let log = world.log();
        let new = &log[std::mem::replace(&mut self.log_bytes, log.len())..];
        let mut results: Vec<String> = new.lines().filter_map(result).collect();
        // Failures are logged after they are reported, which the next message does not wait for.
        results.sort();
        let changes = self.changes(world);
        let seconds = (clock::now() - self.start).as_secs();
        let time = format!("{}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
        for line in [activity.take_events(), results, changes].concat() {
            let line = self.names.iter().fold(line, |line, (text, name)| line.replace(text, name));
            self.lines += &format!("    {time} {line}\n");
        }
    }

    fn changes(&mut self, world: &World) -> Vec<String> {
        let queues = world.deliveries.destinations(|_| true).into_iter();
        let troubled = queues.filter(|queue| queue.state != DestinationState::Ok);
        let mut states: BTreeMap<String, String> = troubled
            .map(|queue| {
                (format!("queue {}", queue.domain), format!("{:?}", queue.state).to_lowercase())
            })
            .collect();
        let view = world.cluster.view();
        let after = view.settings().get(settings::incident::AFTER);
        for domain in world.deliveries.domains(&view) {
            let finding = world.deliveries.finding(&view, &domain, after);
            if let Some(mxfleet_state::incidents::Finding::Fails(problem)) = finding {
                states.insert(
                    format!("incident {}", domain.domain()),
                    problem.kind.as_str().to_owned(),
                );
            }
        }
        let before = std::mem::replace(&mut self.states, states.clone());
        let ended = before.keys().filter(|what| !states.contains_key(*what));
        let ended = ended.map(|what| format!("{what}: ok"));
        let changed = states.iter().filter(|(what, state)| before.get(*what) != Some(state));
        changed.map(|(what, state)| format!("{what}: {state}")).chain(ended).collect()
    }
}

/// A line of the delivery log about a recipient, in short.
fn result(line: &str) -> Option<String> {
    let (head, rest) = line.split_once(": to=<")?;
    let field = |name: &str| rest.split_once(name)?.1.split([',', ' ']).next();
    let (id, to) = (head.rsplit(' ').next()?, rest.split_once('>')?.0);
    let text = rest.split_once(" (")?.1.strip_suffix(')')?.split(", no bounce: ").next()?;
    let (relay, status, dsn) = (field("relay=")?, field("status=")?, field("dsn=")?);
    Some(format!("{id} {to} at {relay}: {status} {dsn} ({text})"))
}
