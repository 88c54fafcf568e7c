//! The operator's templates for notifications to customers.
//!
//! The state stores them as text. The node that takes one checks it, because the language of
//! templates may differ between versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CommandError, Outcome, State};

/// The length of a template. The longest built-in one has a fifth of it.
pub const TEMPLATE_BYTES_MAX: usize = 32 << 10;
/// More than there are kinds of notifications, and few enough for one part of a snapshot.
const TEMPLATES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 64;

/// The templates that replace built-in ones, by the name of their notification.
#[derive(Debug, Clone, Default)]
pub struct NotificationTemplates(Arc<BTreeMap<String, String>>);

impl NotificationTemplates {
    /// The template of a notification; `None` if the built-in one is used.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Names and templates, in order of name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, template)| (name.as_str(), template.as_str()))
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (String, String)> {
        self.iter().map(|(name, template)| (name.to_owned(), template.to_owned()))
    }

    pub(super) fn restore(&mut self, rows: Vec<(String, String)>) {
        Arc::make_mut(&mut self.0).extend(rows);
    }
}

/// A change of the templates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotificationCommand {
    /// Replace the template of a notification. The outcome is 0 if it is the same.
    Set {
        /// The name of the notification.
        name: String,
        /// At most [`TEMPLATE_BYTES_MAX`]; `None` restores the built-in one.
        template: Option<String>,
    },
}

impl NotificationCommand {
    pub(super) fn summary(&self) -> String {
        match self {
            Self::Set { name, template: Some(_) } => format!("notification set {name}"),
            Self::Set { name, template: None } => format!("notification reset {name}"),
        }
    }

    pub(super) fn apply(&self, state: &mut State) -> Outcome {
        let Self::Set { name, template } = self;
        let templates = Arc::make_mut(&mut state.notifications.0);
        let Some(template) = template else { return Ok(templates.remove(name).is_some().into()) };
        if template.len() > TEMPLATE_BYTES_MAX {
            return Err(CommandError::invalid("a template has at most 32 KiB"));
        }
        let has_room = templates.len() < TEMPLATES_MAX || templates.contains_key(name);
        if name.len() > NAME_BYTES_MAX || !has_room {
            return Err(CommandError::invalid("there is no such notification"));
        }
        let before = templates.insert(name.clone(), template.clone());
        Ok(u64::from(before.as_ref() != Some(template)))
    }
}
