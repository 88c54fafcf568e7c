//! The operator's templates for notifications to customers.
//!
//! The state stores templates as unparsed text. The node that accepts a template validates it,
//! because the template language may differ between versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CommandError, Outcome, State};

/// The maximum size of a template, about five times that of the longest built-in template.
pub const TEMPLATE_BYTES_MAX: usize = 32 << 10;
/// The most templates that are stored: more than there are kinds of notifications, and few enough
/// for one part of a snapshot.
const TEMPLATES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 64;

/// The templates that replace built-in ones, by the name of their notification.
#[derive(Debug, Clone, Default)]
pub struct NotificationTemplates(Arc<BTreeMap<String, String>>);

impl NotificationTemplates {
    /// Returns the custom template of a notification, or `None` if the built-in template is used.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the name and custom template of each customized notification, sorted by name.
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

/// A command that changes the templates of notifications to customers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotificationCommand {
    /// Replaces the template of a notification. The outcome is 0 if the template is unchanged.
    Set {
        /// The name of the notification.
        name: String,
        /// The new template, of at most [`TEMPLATE_BYTES_MAX`]; `None` restores the built-in
        /// template.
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
