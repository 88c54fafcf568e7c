//! The types of the answers, as the command line reads them.

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use crate::delivery::queue::EntryView;
use crate::interface::admin::blacklist::{
    AllowedRecipientRow, BlacklistEntryRow, BlacklistRow, BlacklistStats,
};
use crate::interface::admin::cluster::AuditRow;
use crate::interface::admin::customers::{CustomerRow, LinkRow};
use crate::interface::admin::domains::DomainRow;
use crate::interface::admin::explain::Explanation;
use crate::interface::admin::forget::ForgetRow;
use crate::interface::admin::hosts::{HostRow, StopRow};
use crate::interface::admin::migrations::{FinishRow, MigrationRow};
use crate::interface::admin::names::{NameRow, RebalanceRow};
use crate::interface::admin::notices::NoticeRow;
use crate::interface::admin::operators::{NewOperatorRow, OperatorRow};
use crate::interface::admin::protocol::{Changed, OnHost};
use crate::interface::admin::queue::{FromHosts, QueueChanged, QueuesSummary};
use crate::interface::admin::settings::SettingRow;
use crate::interface::admin::top::FleetLoad;
use crate::interface::admin::trace::FleetTrace;

/// The schema of the answer to a call. Calls that are not listed answer with [`Changed`].
pub(super) fn of(path: &str, generator: &mut SchemaGenerator) -> Value {
    match path.trim_start_matches("/api/v1/") {
        "customer/list" => schema::<Vec<CustomerRow>>(generator),
        "customer/show" => schema::<CustomerRow>(generator),
        "customer/link" => schema::<LinkRow>(generator),
        "domain/list" => schema::<Vec<DomainRow>>(generator),
        "domain/show" => schema::<DomainRow>(generator),
        // The list, or the number of entries that were added or removed.
        "domain/recipients" => json!({
            "anyOf": [schema::<Vec<String>>(generator), schema::<Changed>(generator)]
        }),
        "queue/summary" => schema::<FromHosts<QueuesSummary>>(generator),
        "queue/list" => schema::<FromHosts<Vec<OnHost<EntryView>>>>(generator),
        "queue/show" => schema::<OnHost<EntryView>>(generator),
        path if path.starts_with("queue/") => schema::<FromHosts<QueueChanged>>(generator),
        // Blacklisted recipients, or those that are exempt.
        "blacklist/list" => json!({
            "anyOf": [
                schema::<Vec<BlacklistRow>>(generator),
                schema::<Vec<AllowedRecipientRow>>(generator),
            ]
        }),
        "blacklist/show" => schema::<BlacklistEntryRow>(generator),
        "blacklist/stats" => schema::<BlacklistStats>(generator),
        "explain/rcpt" => schema::<Explanation>(generator),
        "host/list" => schema::<Vec<HostRow>>(generator),
        "host/show" => schema::<HostRow>(generator),
        "host/ok_to_stop" => schema::<StopRow>(generator),
        "name/list" => schema::<Vec<NameRow>>(generator),
        "name/show" => schema::<NameRow>(generator),
        "name/rebalance" => schema::<RebalanceRow>(generator),
        "name/zone" => schema::<String>(generator),
        "migration/plan" | "migration/status" => schema::<MigrationRow>(generator),
        "migration/finish" => schema::<FinishRow>(generator),
        "notice/list" => schema::<Vec<NoticeRow>>(generator),
        "settings/list" => schema::<Vec<SettingRow>>(generator),
        "settings/get" => schema::<SettingRow>(generator),
        "operator/list" => schema::<Vec<OperatorRow>>(generator),
        "operator/add" => schema::<NewOperatorRow>(generator),
        "trace" => schema::<FleetTrace>(generator),
        "top" => schema::<FleetLoad>(generator),
        "forget" => schema::<ForgetRow>(generator),
        "cluster/audit" => schema::<Vec<AuditRow>>(generator),
        // Their fields depend on what was asked for, or on the version of Raft.
        "probe" | "domain/onboarding" | "name/cert" | "cluster/status" | "cluster/members" => {
            json!({})
        }
        _ => schema::<Changed>(generator),
    }
}

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>().to_value()
}
