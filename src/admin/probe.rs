//! The call that tests a customer's mail servers from every node.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use clap::Args;
use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::format_time;
use mxfleet_delivery::client::Grade;
pub use mxfleet_fleet::peers::{NodeAnswer, NodeAnswers};
use mxfleet_service::mx::advice::{MxCheck, MxRecord};
use mxfleet_service::probe::{
    Details, Finding, Report, Requester, TestPermit, TestRequest, Tool, tested_domain,
};
use mxfleet_state::names::MxStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::protocol::{ApiError, CallOptions};
use super::{Admin, Answer, domain_name};

/// A request to test the mail servers of one domain from every node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[command(
    after_help = "No mail is sent: SMTP sessions end after RCPT TO. The exit code is 1 if a \
    server does not accept mail, a node does not answer, or the MX records are not known or lead \
    to no server.\n\n\
    Examples:\n  mxfleet probe mx acme.test\n  mxfleet probe mx jane@acme.test\n  \
    mxfleet probe ping acme.test --output json\n\n\
    `ping` needs no root privileges if the range in net.ipv4.ping_group_range contains the group \
    of the node."
)]
pub struct ProbeCall {
    /// The test
    #[arg(value_enum)]
    pub tool: Tool,
    /// Domain of a customer, or one of its recipients; for a domain, postmaster is tested
    pub domain: String,
}

/// One finding of one node at one address, or the reason why the node has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProbeRow {
    /// The name of the node that ran the test.
    pub node: String,
    /// Why the node has no findings; then all other fields are absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The hostname of the tested server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// The tested `address:port`. It is absent if the server's hostname has no address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(flatten)]
    pub finding: Option<Finding>,
}

/// A test of a domain's servers that has begun on every node.
pub struct RunningProbe {
    pub tool: Tool,
    /// The domain's MX records, which only the MX test looks up.
    pub records: Option<MxCheck>,
    /// The reports of the nodes, as they arrive.
    pub reports: NodeAnswers<Report>,
    /// How long a node may take.
    pub patience: Duration,
    /// A visitor's right to test the domain, which must be held until the test has ended.
    pub permit: Option<TestPermit>,
}

impl ProbeCall {
    /// Returns the local part of the recipient to test, if the call names one, and the domain.
    pub(super) fn target(&self) -> (Option<&str>, &str) {
        let split = self.domain.rsplit_once('@');
        split.map_or((None, &self.domain), |(local_part, domain)| (Some(local_part), domain))
    }
}

/// Returns who tests `domain`. A `visitor`, which is anybody but an operator, is limited in the
/// number of its tests, and reaches only public addresses.
pub(super) fn admit(
    admin: &Admin,
    visitor: Option<IpAddr>,
    domain: &str,
) -> Answer<(Requester, Option<TestPermit>)> {
    let Some(client) = visitor else { return Ok((Requester::Operator, None)) };
    let limiter = &admin.probes.local().limiter;
    limiter.charge_visitor(client, Instant::now())?;
    Ok((Requester::Visitor, Some(limiter.reserve(&admin.view(), domain)?)))
}

/// Begins the test of a call.
pub(super) async fn begin(
    admin: &Admin,
    call: &ProbeCall,
    options: &CallOptions,
) -> Answer<RunningProbe> {
    let (local_part, domain) = call.target();
    let (local_part, domain) = (local_part.map(str::to_owned), domain_name(domain)?);
    let missing = || ApiError::no_such("domain", &domain, "domain list");
    let row = admin.view().row_of(&domain).ok_or_else(missing)?.name.clone();
    if let Some(local_part) = &local_part
        && Address::parse(&format!("{local_part}@{}", tested_domain(&domain)), true).is_err()
    {
        let address = call.domain.escape_debug();
        return Err(ApiError::invalid(format!("{address} is not a mail address")));
    }
    let visitor = options.customer.as_ref().map(|customer| customer.client);
    let (requester, permit) = admit(admin, visitor, &row)?;
    Ok(run(admin, &TestRequest { tool: call.tool, domain, local_part, requester }, permit).await)
}

/// Sends `request` to every node, and looks up the MX records meanwhile.
pub(super) async fn run(
    admin: &Admin,
    request: &TestRequest,
    permit: Option<TestPermit>,
) -> RunningProbe {
    let (state, prober) = (admin.view(), admin.probes.local());
    let (TestRequest { tool, domain, .. }, patience) = (request, prober.patience());
    let reports = admin.probes.ask(request, patience);
    let records = match state.row_of(domain).filter(|_| *tool == Tool::Mx) {
        Some(row) => Some(
            MxCheck::look_up(prober.resolvers(), &state, row, domain, MxCheck::LONG_TIMEOUT).await,
        ),
        None => None,
    };
    RunningProbe { tool: *tool, records, reports, patience, permit }
}

pub(super) async fn probe(
    admin: &Admin,
    call: &ProbeCall,
    options: &CallOptions,
) -> Answer<Vec<ProbeRow>> {
    let RunningProbe { records, reports, permit: _permit, .. } =
        begin(admin, call, options).await?;
    let mut rows = Vec::from_iter(records.map(|check| mx_records_row(&admin.node, &check)));
    for reply in reports.all().await {
        let row =
            ProbeRow { node: reply.node, error: None, server: None, address: None, finding: None };
        match reply.answer {
            Err(error) => rows.push(ProbeRow { error: Some(error.to_string()), ..row }),
            Ok(report) => rows.extend(report.servers.into_iter().flat_map(|seen| {
                let server = ProbeRow {
                    server: Some(seen.server),
                    address: seen.address.map(|address| address.to_string()),
                    ..row.clone()
                };
                let row = move |finding| ProbeRow { finding: Some(finding), ..server.clone() };
                seen.findings.into_iter().map(row)
            })),
        }
    }
    Ok(rows)
}

fn mx_records_row(node: &str, check: &MxCheck) -> ProbeRow {
    let grade = check.status.and_then(|status| match status {
        MxStatus::Dead => Some(Grade::Bad),
        MxStatus::Wrong | MxStatus::Elsewhere => Some(Grade::Fair),
        MxStatus::Unknown => None,
        MxStatus::Correct => Some(Grade::Good),
    });
    let list = |words: &str, records: &[MxRecord]| {
        let records = records.iter().map(|(preference, name)| format!(" {preference} {name}."));
        Some(records.collect::<String>())
            .filter(|it| !it.is_empty())
            .map(|it| format!(" {words}{it}"))
    };
    let wanted = check.advice.wanted.as_ref().ok().filter(|wanted| **wanted != check.advice.now);
    let lists = [list("It has:", &check.advice.now), wanted.and_then(|it| list("It needs:", it))];
    let lists: String = lists.into_iter().flatten().collect();
    let text = format!("{} at {}: {}{lists}", check.domain, format_time(check.at), check.summary());
    let finding = Some(Finding::new(Details::Records { status: check.status }, grade, &text));
    ProbeRow { node: node.to_owned(), error: None, server: None, address: None, finding }
}
