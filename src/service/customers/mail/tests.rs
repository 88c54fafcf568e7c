//! The built-in templates, and what becomes of an operator's files.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use mxfleet_state::incidents::ProblemKind;

use super::examples::draft;
use super::variables::{DomainRecords, MxVariables};
use super::*;

const PROBLEMS: [ProblemKind; 8] = [
    ProblemKind::Down,
    ProblemKind::RejectsRelay,
    ProblemKind::RejectsRecipients,
    ProblemKind::Slow,
    ProblemKind::Loop,
    ProblemKind::Incompatible,
    ProblemKind::Certificate,
    ProblemKind::Forbidden,
];

/// The example of `kind`, with every optional variable set.
fn fullest(kind: NotificationKind) -> Draft {
    let mut draft = draft(kind);
    match &mut draft.variables.facts {
        KindVariables::Migration(facts) => {
            facts.domains.push(DomainRecords { is_backup: true, ..facts.domains[0].clone() });
            facts.unchecked_domains = facts.domains.clone();
            facts.mta_sts_domains = vec!["customer.example".to_owned()];
            facts.more_domains = 1;
        }
        KindVariables::Incident(facts) => {
            facts.problems = PROBLEMS.map(ProblemKind::as_str).to_vec();
            let first = facts.incidents.remove(0);
            for problem in &facts.problems {
                facts.incidents.push(variables::Incident { problem, ..first.clone() });
            }
            (facts.more_domains, facts.is_partial) = (1, true);
        }
        KindVariables::IncidentEnded { more_domains, .. } => *more_domains = 1,
        KindVariables::Addresses { .. }
        | KindVariables::LoginLink { .. }
        | KindVariables::Report(_) => {}
    }
    draft
}

/// The example of `kind`, with every optional variable empty.
fn emptiest(kind: NotificationKind) -> Draft {
    let mut draft = draft(kind);
    (draft.variables.site_url, draft.variables.replies_are_read) = (String::new(), false);
    if let KindVariables::Incident(facts) = &mut draft.variables.facts {
        facts.addresses.clear();
    }
    if let KindVariables::Report(facts) = &mut draft.variables.facts {
        (facts.link, facts.quarantined, facts.failed, facts.problems) = Default::default();
    }
    if let KindVariables::Migration(facts) = &mut draft.variables.facts {
        facts.reason.clear();
        facts.domains.clear();
        (facts.old_names, facts.new_names, facts.names) = Default::default();
    }
    draft
}

/// A folder in which `template` replaces that of `kind`.
fn with_file(kind: NotificationKind, template: &[u8]) -> (tempfile::TempDir, Templates) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join(format!("{}.txt", kind.name())), template).unwrap();
    let templates = Templates { dir: Some(folder.path().to_owned()) };
    (folder, templates)
}

#[test]
fn built_in_templates_work_with_all_variables_and_have_short_lines() {
    for kind in NotificationKind::all() {
        assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
        for draft in [draft(kind), fullest(kind), emptiest(kind)] {
            let body = Templates::default().fill(&draft).unwrap().body;
            let is_short = body.lines().all(|line| line.chars().count() <= 78);
            assert!(is_short && !body.contains("\n\n\n"), "{kind:?}:\n{body}");
        }
    }
}

#[test]
fn a_broken_file_is_named_with_its_line_and_the_built_in_text_is_sent() {
    let kind = NotificationKind::Migration;
    let endless = "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}";
    let bodies = [
        ("Hi\n{{ customer", ", line 4: syntax error"),
        ("{% for d in domains %}\n{{ d.nmae }}{% endfor %}", ", line 4: no such variable, field"),
        ("{{ customer|shout }}", ", line 3: unknown filter"),
        ("{{ customer|date }}", ", line 3: invalid operation"),
        ("{% include '/etc/passwd' %}", ", line 3: syntax error"),
        (endless, ", line 3: the template takes too many steps"),
        ("{{ 'x' * 2000000 }}", ": the notification would be longer than 1 MiB"),
    ];
    let bodies = bodies.map(|(body, error)| (format!("Subject: s\n\n{body}").into_bytes(), error));
    for (template, expected) in bodies.into_iter().chain([
        (b"Hello".to_vec(), ", line 1: a notification must begin with `Subject: `"),
        (b"Subject:\n\nHello".to_vec(), ", line 1: the subject must have"),
        (b"Subject: s\nBcc: spy@evil.test\n\nHello".to_vec(), ", line 1: an empty line and"),
        (b"Subject: s\n\nGr\xfc\xdfe".to_vec(), ": line 3 is not valid UTF-8"),
    ]) {
        let (_folder, templates) = with_file(kind, &template);
        let [problem] = &templates.problems()[..] else { panic!("{expected}") };
        assert!(problem.contains(&format!("/migration.txt{expected}")), "{problem}");
        let sent = templates.notification(&draft(kind)).unwrap();
        assert!(sent.subject.starts_with("Action required"), "{expected}");
    }
}

#[test]
fn a_login_link_without_its_link_and_an_open_or_missing_folder_are_problems() {
    let (folder, templates) = with_file(NotificationKind::LoginLink, b"Subject: s\n\nHello");
    assert!(templates.problems()[0].ends_with("the text must contain {{ link }}"));
    std::fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();
    assert!(templates.problems()[0].contains("everybody can write"));
    drop(folder);
    assert!(templates.problems()[0].starts_with("notifications.template_dir: "));
}

#[test]
fn the_built_in_text_replaces_a_template_that_fails_for_one_customer() {
    let template = b"Subject: Hallo {{ customer }}\r\n\r\nBis {{ ends|date('%d.%m.%Y') }}";
    let (_folder, templates) = with_file(NotificationKind::Migration, template);
    let mut draft = draft(NotificationKind::Migration);
    let notification = templates.notification(&draft).unwrap();
    assert_eq!(
        (&*notification.subject, &*notification.body),
        ("Hallo Example Inc.", "Bis 31.05.2030\n")
    );
    draft.variables.customer = "Evil\r\nBcc: spy@evil.test".to_owned();
    assert!(templates.notification(&draft).unwrap().subject.starts_with("Action required"));
}

#[test]
fn the_longest_notification_is_within_the_limits() {
    let mut draft = fullest(NotificationKind::Migration);
    let KindVariables::Migration(facts) = &mut draft.variables.facts else { panic!("{draft:?}") };
    let (name, is_backup) = ("x".repeat(253), true);
    let records = vec![MxVariables { preference: 10, name: name.clone() }];
    facts.domains = vec![DomainRecords { name, is_backup, records }; 1000];
    assert!(Templates::default().fill(&draft).unwrap().body.len() > 500_000);
}
