//! Templates: what is refused, and what becomes of the others.

use mxfleet_cluster::{Command, NotificationCommand};

use super::variables::{DomainRecords, Record};
use super::*;

fn draft(kind: NotificationKind, case: usize) -> Draft {
    Draft {
        kind,
        migration: None,
        id: "i".to_owned(),
        variables: examples::template_test_cases(kind)[case].clone(),
    }
}

#[test]
fn built_in_templates_pass_the_check_and_have_short_lines() {
    for kind in NotificationKind::all() {
        assert_eq!(check_template(kind, kind.built_in_template()), Ok(()), "{kind:?}");
        assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
        for case in 0..3 {
            let body = draft(kind, case).fill(kind.built_in_template()).unwrap().body;
            let is_short = body.lines().all(|line| line.chars().count() <= 78);
            assert!(is_short && !body.contains("\n\n\n"), "{kind:?}:\n{body}");
        }
    }
}

#[test]
fn a_template_with_an_error_is_refused_with_its_line() {
    let endless = "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}";
    for (body, expected) in [
        ("Hi\n{{ customer", "line 4: syntax error"),
        ("custom\n{% if false %}\n{{ custom }}{% endif %}", "line 5: there is no variable custom;"),
        ("{% for d in domains %}\n{{ d.nmae }}{% endfor %}", "line 4: no such variable, field"),
        ("{{ domains[0].name }}", "line 3: no such variable, field or entry"),
        ("{{ customer|shout }}", "line 3: unknown filter"),
        ("{{ customer|date }}", "line 3: invalid operation"),
        ("{% include '/etc/passwd' %}", "line 3: syntax error"),
        (endless, "line 3: the template takes too many steps"),
        ("{{ 'x' * 99000000 }}", "line 3: the template takes too many steps"),
        ("{{ 'x' * 2000000 }}", "longer than 1 MiB"),
        (&"x".repeat(40_000), "at most 32 KiB"),
    ] {
        let error = check_template(NotificationKind::Migration, &format!("Subject: s\n\n{body}"));
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{body}: {error}");
    }
    for (template, expected) in [
        ("Hello", "line 1: a notification must begin with `Subject: `"),
        ("Subject:\n\nHello", "the subject must have"),
        ("Subject: s\nBcc: spy@evil.test\n\nHello", "no other header fields"),
        ("Subject: s {{ reason }}\n\nHello", "no other header fields"),
    ] {
        let error = check_template(NotificationKind::Migration, template).unwrap_err().to_string();
        assert!(error.contains(expected), "{template}: {error}");
    }
    let error = check_template(NotificationKind::LoginLink, "Subject: s\n\nHello").unwrap_err();
    assert_eq!(error.to_string(), "the text must contain {{ link }}");
}

#[test]
fn the_built_in_text_replaces_a_template_that_fails_for_one_customer() {
    let template = "Subject: Hallo {{ customer }}\n\nBis {{ ends|date('%d.%m.%Y') }}";
    let (name, template) = ("migration".to_owned(), Some(template.to_owned()));
    let mut state = State::default();
    state.try_out(&Command::Notification(NotificationCommand::Set { name, template })).unwrap();
    let mut draft = draft(NotificationKind::Migration, 0);
    let notification = draft.notification(&state).unwrap();
    assert_eq!(
        (&*notification.subject, &*notification.body),
        ("Hallo Example Inc.", "Bis 31.05.2030\n")
    );
    draft.variables.customer = "Evil\r\nBcc: spy@evil.test".to_owned();
    assert!(draft.notification(&state).unwrap().subject.starts_with("Action required"));
}

#[test]
fn the_longest_notification_is_within_the_limits() {
    let mut draft = draft(NotificationKind::Migration, 1);
    let KindVariables::Migration(facts) = &mut draft.variables.facts else { panic!("{draft:?}") };
    let (name, is_backup) = ("x".repeat(253), true);
    let records = vec![Record { preference: 10, name: name.clone() }];
    facts.domains = vec![DomainRecords { name, is_backup, records }; 1000];
    assert!(draft.notification(&State::default()).unwrap().body.len() > 500_000);
}
