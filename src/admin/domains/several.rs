//! Gives several domains the same values, as the options of a customer's page do.

use mxfleet_delivery::route::FleetIdentity;
use mxfleet_state::{Command, State};

use super::{DomainArgs, no_such_domain, plan};
use crate::protocol::{ApiError, CallOptions, Changed};
use crate::steps::{FieldError, dry_run_steps};
use crate::{Admin, Answer, changed, domain_name, run_blocking};

/// The most domains that one Raft request changes. It has room for these with the longest names and
/// sender patterns.
const DOMAINS_PER_REQUEST_MAX: usize = 800;

/// Sets `values`, whose own name is ignored, for the domains `names`. If the fleet would refuse
/// that for one domain, none is changed.
pub(crate) async fn set_several(
    admin: &Admin,
    names: Vec<String>,
    values: DomainArgs,
    options: &CallOptions,
) -> Answer<Changed> {
    let (state, own, now) = (admin.current_state().await?, admin.own.clone(), admin.now().time());
    let planned = run_blocking(move || {
        let (us, mut steps) = (FleetIdentity { own: &own, fleet: &state }, Vec::new());
        for name in &names {
            let old = state.domains().get(&domain_name(name)?);
            let old = old.ok_or_else(|| no_such_domain(name))?;
            steps.extend(plan(us, Some(old), &values, old.claim, now).map_err(FieldError::first)?);
        }
        let faults = dry_run_steps(&mut State::clone(&state), &steps, Command::Batch);
        if faults.is_empty() { Ok(steps) } else { Err(FieldError::first(faults)) }
    });
    let (mut steps, mut options) = (planned.await??.into_iter(), options.clone());
    let count = steps.len();
    while steps.len() > 0 {
        let is_begun = steps.len() < count;
        let some = steps.by_ref().take(DOMAINS_PER_REQUEST_MAX).collect();
        admin.take_steps(some, 0, &options).await.map_err(|error| match is_begun {
            // A request ID marks an error after which something may have changed.
            true => {
                let request_id = options.request_id.map(|id| format!("{id:032x}"));
                ApiError { request_id, ..error }
            }
            false => error,
        })?;
        options = options.for_next_change();
    }
    Ok(changed(count as u64))
}
