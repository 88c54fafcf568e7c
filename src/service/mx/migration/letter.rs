//! Letters to customers about a migration. Pure.

use mxfleet_cluster::{Customer, Migration, MigrationStage, MigrationStep, Survey};

use crate::base::system::clock::timestamp;
use crate::service::customers::mail::{Letter, moment, paragraph};
use crate::service::mx::advice::{MxRecord, as_only_mx, behind_unknown};

/// Domains whose records are listed; the others follow the same pattern.
const DOMAINS_MAX: usize = 500;

/// What a letter is composed from.
pub(super) struct Facts<'a> {
    /// The name of the service.
    pub(super) service: &'a str,
    pub(super) migration: &'a Migration,
    pub(super) customer: &'a Customer,
    pub(super) step: &'a MigrationStep,
    /// The customer's MX names from now on.
    pub(super) names: &'a [String],
    /// The customer's domains whose only MX is the fleet.
    pub(super) domains: &'a [String],
    /// Those whose backup MX it is.
    pub(super) backup_domains: &'a [String],
}

/// The next letter to a customer. Its ID depends on the migration, the round and the customer only,
/// so that a letter that is sent twice is recognized.
pub(super) fn compose(facts: &Facts<'_>) -> Letter {
    let Facts { migration, customer, .. } = facts;
    let date = timestamp(migration.ends_ms).strftime("%Y-%m-%d");
    let (subject, paragraphs) = match () {
        () if migration.is_cancelled() => {
            ("Canceled: change of MX names".to_owned(), cancellation(facts))
        }
        () if has_ended(migration) => {
            ("Action required: change your MX records now".to_owned(), instructions(facts))
        }
        () if is_reminder(facts) => {
            (format!("Reminder: change your MX records by {date}"), instructions(facts))
        }
        () if must_act(facts) => {
            (format!("Action required: change your MX records by {date}"), instructions(facts))
        }
        () => ("Change of MX names: no action required".to_owned(), information(facts)),
    };
    let id = format!("migration-{}.{}.{}", migration.id, migration.rounds, customer.id);
    let body = format!("Dear {},\n\n{}", customer.name, paragraphs.join("\n\n"));
    Letter { subject, id, body }
}

/// The letter to a customer that has to change its MX records.
fn instructions(facts: &Facts<'_>) -> Vec<String> {
    let Facts { service, migration, names, .. } = facts;
    let ends = moment(migration.ends_ms);
    let mut paragraphs = vec![paragraph(&match () {
        () if has_ended(migration) => format!(
            "{service} receives the mail for your domains. The names of some of our mail servers \
             have been removed, and your MX records may still contain one of them."
        ),
        () if is_reminder(facts) => reminder(facts.step.survey, &ends),
        () => format!(
            "{service} receives the mail for your domains. The names of our mail servers are \
             changing. Please change the MX records of your domains by {ends}."
        ),
    })];
    paragraphs.extend(announcement(migration));
    if names.is_empty() {
        let text = "Please reply to this message to get the names for your new MX records.";
        paragraphs.push(text.to_owned());
        return paragraphs;
    }
    paragraphs.extend(changes(facts));
    paragraphs.push(policy(facts));
    paragraphs.push(paragraph(match () {
        () if migration.retire.is_empty() => "Your old MX names keep working.",
        () if has_ended(migration) => "Mail sent to the removed names does not reach you.",
        () => {
            "The old and the new names work until that date. Once the old names are removed, mail \
             sent to them does not reach you."
        }
    }));
    paragraphs
}

fn reminder(survey: Survey, ends: &str) -> String {
    let before = "We wrote to you about a change of our MX names.";
    match survey {
        Survey::Unknown => format!(
            "{before} We could not check your MX records, because your name servers did not \
             answer. If you have not changed the records yet, please do so by {ends}."
        ),
        Survey::Old { .. } | Survey::Moved { .. } | Survey::Elsewhere { .. } => format!(
            "{before} Your MX records still contain a name that will be removed, or mail for you \
             still arrives through one. Please change your MX records by {ends}."
        ),
    }
}

/// The letter to a customer whose MX records stay as they are.
fn information(facts: &Facts<'_>) -> Vec<String> {
    let Facts { service, migration, names, .. } = facts;
    let mut paragraphs = vec![paragraph(&format!(
        "{service} receives the mail for your domains. The names of some of our mail servers are \
         changing. This does not affect your MX records, so you do not have to do anything."
    ))];
    paragraphs.extend(announcement(migration));
    if !names.is_empty() {
        paragraphs.push("Your MX names are:".to_owned());
        paragraphs.push(list(names));
    }
    paragraphs
}

/// How to change MTA-STS policies (RFC 8461 section 8.1).
fn policy(facts: &Facts<'_>) -> String {
    let domains = &facts.step.disallowed_by;
    let which = match domains[..] {
        [] => "If a domain has an MTA-STS policy, change the policy first".to_owned(),
        _ => format!(
            "Important: the MTA-STS policy of {} does not allow these names, or cannot be read. \
             Change it first",
            domains.join(", ")
        ),
    };
    let until = match has_ended(facts.migration) {
        true => "for a week".to_owned(),
        false => format!("until {}", moment(facts.migration.ends_ms)),
    };
    paragraph(&format!(
        "{which}, because senders deliver only to servers that the policy names: add the new names \
         to the policy, change the id in the _mta-sts record, and wait until that record's TTL has \
         passed. Only then change the MX records. Keep the old names in the policy {until}."
    ))
}

/// The operators' reason and the names that are removed.
fn announcement(migration: &Migration) -> Vec<String> {
    let mut paragraphs = Vec::new();
    if !migration.text.is_empty() {
        paragraphs.push(migration.text.clone());
    }
    if !migration.retire.is_empty() {
        paragraphs.push(match has_ended(migration) {
            true => "These names have been removed:".to_owned(),
            false => format!("These names will be removed on {}:", moment(migration.ends_ms)),
        });
        paragraphs.push(list(&migration.retire));
    }
    paragraphs
}

fn cancellation(facts: &Facts<'_>) -> Vec<String> {
    let canceled = "We wrote to you about a change of our MX names. This change has been canceled.";
    if facts.names.is_empty() {
        return vec![paragraph(&format!(
            "{canceled} The new names may stop working. If your MX records contain them, please \
             reply to this message to get other names."
        ))];
    }
    let text = format!(
        "{canceled} If you have not changed your MX records, you do not have to do anything. If \
         you have, please change them back today, because the new names may stop working."
    );
    [paragraph(&text)].into_iter().chain(changes(facts)).collect()
}

fn list(names: &[String]) -> String {
    let lines: Vec<String> = names.iter().map(|name| format!("    {name}")).collect();
    lines.join("\n")
}

/// What to do with the MX records of the customer's domains.
fn changes(facts: &Facts<'_>) -> Vec<String> {
    let Facts { domains, backup_domains, names, .. } = facts;
    let mut paragraphs = Vec::new();
    if backup_domains.is_empty() || !domains.is_empty() {
        let which = if backup_domains.is_empty() { "your" } else { "the following" };
        paragraphs.push(format!("Replace all MX records of {which} domains with these:"));
        paragraphs.push(records(domains, &as_only_mx(names)));
    }
    if !backup_domains.is_empty() {
        paragraphs.push(paragraph(
            "We are the backup MX of the following domains. Keep the MX records of your own mail \
             servers, and replace only those that name our servers. Our preference numbers must be \
             higher than yours; raise them if necessary:",
        ));
        paragraphs.push(records(backup_domains, &behind_unknown(names)));
    }
    paragraphs
}

/// The same MX records for each domain, one a line.
fn records(domains: &[String], records: &[MxRecord]) -> String {
    let of = |owner: String| {
        let records = records.iter();
        records.map(move |(preference, name)| format!("    {owner}IN MX {preference} {name}."))
    };
    if domains.is_empty() {
        return of(String::new()).collect::<Vec<_>>().join("\n");
    }
    let listed = domains.iter().take(DOMAINS_MAX);
    let mut lines: Vec<String> = listed.flat_map(|domain| of(format!("{domain}.  "))).collect();
    if domains.len() > DOMAINS_MAX {
        lines.push(format!("    and so on for {} more domains", domains.len() - DOMAINS_MAX));
    }
    lines.join("\n")
}

fn has_ended(migration: &Migration) -> bool {
    matches!(migration.stage, MigrationStage::Finished { .. })
}

fn must_act(facts: &Facts<'_>) -> bool {
    facts.step.before != facts.names || matches!(facts.step.survey, Survey::Old { .. })
}

/// Whether the customer got an earlier letter.
fn is_reminder(facts: &Facts<'_>) -> bool {
    facts.step.is_notified()
}

#[cfg(test)]
mod tests {
    use mxfleet_cluster::{CustomerStatus, Notified};

    use super::*;

    const MAY_31_2010_MS: u64 = 1_275_264_000_000;
    const ANNOUNCED: MigrationStage = MigrationStage::Announced { at_ms: 0 };
    const NOTIFIED: Notified = Notified::Yes { at_ms: 1 };

    fn list(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    /// A customer with the name `mx1`, before and after a migration that removes it.
    fn step(notified: Notified, survey: Survey) -> MigrationStep {
        let before = list(&["mx1.relay.test"]);
        MigrationStep { before, notified, survey, ..MigrationStep::default() }
    }

    fn letter(
        stage: MigrationStage,
        retire: &[&str],
        step: &MigrationStep,
        names: &[&str],
    ) -> Letter {
        letter_about(stage, retire, step, names, [&["acme.test", "acme.example"], &[]])
    }

    fn letter_about(
        stage: MigrationStage,
        retire: &[&str],
        step: &MigrationStep,
        names: &[&str],
        domains: [&[&str]; 2],
    ) -> Letter {
        let migration = Migration {
            id: 7,
            retire: list(retire),
            introduce: list(&["mx-e.relay.test"]),
            ends_ms: MAY_31_2010_MS,
            text: "mx1 leaves its data center.".to_owned(),
            stage,
            planned_ms: 0,
            notice: None,
            rounds: 2,
            overdue_ms: None,
        };
        let customer = Customer {
            id: "acme".to_owned(),
            name: "Acme".to_owned(),
            contacts: Vec::new(),
            status: CustomerStatus::Active,
        };
        let (names, [domains, backup_domains]) = (&list(names), &domains.map(list));
        let (service, migration, customer) = ("Example Relay", &migration, &customer);
        compose(&Facts { service, migration, customer, step, names, domains, backup_domains })
    }

    fn assert_contains(letter: &Letter, parts: &[&str]) {
        let text = format!("{}\n{}", letter.subject, letter.body);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in parts {
            assert!(words.contains(part), "{part:?} is not in\n{text}");
        }
    }

    #[test]
    fn a_customer_gets_its_own_records_and_the_date() {
        let names = ["mx-e.relay.test", "mx-b.relay.test"];
        let step = step(Notified::No, Survey::Unknown);
        let letter = letter(ANNOUNCED, &["mx1.relay.test"], &step, &names);
        assert_eq!(letter.id, "migration-7.2.acme");
        let parts = [
            "Action required: change your MX records by 2010-05-31 Dear Acme, Example Relay",
            "mx1 leaves its data center.",
            "removed on Monday, 2010-05-31 at 00:00 UTC: mx1.relay.test",
            "acme.test. IN MX 10 mx-e.relay.test. acme.test. IN MX 20 mx-b.relay.test. \
             acme.example. IN MX 10 mx-e.relay.test.",
            "If a domain has an MTA-STS policy, change the policy first",
            "Keep the old names in the policy until Monday, 2010-05-31 at 00:00 UTC.",
            "mail sent to them does not reach you",
        ];
        assert_contains(&letter, &parts);
    }

    #[test]
    fn a_domain_with_a_backup_mx_keeps_its_own_records() {
        let step = step(Notified::No, Survey::Unknown);
        let keep = "Keep the MX records of your own mail servers";
        let ours = "if necessary: backup.test. IN MX 110 mx-e.relay.test.";
        for stage in [ANNOUNCED, MigrationStage::Cancelled { at_ms: 0 }] {
            let about = |domains| letter_about(stage, &[], &step, &["mx-e.relay.test"], domains);
            let backup = about([&[], &["backup.test"]]);
            assert_contains(&backup, &[keep, ours]);
            assert!(!backup.body.contains("Replace all"), "{}", backup.body);
            let only = "following domains with these: acme.test. IN MX 10 mx-e.relay.test. We are";
            assert_contains(&about([&["acme.test"], &["backup.test"]]), &[only, keep, ours]);
        }
    }

    #[test]
    fn domains_with_a_wrong_mta_sts_policy_are_named() {
        let step = step(Notified::No, Survey::Unknown);
        let step = MigrationStep { disallowed_by: list(&["acme.test"]), ..step };
        let letter = letter(ANNOUNCED, &["mx1.relay.test"], &step, &["mx-e.relay.test"]);
        assert_contains(&letter, &["the MTA-STS policy of acme.test does not allow these names"]);
    }

    #[test]
    fn a_customer_that_keeps_its_names_has_nothing_to_do() {
        let step = step(Notified::No, Survey::Unknown);
        let letter = letter(ANNOUNCED, &["mx2.relay.test"], &step, &["mx1.relay.test"]);
        assert_contains(&letter, &["no action required", "Your MX names are: mx1.relay.test"]);
        assert!(!letter.body.contains("IN MX"), "{}", letter.body);
    }

    #[test]
    fn a_reminder_gives_its_reason() {
        for (survey, reason) in [
            (Survey::Old { at_ms: 1 }, "Your MX records still contain a name"),
            (Survey::Moved { at_ms: 1 }, "mail for you still arrives through one"),
            (Survey::Unknown, "your name servers did not answer"),
        ] {
            let step = step(NOTIFIED, survey);
            let letter = letter(ANNOUNCED, &["mx1.relay.test"], &step, &["mx-e.relay.test"]);
            assert_contains(&letter, &["Reminder: change", reason, "acme.test. IN MX 10 mx-e"]);
        }
    }

    #[test]
    fn a_cancellation_lists_the_records_from_before() {
        let (stage, step) =
            (MigrationStage::Cancelled { at_ms: 0 }, step(NOTIFIED, Survey::Unknown));
        let letter = letter(stage, &["mx1.relay.test"], &step, &["mx1.relay.test"]);
        assert_contains(&letter, &["Canceled: change", "acme.test. IN MX 10 mx1.relay.test."]);
        assert!(!letter.body.contains("mx-e"), "{}", letter.body);
    }

    #[test]
    fn a_customer_without_names_is_asked_to_reply() {
        for stage in [ANNOUNCED, MigrationStage::Cancelled { at_ms: 0 }] {
            let step = step(Notified::No, Survey::Unknown);
            let letter = letter(stage, &["mx1.relay.test"], &step, &[]);
            assert_contains(&letter, &["reply to this message to get"]);
            assert!(!letter.body.contains("IN MX"), "{}", letter.body);
        }
    }

    #[test]
    fn old_names_keep_working_if_a_migration_only_adds_names() {
        let step = step(Notified::No, Survey::Unknown);
        let letter = letter(ANNOUNCED, &[], &step, &["mx-e.relay.test"]);
        assert_contains(&letter, &["IN MX 10 mx-e.relay.test.", "Your old MX names keep working."]);
        assert!(!letter.body.contains("removed"), "{}", letter.body);
    }

    #[test]
    fn a_customer_that_was_suspended_until_the_end_must_act_now() {
        let (stage, step) =
            (MigrationStage::Finished { at_ms: 1 }, step(Notified::No, Survey::Unknown));
        let letter = letter(stage, &["mx1.relay.test"], &step, &["mx-e.relay.test"]);
        assert_contains(&letter, &["change your MX records now", "These names have been removed:"]);
        assert!(!letter.body.contains("2010-05-31"), "{}", letter.body);
    }
}
