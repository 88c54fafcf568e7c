//! The data types of a setup guide for a mail server or spam filter.

use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::probe::Obstacle;

/// The steps that configure one mail product to accept mail from the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Guide {
    /// The guide's ID on pages and in commands, such as `postfix`.
    pub id: String,
    /// The name of the mail server or filter, such as "Microsoft 365".
    pub server: String,
    /// The steps that the customer should follow, in order.
    pub steps: Vec<Instruction>,
}

/// One step of a setup guide.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Instruction {
    /// The heading, which states what the step achieves.
    pub title: String,
    /// The explanation of what the customer should do.
    pub text: String,
    /// The commands or configuration lines to copy, with the fleet's addresses filled in.
    pub lines: Vec<String>,
    /// The kinds of rejections that this step prevents.
    pub solves: Vec<Obstacle>,
}

/// The values that are filled into a setup guide.
#[derive(Clone, Copy)]
pub(super) struct GuideInputs<'a> {
    /// The IP addresses that the fleet delivers from.
    pub(super) addresses: &'a [IpAddr],
    /// A domain of the customer.
    pub(super) domain: &'a str,
    /// Whether the fleet is the domain's backup MX, so that most mail reaches the server directly.
    pub(super) is_backup: bool,
}

impl GuideInputs<'_> {
    /// Returns the fleet's addresses, separated by `between`.
    pub(super) fn join_addresses(self, between: &str) -> String {
        self.map_addresses(ToString::to_string).join(between)
    }

    /// Formats each of the fleet's addresses with `line`.
    pub(super) fn map_addresses(self, line: impl Fn(&IpAddr) -> String) -> Vec<String> {
        self.addresses.iter().map(line).collect()
    }
}

impl Guide {
    pub(super) fn new(id: &str, server: &str, steps: Vec<Instruction>) -> Self {
        Self { id: id.to_owned(), server: server.to_owned(), steps }
    }
}

impl Instruction {
    pub(super) fn new(title: &str, text: &str) -> Self {
        let (title, text) = (title.to_owned(), text.to_owned());
        Self { title, text, lines: Vec::new(), solves: Vec::new() }
    }

    pub(super) fn lines(self, lines: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { lines: lines.into_iter().map(Into::into).collect(), ..self }
    }

    pub(super) fn solves(self, solves: &[Obstacle]) -> Self {
        Self { solves: solves.to_vec(), ..self }
    }
}
