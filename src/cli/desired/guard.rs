//! Decides whether a run of `apply` takes place, and without which rows.

use std::fmt::Write as _;

use anyhow::ensure;
use mxfleet_admin::desired::{Harm, HarmedDomain, Key, Table};

use super::super::output::counted;
use super::check::{Check, Plan};
use super::file::{Read, Refusal};

/// Domains that a refusal names.
const NAMED_MAX: usize = 20;

/// Check a file until a plan remains that may take effect. Returns it with the rows that were
/// skipped. `name` is that of the file.
pub(super) fn settle(
    check: &mut Check<'_>,
    file: &mut Read,
    name: &str,
    keep_going: bool,
) -> anyhow::Result<(Plan, Vec<Refusal>)> {
    let mut refusals = Vec::new();
    // Other rows may need a skipped one, so the rest is checked again. Each round skips more.
    loop {
        let (plan, skipped) = (check.run(file)?, check.skipped.len());
        if !plan.problems.is_empty() {
            check.skipped.extend(plan.problems.iter().filter_map(|problem| problem.row.clone()));
            let are_rows = plan.problems.iter().all(|problem| problem.row.is_some());
            ensure!(
                keep_going && are_rows && check.skipped.len() > skipped,
                "nothing was changed: {name} has {}:\n{}",
                counted(plan.problems.len() as u64, "problem"),
                plan.problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
            );
            refusals.extend(plan.problems);
        } else if plan.harm.domains.is_empty() || check.forced.contains(&code(&plan)) {
            return Ok((plan, refusals));
        } else {
            let Harm { whole, outlier, domains } = &plan.harm;
            // One customer must not stop the others, but much harm to several shows a broken source.
            let refused = domains
                .iter()
                .filter(|it| whole.is_none() || outlier.as_ref() == Some(&it.customer));
            check.skipped.extend(refused.clone().flat_map(rows_of));
            ensure!(keep_going && check.skipped.len() > skipped, explain(&plan));
            refusals.extend(refused.map(skip));
            // That customer may only be the one with mail among many that the file has lost.
            check.mode.prune &= whole.is_none();
        }
    }
}

/// Identifies the changes of a plan, so that consent to them is no consent to any others.
fn code(plan: &Plan) -> String {
    let mut hash = crc32fast::Hasher::new();
    plan.items.iter().for_each(|item| hash.update(item.json.as_bytes()));
    format!("run-{:08x}", hash.finalize())
}

/// The rows that may have caused the harm to a domain.
fn rows_of(domain: &HarmedDomain) -> impl Iterator<Item = Key> {
    let names = domain.aliases.iter().chain([&domain.name]);
    let domains = names.map(|name| Key { table: Table::Domain, name: name.clone() });
    domains.chain([Key { table: Table::Customer, name: domain.customer.clone() }])
}

fn skip(HarmedDomain { name, text, .. }: &HarmedDomain) -> Refusal {
    let row = Some(Key { table: Table::Domain, name: name.clone() });
    Refusal {
        line: 0,
        text: format!("{name}: {text}. If that is intended, add --force {name}"),
        row,
    }
}

fn explain(plan: &Plan) -> String {
    let Harm { whole, domains, .. } = &plan.harm;
    let mut text = match whole {
        Some((measure, share)) => {
            format!("nothing was changed: this would reject {share} {measure}:")
        }
        None => "nothing was changed: this would reject most working addresses of a domain:".into(),
    };
    // Writing to a string does not fail.
    for domain in domains.iter().take(NAMED_MAX) {
        _ = write!(text, "\n{}: {}", domain.name, domain.text);
    }
    if domains.len() > NAMED_MAX {
        _ = write!(text, "\nand {}", counted((domains.len() - NAMED_MAX) as u64, "more domain"));
    }
    format!(
        "{text}\nIf the file is complete and this is intended, add --force DOMAIN for each domain, or \
         --force {} for exactly these changes",
        code(plan)
    )
}
