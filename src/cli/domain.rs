//! `mxfleet domain`.

use mxfleet_cluster::{Cause, Extensions, ProblemKind};

use super::confirm::confirm;
use super::output::{brief, counted, or_dash, print_one, write_out};
use super::{Output, import, input, onboarding};
use crate::delivery::queue::EntryView;
use crate::interface::admin::call::Call;
use crate::interface::admin::client::AdminClient;
use crate::interface::admin::domains::{
    Blacklisting, DomainCall, DomainRow, DomainSet, RecipientCheck, RecipientFile, ReturnPath,
    WorkaroundRow,
};
use crate::interface::admin::protocol::{Changed, word};
use crate::interface::admin::queue::QueueCall;

/// Allowed and blocked senders that are listed by name.
const SENDERS_SHOWN: usize = 5;

pub(super) fn run(
    mut call: DomainCall,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    let message = match &mut call {
        DomainCall::List => return list(&client.call(&Call::Domain(call))?, output),
        DomainCall::Show { .. } => return show(client.call(&Call::Domain(call))?, output),
        DomainCall::Recipients { name, add, remove, .. } => {
            if add.is_empty() && remove.is_empty() {
                let recipients: Vec<String> = client.call(&Call::Domain(call))?;
                return output.print(&recipients, &["RECIPIENT"], |recipients| {
                    recipients.iter().map(|recipient| vec![recipient.clone()]).collect()
                });
            }
            let name = name.clone();
            let changed: Changed = client.call(&Call::Domain(call))?;
            let message =
                format!("{} of {name} added or removed", counted(changed.changed, "recipient"));
            return output.message(&changed, &message);
        }
        DomainCall::Add { domain, recipients } => {
            read(recipients)?;
            format!("domain {} added", domain.name)
        }
        DomainCall::Set(DomainSet { name, recipients, .. }) => {
            read(recipients)?;
            format!("domain {name} changed")
        }
        DomainCall::Maintenance { name, over: true, .. } => {
            format!("the maintenance of {name} is over")
        }
        DomainCall::Maintenance { name, .. } => {
            format!("maintenance of {name} announced: its mail waits until it ends")
        }
        DomainCall::Remove { name, yes } => {
            confirm_removal(name, *yes, client)?;
            format!("domain {name} removed")
        }
        DomainCall::Onboarding { .. } => return onboarding::run(call, client, output),
        DomainCall::Import { file, .. } => return import::run(file, client, output),
        DomainCall::Commit { .. } => "import applied".to_owned(),
    };
    let changed: Changed = client.call(&Call::Domain(call))?;
    output.changed(&changed, &message)
}

fn read(recipients: &mut RecipientFile) -> anyhow::Result<()> {
    if let Some(file) = &recipients.file {
        recipients.entries = Some(input::read(file)?.lines().map(str::to_owned).collect());
    }
    Ok(())
}

fn confirm_removal(name: &str, yes: bool, client: &AdminClient) -> anyhow::Result<()> {
    let domain = Some(name.to_owned());
    let queued = Call::Queue(QueueCall::List { domain, after: None, limit: 1 });
    if yes || client.call::<Vec<EntryView>>(&queued)?.is_empty() {
        return Ok(());
    }
    confirm(yes, &format!("this host has queued mail to {name}, which will not be delivered"))
}

fn show(domain: DomainRow, output: Output) -> anyhow::Result<()> {
    let without =
        (domain.without != Extensions::default().to_string()).then(|| domain.without.clone());
    let (workarounds, ownership) = (domain.workarounds.clone(), domain.ownership.clone());
    let options = [
        (domain.xclient, "The address of the original client is sent with XCLIENT"),
        (
            domain.proxy_protocol,
            "The address of the original client is sent with the PROXY protocol",
        ),
        (domain.client_certificate, "The hosts present their certificates to the servers"),
    ];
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
    if let Some(extensions) = without {
        write_out(&format!("\nSMTP extensions that are not used: {extensions}"))?;
    }
    for (is_on, what) in options {
        if is_on {
            write_out(&format!("\n{what}"))?;
        }
    }
    for WorkaroundRow { server, workaround, expires_in_seconds } in workarounds {
        let hours = expires_in_seconds.div_ceil(3600);
        write_out(&format!(
            "\n{server} does not work as it announces. For another {hours} h: {workaround}"
        ))?;
    }
    Ok(())
}

fn list(domains: &Vec<DomainRow>, output: Output) -> anyhow::Result<()> {
    let header = ["DOMAIN", "CUSTOMER", "SERVER", "ROUTE", "TLS", "OPTIONS"];
    output.print(domains, &header, |domains| {
        let row = |d: &DomainRow| {
            vec![
                d.name.clone(),
                d.customer.clone(),
                server(d),
                d.route.clone(),
                d.tls.clone(),
                or_dash(Some(&options(d).join(", "))),
            ]
        };
        domains.iter().map(row).collect()
    })
}

/// The incident or maintenance of its servers.
fn server(domain: &DomainRow) -> String {
    if let Some(incident) = &domain.incident {
        let problem = match incident.problem {
            ProblemKind::Down => "down",
            ProblemKind::RejectsRelay => "rejects us",
            ProblemKind::RejectsRecipients => "rejects all recipients",
            ProblemKind::Loop => "mail loop",
            ProblemKind::Slow => "slow",
            ProblemKind::Incompatible => "lacks TLS or XCLIENT",
        };
        let cause = match incident.cause {
            Cause::Path => format!(" for {}", incident.failing_hosts.join(", ")),
            Cause::Host => " (cause: our hosts)".to_owned(),
            Cause::Server => String::new(),
        };
        let (since, reply) = (&incident.since, brief(&incident.reply, 80));
        return format!("{problem}{cause} since {since}: {reply}");
    }
    match &domain.maintenance {
        Some(window) => format!("maintenance {} to {}", window.starts, window.ends),
        None => "-".to_owned(),
    }
}

/// The options that differ from the default.
fn options(domain: &DomainRow) -> Vec<String> {
    let mut options = Vec::new();
    options.extend(domain.connections_max.map(|count| format!("{count} connections")));
    options.extend(domain.copies.as_ref().map(|rule| format!("copies {rule}")));
    if domain.blacklist == Blacklisting::Off {
        options.push("no blacklist".to_owned());
    }
    let threshold = domain.blacklist_threshold.map(|count| count.to_string());
    let own = [
        ("threshold", threshold.as_ref()),
        ("window", domain.blacklist_window.as_ref()),
        ("hold", domain.blacklist_hold.as_ref()),
    ];
    let own = own.into_iter().filter_map(|(name, value)| Some((name, value?)));
    options.extend(own.map(|(name, value)| format!("blacklist {name} {value}")));
    options.extend(domain.recipients.map(|list| match list.patterns {
        0 => format!("{} valid recipients", list.addresses),
        patterns => format!("{} valid recipients, {patterns} patterns", list.addresses),
    }));
    if domain.verify != RecipientCheck::Off {
        options.push(word(domain.verify));
    }
    let filter = [
        ("spam filter", domain.filter.as_ref()),
        ("filter failure", domain.filter_failure.as_ref()),
        ("tag score", domain.tag_score.as_ref()),
        ("reject score", domain.reject_score.as_ref()),
    ];
    let filter = filter.into_iter().filter_map(|(name, value)| Some((name, value?)));
    options.extend(filter.map(|(name, value)| format!("{name} {value}")));
    let senders = [("allowed", &domain.allowed_senders), ("blocked", &domain.blocked_senders)];
    let listed = senders.into_iter().filter(|(_, senders)| !senders.is_empty());
    options.extend(listed.map(|(rule, senders)| match senders.len() {
        0..=SENDERS_SHOWN => format!("{rule} senders {}", senders.join(" ")),
        count => format!("{count} {rule} senders"),
    }));
    if domain.return_path == ReturnPath::Verp {
        options.push("VERP return path".to_owned());
    }
    options.extend(domain.queue_lifetime.as_ref().map(|time| format!("mail is kept for {time}")));
    options
}
