//! Reads long lists from a node page by page.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::page::Page;
use serde::de::DeserializeOwned;

/// The number of rows that are requested in one call. The node answers such a call in a few
/// milliseconds.
const PAGE_ROWS: usize = 1000;

/// Fetches the page of rows that `wanted` describes. If `wanted` has no limit, fetches all
/// remaining rows page by page.
pub(super) fn read<T: DeserializeOwned + 'static>(
    client: &AdminClient,
    wanted: &Page,
    call: impl Fn(Page) -> Call,
    name: impl Fn(&T) -> &String,
) -> anyhow::Result<Vec<T>> {
    if wanted.limit.is_some() {
        return client.call(&call(wanted.clone()));
    }
    let mut rows: Vec<T> = Vec::new();
    loop {
        let after = rows.last().map(&name).or(wanted.after.as_ref()).cloned();
        let page: Vec<T> = client.call(&call(Page { after, limit: Some(PAGE_ROWS) }))?;
        let is_last = page.len() < PAGE_ROWS;
        rows.extend(page);
        if is_last {
            return Ok(rows);
        }
    }
}
