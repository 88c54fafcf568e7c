//! Writes tables as files for spreadsheets.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use mxfleet_admin::Answer;
use mxfleet_admin::protocol::ApiError;

/// Builds the download of the file `name`, whose first row is its header.
pub(crate) fn csv_file(name: &str, rows: impl Iterator<Item = Vec<String>>) -> Answer<Response> {
    let mut file = csv::Writer::from_writer(Vec::new());
    for row in rows {
        let written = file.write_record(row.iter().map(|cell| escape_formulas(cell)));
        written.map_err(|error| ApiError::unavailable(error.to_string()))?;
    }
    let text = file.into_inner().map_err(|error| ApiError::unavailable(error.to_string()))?;
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    Ok((headers, text).into_response())
}

/// Escapes `cell` so that a spreadsheet does not run it as a formula. Text after a semicolon is
/// escaped too, because many spreadsheets split cells there.
fn escape_formulas(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    let mut is_start = true;
    for character in cell.chars() {
        if is_start && matches!(character, '=' | '+' | '-' | '@') {
            text.push('\'');
        }
        is_start = matches!(character, ';' | '\t' | '\r' | '\n') || is_start && character == '"';
        text.push(character);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_a_formula() {
        assert_eq!(escape_formulas("=1+1"), "'=1+1");
        assert_eq!(escape_formulas("trace --to a@b;=1+1"), "trace --to a@b;'=1+1");
    }
}
