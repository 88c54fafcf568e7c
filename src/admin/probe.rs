//! The call that tests a customer's mail servers from every node.

use clap::Args;
use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::format_time;
use mxfleet_delivery::client::Grade;
use mxfleet_service::mx::advice::{MxCheck, MxRecord};
use mxfleet_service::probe::{Details, Finding, Requester, TestRequest, Tool, tested_domain};
use mxfleet_state::names::MxStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::domains::no_such_domain;
use super::protocol::ApiError;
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

pub(super) async fn probe(admin: &Admin, call: &ProbeCall) -> Answer<Vec<ProbeRow>> {
    let (local_part, domain) = match call.domain.rsplit_once('@') {
        Some((local_part, domain)) => (Some(local_part.to_owned()), domain),
        None => (None, call.domain.as_str()),
    };
    let domain = domain_name(domain)?;
    let state = admin.view();
    let row = state.row_of(&domain).ok_or_else(|| no_such_domain(&domain))?;
    if let Some(local_part) = &local_part
        && Address::parse(&format!("{local_part}@{}", tested_domain(&domain)), true).is_err()
    {
        let address = call.domain.escape_debug();
        return Err(ApiError::invalid(format!("{address} is not a mail address")));
    }
    let requester = Requester::Operator;
    let request = TestRequest { tool: call.tool, domain, local_part, requester };
    let mut answers = admin.probes.ask(&request, admin.probes.local().patience()).receiver;
    let mut rows = Vec::new();
    if call.tool == Tool::Mx {
        let resolvers = admin.probes.local().resolvers();
        let check =
            MxCheck::look_up(resolvers, &state, row, &request.domain, MxCheck::LONG_TIMEOUT).await;
        rows.push(mx_records_row(&admin.node, &check));
    }
    let mut replies = Vec::new();
    while let Some(reply) = answers.recv().await {
        replies.push(reply);
    }
    replies.sort_by(|one, other| one.node.cmp(&other.node));
    for reply in replies {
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
