//! The tombstones of pruned rows.

use super::*;
use crate::state::{Command, CustomerCommand, CustomerStatus, DomainCommand, Edit, Route, State};

fn acme() -> SourceRow {
    SourceRow::Customer("acme".into())
}

fn domain() -> SourceRow {
    SourceRow::Domain("acme.test".into())
}

/// A state from which the source `panel` has pruned an account, and the owner of that account.
fn pruned() -> (State, OwnerId) {
    let (id, status, mut state) = ("acme".to_owned(), CustomerStatus::Active, State::default());
    let mut edits = vec![
        CustomerCommand::Add(Customer { name: id.clone(), id, contacts: vec![], status }).into(),
        DomainCommand::Add(Domain::new("acme.test", "acme", Route::Mx)).into(),
    ];
    edits.extend(Edit::replace_recipients("acme", "acme.test", &["jane".to_owned()], 1));
    edits.extend(
        [acme(), domain()].map(|row| Edit::from(SourceCommand::Mark(row, Some("panel".into())))),
    );
    state.try_out(&Command::Batch(edits)).unwrap();
    let owner = state.customers().owner("acme");
    let prune = vec![
        SourceCommand::Remember(domain()).into(),
        DomainCommand::Remove { name: "acme.test".into() }.into(),
        SourceCommand::Remember(acme()).into(),
        CustomerCommand::Remove { id: "acme".into() }.into(),
    ];
    state.try_out(&Command::Batch(prune)).unwrap();
    (state, owner)
}

#[test]
fn a_pruned_account_can_be_restored_once_after_a_snapshot() {
    let ((before, owner), mut state) = (pruned(), State::default());
    before.parts().for_each(|part| state.restore(part));
    assert_eq!(state.sources.bytes, before.sources.bytes);
    assert!(state.sources.removed_domain("acme.test").unwrap().1.unwrap().has("jane"));
    assert_eq!(state.sources.removed_customer("acme").unwrap().1, Some("panel"));
    let restore = SourceCommand::Restore("acme".into()).into();
    state.try_out(&restore).unwrap();
    assert_eq!(state.customers().owner("acme"), owner);
    state.try_out(&CustomerCommand::Remove { id: "acme".into() }.into()).unwrap();
    assert!(state.try_out(&restore).is_err(), "`customer remove` is final");
}

#[test]
fn tombstones_expire() {
    let (State { mut sources, domains, .. }, _) = pruned();
    sources.sweep(&domains, UnixTime::EPOCH + days(6));
    assert!(sources.removed_domain("acme.test").is_some());
    sources.sweep(&domains, UnixTime::EPOCH + days(7));
    assert_eq!((sources.bytes, sources.source_of(&domain())), (0, Some("panel")));
    sources.sweep(&Domains::default(), UnixTime::EPOCH);
    assert_eq!(sources.parts().count(), 0);
}
