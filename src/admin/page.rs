//! Pagination of long lists, so that no answer takes much memory or time.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Answer;
use super::protocol::ApiError;

/// The most rows in one answer. This many domains take about 25 MiB while they are sent.
pub(crate) const ROWS_MAX: usize = 5000;

/// A part of a list that is sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct Page {
    /// Begin after this name, which is the last one of the page before
    #[arg(long, value_name = "NAME")]
    pub after: Option<String>,
    /// List at most this many, up to 5000. A page with fewer is the last one
    #[arg(long, value_name = "COUNT")]
    pub limit: Option<usize>,
}

impl Page {
    /// Returns this page's rows by calling `find` with the name to begin after and a count. Without
    /// a limit, returns all rows or an error, never a part that could be mistaken for the whole.
    pub(super) fn rows<T>(&self, find: impl FnOnce(&str, usize) -> Vec<T>) -> Answer<Vec<T>> {
        if self.limit.is_some_and(|limit| !(1..=ROWS_MAX).contains(&limit)) {
            return Err(ApiError::invalid(format!("the limit is 1 to {ROWS_MAX}")));
        }
        let after = self.after.as_deref().unwrap_or_default();
        let rows = find(after, self.limit.unwrap_or(ROWS_MAX + 1));
        if rows.len() > ROWS_MAX {
            return Err(ApiError::invalid(format!(
                "there are more than {ROWS_MAX} rows; set `limit`, and for each further page set \
                 `after` to the last name of the one before"
            )));
        }
        Ok(rows)
    }
}
