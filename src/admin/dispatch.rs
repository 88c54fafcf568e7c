//! Dispatches each admin call to its handler, or to the table of its module.

use std::any::{TypeId, type_name};

use super::answer::answers;
use super::call::Call;
use super::doctor::{self, Diagnosis};
use super::forget::ForgetRow;
use super::probe::ProbeRow;
use super::protocol::CallOptions;
use super::queue::QueuesCall;
use super::queue::fleet::FleetQueues;
use super::stats::{self, Billing, FleetStats, StatsCall};
use super::survey::SurveyReport;
use super::trace::FleetTrace;
use super::{
    Admin, blacklist, cluster, customers, desired, domains, explain, forget, hosts, migrations,
    names, notices, notifications, operators, probe, queue, senders, settings, survey, trace,
};

answers! {
    Call(admin: &Admin, options: &CallOptions);
    Doctor => Diagnosis = doctor::answer(admin).await;
    Forget(call) => ForgetRow = forget::forget(admin, &call, options).await?;
    Probe(call) => Vec<ProbeRow> = probe::probe(admin, &call, options).await?;
    Stats(call) if call.by.is_some() => Billing = stats::billing::answer(admin, call, options).await?;
    Stats(call) => FleetStats =
        stats::answer(admin, StatsCall { customer: options.customer_or(call.customer), ..call }).await?;
    Survey(call) => SurveyReport = survey::answer(admin, &call).await?;
    Trace(call) => FleetTrace = {
        let owner = options.customer.as_ref().map(|customer| customer.owner);
        let found = trace::search(&admin.trace, &call, owner).await?;
        admin.audit.record_trace_search(&options.actor, &call, &found);
        found
    };
    ..Blacklist(call) => blacklist::answers(call, admin, options);
    ..Cluster(call) => cluster(call, admin, options);
    ..Customer(call) => customers(call, admin, options);
    ..Desired(call) => desired(call, admin, options);
    ..Domain(call) => domains(call, admin, options);
    ..Explain(call) => explain(call, admin);
    ..Host(call) => hosts(call, admin, options);
    ..Notification(call) => notifications(call, admin, options);
    ..Migration(call) => migrations(call, admin, options);
    ..Name(call) => names(call, admin, options);
    ..Notice(call) => notices(call, admin, options);
    ..Operator(call) => operators(call, admin, options);
    ..Queue(call) => queue::local(call, &admin.deliveries, &admin.copies, &options.actor);
    ..Queues(QueuesCall { host, customer, call }) =>
        queue::fleet(call, &FleetQueues::new(admin, host, customer, options)?);
    ..Sender(call) => senders(call, admin, options);
    ..Settings(call) => settings(call, admin, options);
}

/// Asserts in a debug build that `T` is the declared answer type of `call`. JSON would hide a
/// mistake as long as the fields happen to fit, or a list is empty.
pub(crate) fn check_answer_type<T: 'static>(call: &Call) {
    let is_right = answer_type(call) == TypeId::of::<T>();
    debug_assert!(is_right, "the answer to {call:?} is not {}", type_name::<T>());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "the answer to Doctor is not")]
    fn a_client_that_expects_another_type_fails_even_if_the_json_would_fit() {
        check_answer_type::<serde_json::Value>(&Call::Doctor);
    }
}
