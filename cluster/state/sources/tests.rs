//! Who has a row, the tombstones of pruned rows, and the budget of a source.

use mxfleet_util::duration::SECOND;

use super::*;
use crate::customers::{CustomerCommand, CustomerStatus};
use crate::domains::{DomainChange, DomainCommand};
use crate::senders::SenderRule;
use crate::settings::SettingCommand;
use crate::{Command, CommandError, Edit, Route, State};

fn customer(id: &str) -> Edit {
    let (id, contacts) = (id.to_owned(), vec![format!("owner@{id}.else.test")]);
    let status = CustomerStatus::Active;
    CustomerCommand::Add(Customer { name: id.clone(), id, contacts, status }).into()
}

/// The edits that add a customer, and its domain `ID.test` with ten recipients.
fn account(id: &str) -> Vec<Edit> {
    let (name, route) = (format!("{id}.test"), "panel.hoster.test:25".parse().unwrap());
    let recipients: Vec<_> = (0..10).map(|n| format!("firstname.lastname{n}")).collect();
    let mut edits = vec![customer(id), DomainCommand::Add(Domain::new(&name, id, route)).into()];
    edits.extend(Edit::replace_recipients(id, &name, &recipients, 1));
    edits
}

fn removal(id: &str) -> Vec<Edit> {
    let domain = DomainCommand::Remove { name: format!("{id}.test") };
    vec![domain.into(), CustomerCommand::Remove { id: id.into() }.into()]
}

fn move_to(id: &str) -> Edit {
    let change = DomainChange { customer: Some(id.into()), ..DomainChange::default() };
    DomainCommand::Set { name: "acme.test".into(), change }.into()
}

fn sync(state: &mut State, source: &str, edits: Vec<Edit>) -> Result<(), CommandError> {
    state.clock += SECOND;
    state.try_out(&Command::Apply { source: Some(source.into()), edits })
}

fn domain() -> SourceRow {
    SourceRow::Domain("acme.test".into())
}

/// A state in which the source `panel` has the account `acme`.
fn with_budget(mib: u64) -> State {
    let (name, mut state) = ("source.budget_mib".to_owned(), State::default());
    state.try_out(&SettingCommand::Set { name, value: Some(mib.to_string()) }.into()).unwrap();
    sync(&mut state, "panel", account("acme")).unwrap();
    state
}

fn used(state: &State) -> (u64, u64) {
    let usage = &state.sources.usages[&Some("panel".to_owned())];
    (usage.row_bytes, usage.tombstone_bytes)
}

#[test]
fn a_pruned_account_can_be_restored_after_a_snapshot() {
    let mut before = with_budget(1);
    let owner = before.customers().owner("acme");
    sync(&mut before, "panel", [account("bolt"), removal("acme")].concat()).unwrap();
    let mut state = before.restored();
    assert_eq!(used(&state), used(&before));
    let list = state.sources.removed_list("acme.test").unwrap();
    assert!(list.has("firstname.lastname0"));
    let restore = || vec![SourceCommand::Restore("acme".into()).into()];
    sync(&mut state, "panel", restore()).unwrap();
    assert_eq!(state.customers().owner("acme"), owner);
    state.try_out(&CustomerCommand::Remove { id: "acme".into() }.into()).unwrap();
    assert!(sync(&mut state, "panel", restore()).is_err(), "`customer remove` is final");
}

#[test]
fn tombstones_expire() {
    let mut state = with_budget(1);
    sync(&mut state, "panel", removal("acme")).unwrap();
    state.sources.sweep(&state.domains, state.clock + days(6));
    assert!(state.sources.removed_domain("acme.test").is_some());
    state.sources.sweep(&state.domains, state.clock + days(7));
    assert!(state.sources.removed_domain("acme.test").is_none());
    assert_eq!(state.sources.removed_by(&domain()), Some("panel"));
    state.sources.sweep(&Domains::default(), state.clock + days(400));
    assert_eq!((state.is_table_empty("sources"), used(&state)), (true, (0, 0)));
}

#[test]
fn only_an_adoption_changes_the_row_of_another_source() {
    let mut state = with_budget(1);
    sync(&mut state, "panel", vec![customer("bolt"), move_to("bolt")]).unwrap();
    let refusal = sync(&mut state, "git", vec![move_to("acme")]).unwrap_err();
    assert!(refusal.to_string().contains("belongs to the source panel"), "{refusal}");
    sync(&mut state, "git", vec![SourceCommand::Adopt(domain()).into()]).unwrap();
    assert_eq!((state.sources.source_of(&domain()), used(&state).1), (Some("git"), 0));
}

#[test]
fn no_file_gives_a_domain_to_the_customer_of_another_source() {
    let mut state = with_budget(1);
    state.try_out(&customer("bolt").into()).unwrap();
    let add = |id| vec![DomainCommand::Add(Domain::new("new.test", id, Route::Mx)).into()];
    assert!(sync(&mut state, "git", add("acme")).is_err());
    assert!(state.try_out(&Command::Apply { source: None, edits: add("acme") }).is_err());
    sync(&mut state, "git", add("bolt")).unwrap();
}

#[test]
fn a_name_that_an_admin_removes_or_moves_is_no_longer_the_sources() {
    let remove = || removal("acme").remove(0);
    let add = DomainCommand::Add(Domain::new("acme.test", "acme", Route::Mx));
    for (of_panel, of_admin) in [
        (move_to("bolt"), remove()),
        (move_to("bolt"), move_to("acme")),
        (remove(), remove()),
        (remove(), add.into()),
    ] {
        let mut state = with_budget(1);
        sync(&mut state, "panel", vec![customer("bolt"), of_panel]).unwrap();
        assert_eq!(state.sources.removed_by(&domain()), Some("panel"));
        state.try_out(&of_admin.into()).unwrap();
        assert_eq!(
            (state.sources.source_of(&domain()), state.sources.tombstone(&domain())),
            (None, None)
        );
        assert!(sync(&mut state, "panel", vec![move_to("bolt")]).is_err());
    }
}

#[test]
fn a_full_source_loses_its_oldest_tombstones_and_then_cannot_grow() {
    let mut state = with_budget(1);
    sync(&mut state, "other", [account("else"), removal("else")].concat()).unwrap();
    for id in (0..1000).map(|n| format!("gone{n}")) {
        sync(&mut state, "panel", [account(&id), removal(&id)].concat()).unwrap();
    }
    let is_remembered = |state: &State, name| {
        [state.sources.removed_domain(name).is_some(), state.domains.was_owned(name)]
    };
    assert_eq!(is_remembered(&state, "gone0.test"), [false; 2]);
    assert_eq!(is_remembered(&state, "gone999.test"), [true; 2]);

    let refusal =
        (0..1000).find_map(|n| sync(&mut state, "panel", account(&format!("n{n}"))).err());
    assert!(matches!(refusal, Some(CommandError::OverBudget(_))), "{refusal:?}");
    assert!(used(&state).0 + used(&state).1 <= 1 << 20 && used(&state).1 < 4096);
    // The panel could get a login link to its customer's page, so those changes count too.
    let senders = (0..100).map(|n| (format!("s{n}.test"), Some(SenderRule::Block))).collect();
    let change = DomainChange { senders, ..DomainChange::default() };
    assert!(
        state.try_out(&DomainCommand::Set { name: "acme.test".into(), change }.into()).is_err()
    );
    assert!(state.domains.get("acme.test").unwrap().senders.is_empty());

    assert_eq!(is_remembered(&state, "else.test"), [true; 2]);
    sync(&mut state, "other", account("new")).unwrap();
    sync(&mut state, "panel", [removal("acme"), account("last")].concat()).unwrap();
}

#[test]
fn ten_thousand_accounts_use_less_than_half_of_the_default_budget() {
    let mut state = State::default();
    sync(&mut state, "panel", account("a-typical-domain-example-1234567890")).unwrap();
    let budget = state.settings.get(crate::settings::source::BUDGET_MIB) << 20;
    assert!(10_000 * used(&state).0 < budget / 2, "{} bytes each", used(&state).0);
}
