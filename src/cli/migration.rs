//! The `mxfleet migration` commands, which plan, announce and finish a change of customers' MX
//! names.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::migrations::{
    FinishRow, MigrationCall, MigrationCustomerRow, MigrationRow, MigrationState, MxRecords,
    NotificationState,
};
use mxfleet_admin::protocol::{Changed, serialized_name};
use mxfleet_state::abbreviated_list;

use super::Output;
use super::cell::cells;
use super::name::print_loads;
use super::output::{display_time, pluralize, sanitize, write_json, write_out};
use super::survey::with_progress;

/// The maximum number of customers that are listed without `--all`.
const SHOWN_MAX: usize = 10;
/// The maximum number of suspended customers that `migration finish` names in its message.
const SUSPENDED_SHOWN_MAX: usize = 10;

pub(super) fn run(call: MigrationCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let message = match &call {
        MigrationCall::Plan { all, .. } => {
            let all = *all;
            return show(&with_progress(client, &Call::Migration(call))?, all, output);
        }
        MigrationCall::Status { all } => {
            let all = *all;
            return show(&client.call(&Call::Migration(call))?, all, output);
        }
        MigrationCall::Finish { .. } => {
            let row: FinishRow = with_progress(client, &Call::Migration(call))?;
            let message = format!(
                "the old MX names are removed from DNS{}",
                suspended_warning(&row.left_out)
            );
            let warnings = row.warnings.iter().map(|warning| format!("\nwarning: {warning}"));
            return output.message(&row, &(message + &warnings.collect::<String>()));
        }
        MigrationCall::Announce => {
            "announced; customers learn of it when the new names are in DNS and accept mail \
             (progress: `mxfleet migration status`)"
        }
        MigrationCall::Remind => {
            "customers that have not changed their MX records will receive a reminder"
        }
        MigrationCall::Cancel => {
            // An error of the status call is ignored: if there is no migration, the cancel call
            // below reports that.
            let status = Call::Migration(MigrationCall::Status { all: false });
            match client.call::<MigrationRow>(&status).is_ok_and(|row| row.rounds == 0) {
                true => "the plan is deleted; nobody had been notified",
                false => {
                    "canceled; customers that had to change their MX records are notified by mail"
                }
            }
        }
    };
    let changed: Changed = with_progress(client, &Call::Migration(call))?;
    output.message(&changed, message)
}

/// Returns the warning about suspended customers that may still use the old MX names, or an empty
/// string if there are none.
fn suspended_warning(customers: &[String]) -> String {
    if customers.is_empty() {
        return String::new();
    }
    let shown = customers.iter().take(SUSPENDED_SHOWN_MAX).cloned().collect::<Vec<_>>().join(", ");
    let more = if customers.len() > SUSPENDED_SHOWN_MAX { ", ..." } else { "" };
    format!(
        "; {} ({shown}{more}) may still use them. They are notified when they are resumed, and \
         lose mail until they change their MX records (`mxfleet migration status` lists them)",
        pluralize(customers.len() as u64, "suspended customer")
    )
}

fn show(row: &MigrationRow, all: bool, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    write_out(&sanitize(&summary(row)))?;
    if !row.wildcards.is_empty() {
        write_out(&sanitize(&format!(
            "warning: subdomains of {} with MX records of their own cannot be checked; ask these \
             customers yourself\n",
            abbreviated_list(&Vec::from_iter(row.wildcards.iter().map(String::as_str)))
        )))?;
    }
    print_loads(&row.loads, output)?;
    if !row.rebalance.is_empty() {
        let moves = row.rebalance.iter().map(|step| format!("{} to {}", step.name, step.to));
        write_out(&sanitize(&format!(
            "\nto balance the load afterwards, `mxfleet name rebalance` would move {}; customers \
             need not change anything for that",
            moves.collect::<Vec<_>>().join(", ")
        )))?;
    }
    let needs_attention = |customer: &MigrationCustomerRow| {
        customer.must_act != Some(false)
            || customer.why.is_some()
            || !customer.disallowed_by.is_empty()
    };
    let customers = row.customers.iter().filter(|customer| all || needs_attention(customer));
    let customers: Vec<&MigrationCustomerRow> = customers.collect();
    if !customers.is_empty() {
        write_out("")?;
        print_customers(&customers, all, output)?;
    }
    print_unreached(&customers, all)?;
    if row.state == MigrationState::Planned {
        write_out(
            "\nnext: `mxfleet notification preview migration` and `mxfleet notification dkim`, then \
             `mxfleet migration announce`",
        )?;
    }
    Ok(())
}

/// Prints the customers that the notification did not reach, whom the operator must contact in
/// another way.
fn print_unreached(customers: &[&MigrationCustomerRow], all: bool) -> anyhow::Result<()> {
    let line = |row: &&MigrationCustomerRow| {
        let why = match row.notified {
            NotificationState::NoContact => "it has no contact".to_owned(),
            state => format!("{}: {}", serialized_name(state), row.reply.as_ref()?),
        };
        Some(format!("  {}: {why}", row.customer))
    };
    let mut lines: Vec<String> = customers.iter().filter_map(line).collect();
    if lines.is_empty() {
        return Ok(());
    }
    let heading = format!("{} not reached", pluralize(lines.len() as u64, "customer"));
    lines.truncate(if all { usize::MAX } else { SHOWN_MAX });
    write_out(&sanitize(&format!(
        "\n{heading}; correct the contacts, and run `mxfleet migration remind`:\n{}",
        lines.join("\n")
    )))
}

/// Summarizes a migration: its state, its names, and counts of customers by progress.
fn summary(row: &MigrationRow) -> String {
    let count = |matches: &dyn Fn(&MigrationCustomerRow) -> bool| {
        row.customers.iter().filter(|customer| matches(customer)).count()
    };
    let notified = |state| count(&|customer| customer.notified == state);
    let records = |state| count(&|customer| customer.records == state);
    let mut lines = vec![format!("migration {} is {}", row.id, serialized_name(row.state))];
    if !row.retire.is_empty() {
        lines.push(format!("old names: {}; {}", row.retire.join(", "), fate_of_old_names(row)));
    }
    if !row.introduce.is_empty() {
        lines.push(format!("new names: {}", row.introduce.join(", ")));
    }
    let moves = count(&|customer| customer.must_act == Some(true));
    let all = pluralize(row.customers.len() as u64, "customer");
    lines.push(format!("{moves} of {all} must change their MX records"));
    let unknown = count(&|customer| customer.must_act.is_none());
    if unknown > 0 {
        lines.push(format!(
            "{} could not be checked (`mxfleet survey` lists the domains); they get an email",
            pluralize(unknown as u64, "customer")
        ));
    }
    lines.push(format!(
        "emails: {} sent, {} failed, {} queued, {} not sent yet, {} customers without a contact",
        notified(NotificationState::Sent),
        notified(NotificationState::Failed),
        notified(NotificationState::Queued) + notified(NotificationState::Deferred),
        notified(NotificationState::NotYet),
        notified(NotificationState::NoContact),
    ));
    if let Some(at) = &row.reminder {
        lines.push(format!("customers that have not moved get a reminder at {}", display_time(at)));
    }
    lines.push(format!(
        "MX records: {} without old names, {} with old names, {} without our names, {} unknown",
        records(MxRecords::Moved),
        records(MxRecords::Old),
        records(MxRecords::Elsewhere),
        records(MxRecords::Unknown),
    ));
    let wrong = records(MxRecords::Wrong);
    if wrong > 0 {
        lines.push(format!("{wrong} more have no old name, but not the advised MX records"));
    }
    let disallowed = count(&|customer| !customer.disallowed_by.is_empty());
    if disallowed > 0 {
        lines.push(format!(
            "MTA-STS: {} with a policy that does not allow the new names or cannot be read",
            pluralize(disallowed as u64, "customer")
        ));
    }
    let breaks = count(&|customer| customer.would_break);
    if matches!(row.state, MigrationState::Planned | MigrationState::Announced) {
        let breaks = pluralize(breaks as u64, "customer");
        lines.push(format!("{breaks} would lose mail if the old names were removed now"));
    }
    lines.extend(row.holds.iter().map(|hold| format!("the old names must stay while {hold}")));
    let left_out = count(&would_lose_mail_on_resume);
    if left_out > 0 {
        lines.push(format!(
            "{} would lose mail when resumed; they are notified then, and do not delay the \
             removal",
            pluralize(left_out as u64, "suspended customer")
        ));
    }
    lines.extend(
        row.waits_for.as_ref().map(|waits_for| format!("emails are waiting for {waits_for}")),
    );
    lines.join("\n") + "\n"
}

fn fate_of_old_names(row: &MigrationRow) -> String {
    match row.state {
        _ if row.is_overdue => {
            format!("still in DNS, overdue since {}", display_time(&row.ends))
        }
        MigrationState::Planned | MigrationState::Announced => {
            format!("to be removed at {}", display_time(&row.ends))
        }
        MigrationState::Finished => "removed".to_owned(),
        MigrationState::Canceled => "kept".to_owned(),
    }
}

/// Describes the state of a customer's MX records and MTA-STS policies, for a table cell.
fn records(customer: &MigrationCustomerRow) -> String {
    let records = match customer.records {
        MxRecords::Moved => "no old names",
        MxRecords::Old => "old names",
        MxRecords::Wrong => "wrong records",
        MxRecords::Elsewhere => "not our names",
        MxRecords::Unknown => "unknown",
    };
    match customer.disallowed_by.join(" ") {
        domains if domains.is_empty() => records.to_owned(),
        domains => format!("{records}; wrong or unreadable MTA-STS policy: {domains}"),
    }
}

fn would_lose_mail_on_resume(customer: &MigrationCustomerRow) -> bool {
    customer.suspended && customer.why.is_some()
}

fn print_customers(
    customers: &[&MigrationCustomerRow],
    all: bool,
    output: Output,
) -> anyhow::Result<()> {
    let shown_max = if all { usize::MAX } else { SHOWN_MAX };
    let header = ["CUSTOMER", "NAMES", "NEW NAMES", "NOTIFIED", "MX RECORDS", "WOULD LOSE MAIL"];
    let rows = customers.iter().take(shown_max).map(|row| {
        let notified = serialized_name(row.notified);
        cells![row.customer, row.before, row.after, notified, records(row), row.why]
    });
    output.table(customers, &header, rows)?;
    if customers.len() > shown_max {
        let more = customers.len() - shown_max;
        write_out(&format!("{more} more; `mxfleet migration status --all` shows every customer"))?;
    }
    Ok(())
}
