//! The `mxfleet domain` commands, which list, add, change and remove domains.

use std::path::{Path, PathBuf};

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::domains::{
    DEFAULTS, DomainArgs, DomainCall, DomainFilter, DomainRow, DomainValues, IncidentRow, Observed,
    UncountedRow, WorkaroundRow,
};
use mxfleet_admin::own::explicit_value;
use mxfleet_admin::protocol::{Changed, OnHost};
use mxfleet_admin::queue::{Conditions, QueueCall, QueuesCall};
use mxfleet_base::system::clock::format_time;
use mxfleet_delivery::queue::EntryView;
use mxfleet_service::mx::mta_sts::MtaStsRow;
use mxfleet_state::incidents::{Cause, ProblemKind};
use serde_json::Value;

use super::cell::cells;
use super::confirm::confirm;
use super::output::{display_time, ellipsize, pluralize, print_one, write_out};
use super::{Output, input, onboarding, pagination, queue};

/// The maximum number of allowed or blocked senders that are listed by name. A longer list is shown
/// as a count.
const SENDERS_SHOWN: usize = 5;

pub(super) fn run(
    mut call: DomainCall,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    let message = match &mut call {
        DomainCall::List(filter) => {
            let call =
                |page| Call::Domain(DomainCall::List(DomainFilter { page, ..filter.clone() }));
            return list(
                &pagination::read(client, &filter.page, call, |row: &DomainRow| &row.name)?,
                output,
            );
        }
        DomainCall::Show { .. } => return show(client.call(&Call::Domain(call))?, output),
        DomainCall::Recipients { name, add, remove, second, .. } => {
            if add.is_empty() && remove.is_empty() {
                let recipients: Vec<String> = client.call(&Call::Domain(call))?;
                let rows = recipients.iter().map(|recipient| cells![recipient]);
                return output.table(&recipients, &["RECIPIENT"], rows);
            }
            let done = match (*second, add.is_empty(), remove.is_empty()) {
                (true, false, true) => "moved to the second route",
                (true, true, false) => "moved to the first route",
                (true, _, _) => "moved",
                (false, _, _) => "added or removed",
            };
            let name = name.clone();
            let changed: Changed = client.call(&Call::Domain(call))?;
            let message = format!("{} of {name} {done}", pluralize(changed.changed, "recipient"));
            return output.message(&changed, &message);
        }
        DomainCall::Add(args) => {
            read_recipient_files(args)?;
            format!("domain {} added", args.name)
        }
        DomainCall::Set(args) => {
            read_recipient_files(args)?;
            format!("domain {} changed", args.name)
        }
        DomainCall::Maintenance { name, more, over, .. } => {
            let which =
                if more.is_empty() { name } else { &pluralize(more.len() as u64 + 1, "domain") };
            match over {
                true => format!("the maintenance of {which} is over"),
                false => format!("maintenance of {which} announced: mail waits until it ends"),
            }
        }
        DomainCall::Promote { name, .. } => {
            format!("the second route of {name} is now its only one")
        }
        DomainCall::HandOver { name } => format!("{name} gets the queued mail of earlier owners"),
        DomainCall::Remove { name } => {
            confirm_removal(name, yes, client)?;
            format!("domain {name} removed")
        }
        DomainCall::Onboarding { .. } => return onboarding::run(call, yes, client, output),
    };
    let changed: Changed = client.call(&Call::Domain(call))?;
    output.print_change_or_noop(&changed, &message)
}

fn read_recipient_files(DomainArgs { list, second, .. }: &mut DomainArgs) -> anyhow::Result<()> {
    let is_stdin = |file: &Option<PathBuf>| file.as_deref() == Some(Path::new("-"));
    let is_twice = is_stdin(&list.file) && is_stdin(&second.second_file);
    anyhow::ensure!(!is_twice, "only one list can come from standard input");
    let lines = |file: &Path| input::read(file).map(|it| it.lines().map(str::to_owned).collect());
    list.entries = list.file.as_deref().map(lines).transpose()?;
    second.second_entries = second.second_file.as_deref().map(lines).transpose()?;
    Ok(())
}

fn confirm_removal(name: &str, yes: bool, client: &AdminClient) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    let conditions = Conditions::domain(name.to_owned());
    let queued = QueuesCall::from(QueueCall::List { conditions, after: None, limit: 1 });
    let found = queue::read::<Vec<OnHost<EntryView>>>(client, queued)?;
    let has = match (&found.result[..], &found.problems[..]) {
        ([], []) => return Ok(()),
        ([], _) => "may have",
        _ => "has",
    };
    confirm(yes, &format!("the fleet {has} queued mail to {name}, which will not be delivered"))
}

fn show(domain: DomainRow, output: Output) -> anyhow::Result<()> {
    let Observed { workarounds, ownership, mta_sts_check, uncounted_rejection, .. } =
        domain.observed.clone();
    let uncounted = uncounted_rejection.map(|row| uncounted_rejection_hint(&domain.name, &row));
    print_one(domain, output, list)?;
    if output == Output::Json {
        return Ok(());
    }
    if let Some(ownership) = ownership {
        write_out(&format!("\n{}", ownership.text))?;
        if let Some(record) = ownership.missing_record() {
            write_out(&format!("\n    {record}"))?;
        }
    }
    if let Some(check) = mta_sts_check {
        write_out(&mta_sts(&check))?;
    }
    for WorkaroundRow { server, workaround, expires_in_seconds } in workarounds {
        let hours = expires_in_seconds.div_ceil(3600);
        write_out(&format!(
            "\n{server} does not work as it announces. For another {hours} h: {workaround}"
        ))?;
    }
    uncounted.map_or(Ok(()), |text| write_out(&text))
}

fn uncounted_rejection_hint(
    name: &str,
    UncountedRow { reply, count, silent_hosts }: &UncountedRow,
) -> String {
    let without = match &silent_hosts[..] {
        [] => String::new(),
        hosts => format!(", without {}, which did not answer", hosts.join(", ")),
    };
    format!(
        "\nThe most frequent rejection that does not count for the blacklist ({}{without}):\n\n    \
         {reply}\n\nIf it always means that the recipient does not exist, declare a part of it:\n\n    \
         mxfleet domain set {} --unknown-replies 'PHRASE'",
        pluralize(*count, "time"),
        mxfleet_state::shell_quote(name),
    )
}

fn mta_sts(MtaStsRow { records, problems, waits_for }: &MtaStsRow) -> String {
    let mut lines = Vec::new();
    if !records.is_empty() {
        lines.push("\nIts MTA-STS policy needs these records:\n".to_owned());
        lines.extend(
            records.iter().map(|row| format!("    {} ; {}", row.record, row.status_text())),
        );
    }
    lines.extend(problems.iter().map(|problem| format!("\nWarning: {problem}")));
    lines.extend(
        waits_for.iter().map(|what| format!("\nA change of its MX records must wait for {what}.")),
    );
    lines.join("\n")
}

fn list(domains: &Vec<DomainRow>, output: Output) -> anyhow::Result<()> {
    let header = ["DOMAIN", "CUSTOMER", "SERVER", "ROUTE", "TLS", "OPTIONS"];
    let rows = domains.iter().map(|row| {
        let route = match explicit_value(&row.values.alias_of) {
            Some(target) => Some(format!("alias of {target}")),
            None => explicit_value(&row.values.route).cloned(),
        };
        let (customer, tls) =
            (explicit_value(&row.values.customer), explicit_value(&row.values.tls));
        cells![row.name, customer, server_status(row), route, tls, Some(options(row).join(", "))]
    });
    output.table(domains, &header, rows)
}

fn describe_incident(incident: &IncidentRow) -> String {
    let problem = match incident.problem {
        ProblemKind::Down => "down",
        ProblemKind::RejectsRelay => "rejects us",
        ProblemKind::RejectsRecipients => "rejects good mail",
        ProblemKind::Forbidden => "address not allowed",
        ProblemKind::Loop => "mail loop",
        ProblemKind::Slow => "slow",
        ProblemKind::Incompatible => "lacks TLS or XCLIENT",
        ProblemKind::Certificate => "has no valid certificate",
    };
    let cause = match incident.cause {
        Cause::Path => format!(" for {}", incident.failing_hosts.join(", ")),
        Cause::Host => " (cause: our hosts)".to_owned(),
        Cause::Server => String::new(),
    };
    let (since, reply) = (display_time(&incident.since), ellipsize(&incident.reply, 80));
    format!("{problem}{cause} since {since}: {reply}")
}

/// Describes the open incidents or the maintenance of the domain's servers, or returns `-` if there
/// is neither.
fn server_status(domain: &DomainRow) -> String {
    let Observed { incident, second_incident, .. } = &domain.observed;
    let second = second_incident.iter().map(|it| format!("second route {}", describe_incident(it)));
    let incidents = Vec::from_iter(incident.iter().map(describe_incident).chain(second));
    if !incidents.is_empty() {
        return incidents.join("; ");
    }
    match &domain.observed.maintenance {
        Some(window) => format!(
            "maintenance {} to {}",
            format_time(window.starts_at),
            format_time(window.ends_at)
        ),
        None => "-".to_owned(),
    }
}

/// Returns the domain's options that differ from their defaults and have no column of their own,
/// named as in `domain set`.
fn options(domain: &DomainRow) -> Vec<String> {
    let own = domain.values.unlike(&DEFAULTS);
    let own = DomainValues {
        customer: None,
        route: None,
        alias_of: None,
        tls: None,
        recipients: None,
        second_recipients: None,
        ..own
    };
    // Serializing cannot fail, because the values are only strings, numbers and the like.
    let own = serde_json::to_value(own).unwrap_or_default();
    let options = DomainValues::FIELDS.iter().filter_map(|field| {
        let name = field.replace('_', "-");
        Some(match own.get(field)? {
            Value::Bool(is_on) => format!("{name} {}", if *is_on { "on" } else { "off" }),
            Value::String(text) => format!("{name} {text}"),
            Value::Array(senders) => {
                let senders: Vec<&str> = senders.iter().filter_map(Value::as_str).collect();
                match (senders.len(), field.replace('_', " ")) {
                    (0..=SENDERS_SHOWN, name) => format!("{name} {}", senders.join(" ")),
                    (count, name) => format!("{count} {name}"),
                }
            }
            value @ (Value::Number(_) | Value::Null | Value::Object(_)) => {
                format!("{name} {value}")
            }
        })
    });
    let list = domain.observed.recipient_list.map(|list| match list.patterns {
        0 => format!("{} valid recipients", list.addresses),
        n => format!("{} valid recipients, {}", list.addresses, pluralize(n as u64, "pattern")),
    });
    let source = domain.observed.source.iter().map(|name| format!("source {name}"));
    let second = domain.observed.second_recipient_list.map(|list| {
        let moved = pluralize(list.addresses as u64, "recipient");
        match list.patterns {
            0 => format!("{moved} on the second route"),
            n => format!("{moved} and {} on the second route", pluralize(n as u64, "pattern")),
        }
    });
    source.chain(list).chain(options).chain(second).collect()
}
