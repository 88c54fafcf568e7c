//! The requests and results of server tests, as nodes exchange them.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::ValueEnum;
use mxfleet_base::smtp::{printable, without_errno};
use mxfleet_delivery::client::{self, DialogStep, Grade, Speaker, TranscriptLine};
use mxfleet_state::names::MxStatus;
use mxfleet_util::json_time::optional_seconds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most characters in the text of a finding, part of which may come from a foreign server.
const TEXT_LENGTH_MAX: usize = 300;

/// A test of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Tool {
    /// The MX records, and each step of a delivery, with its verdict
    Mx,
    /// The SMTP session
    Smtp,
    /// ICMP echo, and the time to connect
    Ping,
    /// The routers on the path, and whether the port is open
    Traceroute,
}

/// Who requests the test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Requester {
    /// An operator requests the test, and may see all addresses.
    Operator,
    /// A visitor of the site requests the test, and may see only public addresses.
    Visitor,
}

/// A request to test the servers of a customer's domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestRequest {
    /// The kind of test to run.
    pub tool: Tool,
    pub domain: String,
    /// The local part of the recipient to test with. `None` means `postmaster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_part: Option<String>,
    /// Who requests the test, which decides whether private addresses are tested.
    pub requester: Requester,
}

/// The results of a server test from one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The results for each address of each server, in order of preference.
    pub servers: Vec<ServerReport>,
}

/// The findings for one address of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    /// The host name of the tested server.
    pub server: String,
    /// The tested address, or `None` if the server has no address that may be tested.
    pub address: Option<SocketAddr>,
    /// The results of the test's steps, in order.
    pub findings: Vec<Finding>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// How good the result is; absent if the finding is only informational.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grade: Option<Grade>,
    /// A description of the finding, without control characters. It may quote a foreign server.
    pub text: String,
    /// What was tested or measured.
    #[serde(flatten)]
    pub details: Details,
}

/// What was tested or measured. Times are in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Details {
    /// The finding is about one step of a delivery.
    Step { step: DialogStep },
    /// The finding is one line of the SMTP dialog.
    Line {
        /// Who wrote the line.
        by: Speaker,
    },
    /// The finding summarizes ICMP echoes (ping).
    Echo {
        /// The number of echo requests sent.
        sent: u32,
        /// The number of echo replies received.
        received: u32,
        /// The shortest round-trip time.
        #[serde(rename = "min_seconds", with = "optional_seconds")]
        #[schemars(with = "Option<f64>")]
        min: Option<Duration>,
        /// The mean round-trip time.
        #[serde(rename = "avg_seconds", with = "optional_seconds")]
        #[schemars(with = "Option<f64>")]
        avg: Option<Duration>,
        /// The longest round-trip time.
        #[serde(rename = "max_seconds", with = "optional_seconds")]
        #[schemars(with = "Option<f64>")]
        max: Option<Duration>,
    },
    /// The finding is about a connection to the SMTP port.
    Port {
        /// The time to connect.
        #[serde(rename = "time_seconds", with = "optional_seconds")]
        #[schemars(with = "Option<f64>")]
        time: Option<Duration>,
    },
    /// The finding is one hop of a traceroute: a router on the path, or the server at its end.
    Hop {
        /// The distance from the testing host in hops, starting at 1.
        hop: u8,
        /// The address of the router, if it answered and may be shown.
        router: Option<IpAddr>,
        /// The round-trip time.
        #[serde(rename = "time_seconds", with = "optional_seconds")]
        #[schemars(with = "Option<f64>")]
        time: Option<Duration>,
    },
    /// The finding is about the MX records of the domain.
    Records {
        /// What the MX records mean for mail, if the fleet can judge that.
        status: Option<MxStatus>,
    },
}

impl Finding {
    /// Creates a finding. `text` is truncated, and its control characters are replaced.
    pub fn new(details: Details, grade: Option<Grade>, text: &str) -> Self {
        let start: String = text.chars().take(TEXT_LENGTH_MAX).collect();
        Self { grade, text: without_errno(printable(&start)), details }
    }
}

impl ServerReport {
    /// Creates the report for a server that has no address to test, for the reason `why`.
    pub(super) fn untestable(server: String, why: &str) -> Self {
        let finding =
            Finding::new(Details::Step { step: DialogStep::Resolve }, Some(Grade::Bad), why);
        Self { server, address: None, findings: vec![finding] }
    }

    /// Returns the worst grade among the findings.
    pub fn grade(&self) -> Grade {
        let grades = self.findings.iter().filter_map(|finding| finding.grade);
        grades.max().unwrap_or(Grade::Good)
    }
}

/// Downgrades the failures of an address to warnings if another address of the same server works,
/// because deliveries use the working address. A common case is a host without IPv6.
pub(super) fn downgrade_partial_failures(servers: &mut [ServerReport]) {
    let works = |seen: &&ServerReport| seen.address.is_some() && seen.grade() != Grade::Bad;
    let working: Vec<String> =
        servers.iter().filter(works).map(|seen| seen.server.clone()).collect();
    for seen in servers.iter_mut().filter(|seen| working.contains(&seen.server)) {
        for grade in seen.findings.iter_mut().filter_map(|finding| finding.grade.as_mut()) {
            *grade = (*grade).min(Grade::Fair);
        }
    }
}

impl From<client::Finding> for Finding {
    fn from(found: client::Finding) -> Self {
        let details = Details::Step { step: found.step };
        Self { grade: Some(found.grade), text: found.text, details }
    }
}

impl From<TranscriptLine> for Finding {
    fn from(line: TranscriptLine) -> Self {
        Self::new(Details::Line { by: line.by }, line.grade, &line.line)
    }
}

/// Formats a duration in microseconds as milliseconds, such as `1.25 ms`.
pub(super) fn format_ms(duration: Duration) -> String {
    let us = duration.as_micros();
    format!("{}.{:02} ms", us / 1000, us % 1000 / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_fails_is_a_warning_if_its_server_has_a_working_one() {
        let seen = |server: &str, address: &str, grade| ServerReport {
            server: server.to_owned(),
            address: Some(address.parse().unwrap()),
            findings: vec![Finding::new(Details::Port { time: None }, Some(grade), "x")],
        };
        let mut servers = [
            seen("mail", "[2001:db8::1]:25", Grade::Bad),
            seen("mail", "192.0.2.1:25", Grade::Good),
            seen("backup", "192.0.2.2:25", Grade::Bad),
        ];
        downgrade_partial_failures(&mut servers);
        assert_eq!(servers.map(|seen| seen.grade()), [Grade::Fair, Grade::Good, Grade::Bad]);
    }
}
