//! Decides whether a run of `apply` may proceed, and which rows it must skip.

use std::fmt::Write as _;

use anyhow::ensure;
use mxfleet_admin::desired::{Harm, HarmedDomain, Key, Table};

use super::super::output::pluralize;
use super::check::{Checker, Plan};
use super::file::{ParsedFile, Refusal};

/// The maximum number of harmed domains that a refusal lists by name.
const NAMED_MAX: usize = 20;

/// Checks the file `name` repeatedly, skipping refused rows if `keep_going` is set, until the
/// remaining plan may be applied. Returns that plan and the reasons for the skipped rows.
pub(super) fn find_safe_plan(
    check: &mut Checker<'_>,
    file: &mut ParsedFile,
    name: &str,
    keep_going: bool,
) -> anyhow::Result<(Plan, Vec<Refusal>)> {
    let mut refusals = Vec::new();
    // Other rows may depend on a skipped row, so the rest is checked again. The loop ends because
    // each round must skip more rows.
    loop {
        let (plan, skipped) = (check.run(file)?, check.skipped.len());
        if !plan.problems.is_empty() {
            check.skipped.extend(plan.problems.iter().filter_map(|problem| problem.row.clone()));
            let are_rows = plan.problems.iter().all(|problem| problem.row.is_some());
            ensure!(
                keep_going && are_rows && check.skipped.len() > skipped,
                "nothing was changed: {name} has {}:\n{}",
                pluralize(plan.problems.len() as u64, "problem"),
                plan.problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
            );
            refusals.extend(plan.problems);
        } else if plan.harm.domains.is_empty() || check.forced.contains(&force_code(&plan)) {
            return Ok((plan, refusals));
        } else {
            let Harm { whole, outlier, domains } = &plan.harm;
            // Harm to one customer must not block the others, so only its rows are skipped. Much
            // harm to several customers indicates a broken source, and stops the run.
            let refused = domains
                .iter()
                .filter(|it| whole.is_none() || outlier.as_ref() == Some(&it.customer));
            check.skipped.extend(refused.clone().flat_map(rows_of));
            ensure!(keep_going && check.skipped.len() > skipped, explain(&plan));
            refusals.extend(refused.map(harm_refusal));
            // Do not prune if the run exceeds the fleet-wide limit: the skipped customer may be
            // merely the one with mail among many that are missing from the file.
            check.mode.prune &= whole.is_none();
        }
    }
}

/// Returns the `--force` code that identifies the changes of `plan`, so that consent to these
/// changes allows no others.
fn force_code(plan: &Plan) -> String {
    let mut hash = crc32fast::Hasher::new();
    plan.items.iter().for_each(|item| hash.update(item.json.as_bytes()));
    format!("run-{:08x}", hash.finalize())
}

/// Returns the keys of the rows that may have caused the harm to `domain`: the domain, its aliases
/// and its customer.
fn rows_of(domain: &HarmedDomain) -> impl Iterator<Item = Key> {
    let names = domain.aliases.iter().chain([&domain.name]);
    let domains = names.map(|name| Key { table: Table::Domain, name: name.clone() });
    domains.chain([Key { table: Table::Customer, name: domain.customer.clone() }])
}

fn harm_refusal(HarmedDomain { name, text, .. }: &HarmedDomain) -> Refusal {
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
        _ = write!(text, "\nand {}", pluralize((domains.len() - NAMED_MAX) as u64, "more domain"));
    }
    format!(
        "{text}\nIf the file is complete and this is intended, add --force DOMAIN for each domain, or \
         --force {} for exactly these changes",
        force_code(plan)
    )
}
