//! The `mxfleet host` commands, which list, change, drain and retire hosts.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::bail;
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::hosts::{DrainPlan, HostCall, HostRow, HostStatus, ScheduledDrainRow, StopRow};
use mxfleet_admin::names::{NameCall, NameRow};
use mxfleet_admin::protocol::Changed;
use mxfleet_base::system::clock::format_exact_time;
use mxfleet_cluster::MemberState;
use mxfleet_fleet::copies::Takeover;
use mxfleet_service::health::{HostHealth, Problem};
use mxfleet_util::UnixTime;

use super::cell::cells;
use super::name::percent;
use super::output::{display_time, pluralize, print_one, sanitize, write_out};
use super::survey::warn_of_tied_domains;
use super::{Output, drain};

/// The pause between two checks of `ok-to-stop --wait`.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(super) fn run(
    call: HostCall,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    match call {
        HostCall::List => list(&client.call(&Call::Host(call))?, output),
        HostCall::Show { .. } => print_one(client.call(&Call::Host(call))?, output, list),
        HostCall::Set { name, addresses, outbound, zone } => {
            let (is_only_zone, is_outbound) =
                (addresses.is_empty() && outbound.is_empty(), addresses.is_empty());
            let set = HostCall::Set { name: name.clone(), addresses, outbound, zone };
            let changed: Changed = client.call(&Call::Host(set))?;
            let names = show(&name, client)?.names;
            let message = match names.is_empty() {
                _ if is_only_zone => format!("zone of {name} changed"),
                _ if is_outbound => format!("outbound addresses of {name} changed"),
                true => format!("addresses of {name} changed; no MX name points to it yet"),
                false => format!(
                    "addresses of {name} changed; DNS will be updated for {} (progress: `mxfleet \
                     name list`)",
                    names.join(", ")
                ),
            };
            output.message(&changed, &message)
        }
        HostCall::Drain { dry_run: true, .. } => {
            print_plan(&client.call(&Call::Host(call))?, output)
        }
        HostCall::Drain { name, starts_at, deadline, watch, dry_run: false } => {
            drain(&name, (starts_at, deadline), watch, yes, client, output)
        }
        HostCall::OkToStop { name, wait_ms } => {
            ok_to_stop(&name, Duration::from_millis(wait_ms.unwrap_or(0)), client, output)
        }
        HostCall::Resume { name } => {
            let was_scheduled = show(&name, client)?.scheduled_drain.is_some();
            let changed: Changed =
                client.call(&Call::Host(HostCall::Resume { name: name.clone() }))?;
            let message = match changed.changed {
                0 => format!("{name} is already in service"),
                _ if was_scheduled => format!("the drain of {name} is canceled"),
                _ => format!("{name} is in service, and its MX names return to it"),
            };
            output.message(&changed, &message)
        }
        HostCall::Retire { name, force } => retire(&name, force, client, output),
    }
}

fn show(name: &str, client: &AdminClient) -> anyhow::Result<HostRow> {
    client.call(&Call::Host(HostCall::Show { name: name.to_owned() }))
}

fn ok_to_stop(
    name: &str,
    wait: Duration,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    let call = Call::Host(HostCall::OkToStop { name: name.to_owned(), wait_ms: None });
    let (start, mut shown) = (Instant::now(), String::new());
    loop {
        let row: StopRow = client.call(&call)?;
        if row.ok {
            return output.message(&row, &format!("{name} can be stopped"));
        }
        let objections = row.objections.join("; ");
        if start.elapsed() >= wait {
            if output == Output::Json {
                output.message(&row, "")?;
            }
            bail!("do not stop {name} now: {objections}");
        }
        if objections != shown {
            eprintln!("mxfleet: waiting: {}", sanitize(&objections));
            shown = objections;
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

fn drain(
    name: &str,
    (starts_at, deadline): (Option<UnixTime>, Option<UnixTime>),
    watch: bool,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    let row = fetch_unless_retired(name, client)?;
    // Skip the warning about MX records that point directly to the host if the fleet has no MX
    // names: the operator then manages all such records.
    let names: Vec<NameRow> = client.call(&Call::Name(NameCall::List { all: false }))?;
    if row.drain.is_none() && !names.is_empty() {
        warn_of_tied_domains(name, yes, client)?;
    }
    let drain =
        HostCall::Drain { name: name.to_owned(), starts_at, deadline, watch, dry_run: false };
    let drain = Call::Host(drain);
    if starts_at.is_some() {
        let changed: Changed = client.call(&drain)?;
        let message = departure_note(&show(name, client)?).unwrap_or_default();
        return output.print_change(&changed, &message);
    }
    if !watch && (output == Output::Json || !std::io::stderr().is_terminal()) {
        let changed: Changed = client.call(&drain)?;
        let message =
            format!("{name} is being drained; `mxfleet host show {name}` shows the progress");
        return output.print_change(&changed, &message);
    }
    // If the host is already draining and no new deadline is given, the command only shows the
    // progress.
    if row.drain.is_none() || deadline.is_some() {
        let changed: Changed = client.call(&drain)?;
        if let Some(warning) = changed.warning {
            eprintln!("warning: {}", sanitize(&warning));
        }
    }
    drain::watch(name, client, output)
}

fn print_plan(plan: &DrainPlan, output: Output) -> anyhow::Result<()> {
    let moves = plan.moves.iter().map(|step| cells![step.name, step.from, step.to]);
    output.table(plan, &["NAME", "FROM", "TO"], moves)?;
    for warning in &plan.warnings {
        eprintln!("warning: {}", sanitize(warning));
    }
    Ok(())
}

fn fetch_unless_retired(name: &str, client: &AdminClient) -> anyhow::Result<HostRow> {
    let row = show(name, client)?;
    match retirement_note(&row) {
        Some(state) => bail!("{state}; `mxfleet host resume {name}` returns it to service"),
        None => Ok(row),
    }
}

/// Describes the state of a retired host, or returns `None` if the host is not retired.
fn retirement_note(row: &HostRow) -> Option<String> {
    let (name, since) = (&row.name, display_time(row.retired.as_ref()?));
    Some(match (row.retired_empty, &row.vote_waits_for) {
        (true, None) => format!("{name} was retired at {since}, is empty and can be switched off"),
        (true, Some(waits_for)) => format!(
            "{name} was retired at {since} and is empty, but is still a voter: keep it running; \
             its vote waits for {waits_for}"
        ),
        (false, _) => format!(
            "{name} was retired by force at {since}; other hosts deliver the mail in its queue \
             that they have copies of"
        ),
    })
}

fn retire(name: &str, force: bool, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let row = fetch_unless_retired(name, client)?;
    if force {
        eprintln!("{}", sanitize(&forced_retirement_warning(&row)));
    }
    let retire = HostCall::Retire { name: name.to_owned(), force };
    let changed: Changed = client.call(&Call::Host(retire))?;
    let row = show(name, client)?;
    let message = match row.vote_waits_for {
        Some(waits_for) if row.answers != MemberState::Down => format!(
            "{name} is retired but still a voter: keep it running until `mxfleet host show {name}` \
             shows that it can be switched off; its vote waits for {waits_for}"
        ),
        _ if row.answers == MemberState::Down => format!("{name} is retired"),
        _ => format!("{name} is retired and can be switched off"),
    };
    output.print_change(&changed, &message)
}

/// Describes what happens to the mail and the MX names of a host that is retired by force.
fn forced_retirement_warning(row: &HostRow) -> String {
    let name = &row.name;
    let mail = match row.drain.as_ref().and_then(|drain| drain.mail_left) {
        Some(left) => format!("{} in the queue of {name}", pluralize(left, "message")),
        None => format!("the queue of {name}"),
    };
    let names: Vec<&str> = row.names.iter().chain(&row.former_names).map(String::as_str).collect();
    let names = match names.is_empty() {
        true => String::new(),
        false => format!("; mail to {} fails until DNS points to another host", names.join(", ")),
    };
    format!(
        "{mail}: other hosts deliver the messages that they have copies of; the others are lost if \
         {name} does not return{names}"
    )
}

fn list(hosts: &Vec<HostRow>, output: Output) -> anyhow::Result<()> {
    let header = ["HOST", "STATE", "HEALTH", "ZONE", "LOAD", "VERSION", "ADDRESSES", "MX NAMES"];
    let total = hosts.iter().map(|host| host.load).sum();
    let rows = hosts.iter().map(|host| {
        cells![
            host.name,
            HostStatus::of(host.state, host.answers, None).as_str(),
            host.health.as_ref().map(HostHealth::status_label),
            host.zone,
            percent(host.load, total),
            host.version,
            Some(&host.addresses),
            Some(names(host))
        ]
    });
    output.table(hosts, &header, rows)?;
    if output == Output::Json {
        return Ok(());
    }
    if hosts.iter().any(|host| !host.former_names.is_empty()) {
        write_out("\n(in parentheses): MX names that have moved away but may still be cached")?;
    }
    let notes = hosts.iter().flat_map(|host| [departure_note(host), queue(host)]).flatten();
    let notes =
        hosts.iter().flat_map(problems).chain(hosts.iter().flat_map(flood_notes)).chain(notes);
    for note in notes.chain(hosts.iter().flat_map(|host| &host.takeovers).map(takeover)) {
        write_out(&sanitize(&format!("\n{note}")))?;
    }
    Ok(())
}

/// Returns a line for each health problem of `host`, with its cause and remedy.
fn problems(host: &HostRow) -> impl Iterator<Item = String> {
    let problems = host.health.iter().flat_map(|health| &health.problems);
    problems.map(|Problem { severity, cause, remedy, .. }| {
        format!("{} is {}: {cause}. {remedy}", host.name, severity.as_str())
    })
}

/// Returns a line for each defense against floods that is active on `host`: load shedding, and
/// deferring guessed recipients.
fn flood_notes(host: &HostRow) -> impl Iterator<Item = String> {
    let name = &host.name;
    let notes = move |health: &HostHealth| {
        let shedding = format!("{name} sheds load: some clients get 421, known senders last");
        let domains = health.attacked_domains.join(", ");
        let attack = format!("{name} defers guessed recipients of {domains}");
        [health.is_shedding_load.then_some(shedding), (!domains.is_empty()).then_some(attack)]
    };
    host.health.iter().flat_map(notes).flatten()
}

/// Describes the mail in the queue of `host`, or returns `None` if the queue is unknown.
fn queue(host: &HostRow) -> Option<String> {
    let queue = host.queue.as_ref()?;
    let lost = match queue.without_copy {
        0 => String::new(),
        count => format!(", {count} without a copy on another host"),
    };
    let messages = pluralize(queue.messages, "message");
    let kept = match queue.kept {
        0 => String::new(),
        count => format!("; it keeps {}", pluralize(count, "failed or quarantined message")),
    };
    Some(format!("{} has {messages} in its queue{lost}{kept}", host.name))
}

fn takeover(row: &Takeover) -> String {
    let Takeover { from, by, at, possible_duplicates, .. } = row;
    let (messages, at) = (pluralize(row.messages, "queued message"), format_exact_time(*at));
    format!("{by} took over {messages} from {from} at {at}; {possible_duplicates} may arrive twice")
}

/// Describes a host that is leaving service: its drain, its retirement, or why it must keep running
/// as a voter.
fn departure_note(host: &HostRow) -> Option<String> {
    if let Some(ScheduledDrainRow { at, notice, waits_for, .. }) = &host.scheduled_drain {
        let (name, at) = (&host.name, display_time(at));
        return Some(match waits_for {
            Some(why) => format!("the drain of {name} is overdue since {at}: {why}"),
            None => format!(
                "the drain of {name} begins at {at}, as notice {notice} says; `mxfleet host \
                 resume {name}` cancels it"
            ),
        });
    }
    if let Some(drain) = &host.drain {
        let deadline = match drain.deadline.as_deref().map(display_time) {
            Some(deadline) if drain.late => format!(", LATE (deadline {deadline})"),
            Some(deadline) => format!(", deadline {deadline}"),
            None => String::new(),
        };
        let (name, since, waits_for) = (&host.name, display_time(&drain.since), &drain.waits_for);
        return Some(format!("{name} has been draining since {since}{deadline}: {waits_for}"));
    }
    let voter = || {
        let (name, waits_for) = (&host.name, host.vote_waits_for.as_ref()?);
        Some(format!("{name} is still a voter: keep it running; its vote waits for {waits_for}"))
    };
    retirement_note(host).or_else(voter)
}

/// Lists the MX names that point to `host`, followed by its former names in parentheses.
fn names(host: &HostRow) -> String {
    let former = host.former_names.iter().map(|name| format!("({name})"));
    host.names.iter().cloned().chain(former).collect::<Vec<_>>().join(" ")
}
