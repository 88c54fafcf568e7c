//! Steps: the commands that lead from the present state to what an operator wants.
//!
//! `add`, `set` and `apply` all plan steps from the same values. A value that is already in effect
//! needs no step, so a call that changes nothing never reaches the Raft log.

use std::collections::BTreeMap;
use std::sync::Arc;

use mxfleet_base::system::clock::wall_time;
use mxfleet_reports::bounce::verp;
use mxfleet_state::domains::{Domain, DomainCommand, ReturnPath};
use mxfleet_state::return_paths::ReturnPathCommand;
use mxfleet_state::{Command, Edit, Request, State};
use mxfleet_util::{Clock, random_id};

use super::protocol::{ApiError, CallOptions, Changed};
use super::{Admin, Answer, changed, request, run_blocking};

/// The field name of a step or a validation error that concerns the whole row rather than one
/// field.
pub(super) const WHOLE_ROW: &str = "";

/// The result of planning the change of one row: the steps to take, or all errors in the row's
/// values.
pub(super) type Plan = Result<Vec<Step>, Vec<FieldError>>;

/// One change of the replicated state, with the name of the request field that calls for it.
#[derive(Debug)]
pub(super) struct Step {
    field: &'static str,
    /// The request field to report as invalid if the fleet refuses the step.
    suspect: &'static str,
    action: Action,
}

#[derive(Debug)]
enum Action {
    Edit(Edit),
    /// Replaces a recipient list, which may be too long for one command.
    List {
        customer: String,
        route: String,
        entries: Vec<String>,
        warnings: Vec<String>,
    },
}

/// An error in the value of one request field.
#[derive(Debug)]
pub(super) struct FieldError {
    pub(super) field: &'static str,
    pub(super) error: ApiError,
}

impl FieldError {
    pub(super) fn new(field: &'static str, error: impl Into<ApiError>) -> Self {
        Self { field, error: error.into().for_field(field) }
    }

    /// Combines `faults` into one error with a line for each. The error has the kind of the first
    /// fault.
    pub(super) fn joined(faults: Vec<Self>) -> ApiError {
        let errors = faults.into_iter().map(|Self { field, error }| match field {
            WHOLE_ROW => error,
            field => ApiError { error: format!("{field}: {error}"), ..error },
        });
        let all = errors.reduce(|mut all, next| {
            all.error = format!("{all}\n{next}");
            all.fields.extend(next.fields);
            all
        });
        all.unwrap_or_else(|| ApiError::invalid("nothing was changed"))
    }

    /// Returns the first error without the name of its field, for a form that has only one.
    pub(super) fn first(faults: Vec<Self>) -> ApiError {
        faults.into_iter().next().map_or_else(|| Self::joined(Vec::new()), |fault| fault.error)
    }
}

impl Step {
    pub(super) fn new(field: &'static str, edit: impl Into<Edit>) -> Self {
        Self { field, suspect: field, action: Action::Edit(edit.into()) }
    }

    /// Sets the field to report if the fleet refuses this step for a whole row. That is the one
    /// field whose value only the fleet can validate.
    pub(super) fn with_suspect_field(self, suspect: &'static str) -> Self {
        Self { suspect, ..self }
    }

    /// Creates a step for `edit`, or returns `None` if the edit is already in effect in `state`.
    pub(super) fn if_needed(
        state: &State,
        field: &'static str,
        edit: impl Into<Edit>,
    ) -> Option<Self> {
        let edit = edit.into();
        (!state.is_in_effect(&edit.clone().into())).then(|| Self::new(field, edit))
    }

    /// Creates the step that replaces the recipient list of a `route` of the domain `row`.
    pub(super) fn replace_recipient_list(
        field: &'static str,
        row: &Domain,
        route: String,
        entries: Vec<String>,
        warnings: Vec<String>,
    ) -> Self {
        let action = Action::List { customer: row.customer.clone(), route, entries, warnings };
        Self { field, suspect: field, action }
    }

    /// Returns the warnings for the operator about the recipient lists in `steps`.
    pub(super) fn warnings(steps: &[Self]) -> Vec<String> {
        let warnings = |step: &Self| match &step.action {
            Action::Edit(_) => Vec::new(),
            Action::List { warnings, .. } => warnings.clone(),
        };
        steps.iter().flat_map(warnings).collect()
    }

    /// Returns the edits that carry out this step. `upload` is the ID that ties together the parts
    /// of a recipient list.
    fn edits(&self, upload: u128) -> Vec<Edit> {
        match &self.action {
            Action::Edit(edit) => vec![edit.clone()],
            Action::List { customer, route, entries, .. } => {
                Edit::replace_recipients(customer, route, entries, upload)
            }
        }
    }

    /// Returns whether this step may turn on signed return paths, for which the fleet must have a
    /// signing key.
    fn needs_verp_key(&self) -> bool {
        match &self.action {
            Action::Edit(Edit::Domain(DomainCommand::Add(row))) => {
                row.options.return_path == ReturnPath::Verp
            }
            Action::Edit(Edit::Domain(DomainCommand::Set { change, .. })) => {
                change.options.contains_key("return_path")
            }
            Action::Edit(_) | Action::List { .. } => false,
        }
    }
}

/// Applies the steps of one row to a copy of the state, and returns an error for each step that the
/// fleet would refuse. `batch` creates the command for the edits of a step.
pub(super) fn dry_run_steps(
    copy: &mut State,
    steps: &[Step],
    batch: impl Fn(Vec<Edit>) -> Command,
) -> Vec<FieldError> {
    let mut faults = Vec::new();
    for step in steps {
        let key = (step.needs_verp_key() && copy.return_paths().keys().is_empty())
            .then(|| ReturnPathCommand::AddKey { number: 1, sealed: Vec::new() }.into());
        let mut commands = key.into_iter().chain([batch(step.edits(random_id()))]);
        if let Err(refusal) = commands.try_for_each(|command| copy.try_out(&command)) {
            faults
                .push(FieldError::new(step.field, ApiError::from(refusal).for_field(step.suspect)));
            if step.field == WHOLE_ROW {
                break; // the other steps may need it
            }
        }
    }
    faults
}

/// Returns the fields that the fleet would refuse, with the reasons. The fleet reports only the
/// first error of a command, so the caller passes one command per field, in which only that field's
/// value can be wrong.
pub(super) fn refused_fields<C: Into<Command>>(
    state: &State,
    commands: impl IntoIterator<Item = (&'static str, C)>,
) -> BTreeMap<String, String> {
    let refusal = |(field, command): (&str, C)| {
        Some((field.to_owned(), state.clone().try_out(&command.into()).err()?.to_string()))
    };
    commands.into_iter().filter_map(refusal).collect()
}

impl Admin {
    /// Applies the steps of one call atomically. `version` is the current version of the row that
    /// they change.
    pub(super) async fn take_steps(
        &self,
        steps: Vec<Step>,
        version: u64,
        options: &CallOptions,
    ) -> Answer<Changed> {
        let id = options.request_id.unwrap_or_else(random_id);
        let state = self.view();
        // A retry of a refused request must fail again, even if someone else has since set the same
        // values and no step is left.
        if let Some(refusal) = state.refusal_of(id).filter(|_| steps.is_empty()) {
            return Err(refusal.clone().into());
        }
        let is_repeated = state.knows_request(id);
        drop(state);
        if let Some(expected) =
            options.expected_version.filter(|v| *v != version && !is_repeated && steps.is_empty())
        {
            return Err(ApiError::conflict(format!(
                "it was changed in the meantime: it has version {version}, not {expected}"
            )));
        }
        let answer =
            changed((!steps.is_empty() || is_repeated).into()).warn(Step::warnings(&steps));
        if steps.is_empty() {
            return Ok(answer);
        }
        self.ensure_verp_key(&steps).await?;
        // The first list is uploaded under the ID of the request, and another under the next one.
        let (mut edits, mut upload) = (Vec::new(), id);
        for step in &steps {
            edits.extend(step.edits(upload));
            upload = upload.wrapping_add(matches!(step.action, Action::List { .. }).into());
        }
        let request = |command| Request { id, ..request(command, options) };
        match self.cluster.edit_atomically(edits, &clock(), request).await? {
            Ok(_) => Ok(answer),
            Err(refusal) => Err(self.attribute_refusal(steps, refusal.into()).await?),
        }
    }

    /// Repeats the refused `steps` on a copy of the state, to add the offending fields to
    /// `refusal`.
    async fn attribute_refusal(&self, steps: Vec<Step>, refusal: ApiError) -> Answer<ApiError> {
        let mut copy = State::clone(&self.view());
        let faults = run_blocking(move || dry_run_steps(&mut copy, &steps, Command::Batch)).await?;
        let is_same = faults.first().is_some_and(|fault| fault.error.error == refusal.error);
        Ok(if is_same { FieldError::joined(faults) } else { refusal })
    }

    /// Applies the steps of `apply` with `source` in batches, so that they need few Raft requests.
    pub(super) async fn take_in_batches(
        &self,
        steps: Vec<Step>,
        source: Option<&str>,
        actor: &str,
    ) -> Answer<()> {
        self.ensure_verp_key(&steps).await?;
        let edits = steps.into_iter().flat_map(|step| step.edits(random_id())).collect();
        self.cluster.edit(edits, source, actor, &clock()).await??;
        Ok(())
    }

    async fn ensure_verp_key(&self, steps: &[Step]) -> Answer<()> {
        match steps.iter().any(Step::needs_verp_key) {
            true => verp::ensure_key(&self.cluster).await,
            false => Ok(()),
        }
        .map_err(|error| ApiError::unavailable(error.to_string()))
    }
}

fn clock() -> Clock {
    Arc::new(wall_time)
}
