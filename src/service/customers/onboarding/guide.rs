//! The steps for one mail server or filter.

use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::probe::Obstacle;

/// The steps for one product.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Guide {
    /// Its ID on pages and in commands.
    pub id: String,
    /// The name of the product.
    pub server: String,
    /// The steps, in order.
    pub steps: Vec<Instruction>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Instruction {
    /// What it achieves.
    pub title: String,
    /// What to do.
    pub text: String,
    /// Lines to copy, with our addresses.
    pub lines: Vec<String>,
    /// The rejections that it prevents.
    pub solves: Vec<Obstacle>,
}

/// What the steps contain.
#[derive(Clone, Copy)]
pub(super) struct Values<'a> {
    /// Our addresses.
    pub(super) addresses: &'a [IpAddr],
    /// A domain of the customer.
    pub(super) domain: &'a str,
    /// The fleet is its backup MX, so most mail reaches the server directly.
    pub(super) is_backup: bool,
}

impl Values<'_> {
    /// All addresses with `between` them.
    pub(super) fn joined(self, between: &str) -> String {
        self.each(ToString::to_string).join(between)
    }

    /// One line for each address.
    pub(super) fn each(self, line: impl Fn(&IpAddr) -> String) -> Vec<String> {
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
