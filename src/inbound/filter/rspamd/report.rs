//! Parses the answer of Rspamd, and interprets it as Rspamd's own milter does.

use serde::Deserialize;
use serde_json::Value;

use crate::filter::edit::{Changes, Edit};
use crate::filter::envelope::EnvelopeEdit;
use crate::filter::error::FilterError;
use crate::filter::field::{Field, encode_subject};
use crate::filter::reply_text;

/// What Rspamd recommends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::filter) enum Action {
    Accept,
    /// The message is probably spam.
    Mark,
    Defer,
    Reject,
}

/// Rspamd's verdict on a message, with the changes that it requests.
#[derive(Debug)]
pub(in crate::filter) struct Report {
    pub(in crate::filter) action: Action,
    pub(in crate::filter) score: f64,
    /// Whether one of Rspamd's virus scanners has found something.
    pub(in crate::filter) has_virus: bool,
    /// The text that Rspamd suggests for the SMTP reply, if any.
    pub(in crate::filter) text: Option<String>,
    /// The changes that Rspamd requests. An invalid change must not cancel a rejection, because the
    /// sender may have caused it.
    pub(in crate::filter) changes: Result<Changes, FilterError>,
}

#[derive(Deserialize)]
struct ScanResult {
    action: String,
    score: Option<f64>,
    /// The score at or above which Rspamd rejects.
    required_score: Option<f64>,
    subject: Option<String>,
    #[serde(default)]
    messages: Value,
    /// The rules that have matched, by their names.
    #[serde(default)]
    symbols: Value,
    /// The requested header and envelope changes, in the form that a milter would make them.
    #[serde(default)]
    milter: Value,
}

/// Parses the JSON answer of Rspamd's `/checkv2`.
pub(in crate::filter) fn read(json: &[u8]) -> Result<Report, FilterError> {
    let answer: ScanResult =
        serde_json::from_slice(json).map_err(|error| FilterError::invalid(error.to_string()))?;
    let score = answer.score.unwrap_or_default();
    let name = answer.action.replace('_', " ");
    let known = match name.as_str() {
        // `greylist` is only a range of scores; a deferral is reported as `soft reject`.
        "no action" | "greylist" => Some(Action::Accept),
        "add header" | "rewrite subject" => Some(Action::Mark),
        "soft reject" => Some(Action::Defer),
        "reject" | "discard" | "quarantine" => Some(Action::Reject),
        _ => None,
    };
    // For a custom action that an operator has defined, the score decides, and `X-Rspamd-Action`
    // records the action's name.
    let is_high = answer.required_score.is_some_and(|limit| limit > 0.0 && score >= limit);
    let action = known.unwrap_or(if is_high { Action::Reject } else { Action::Accept });
    let changes = parse_changes(&answer.milter).and_then(|mut changes| {
        if known.is_none() {
            let field = Field::text("X-Rspamd-Action", &answer.action)?;
            changes.edit_header(Edit::Insert { index: usize::MAX, field })?;
        }
        if let Some(subject) = answer.subject.as_ref().filter(|_| name == "rewrite subject") {
            let field = Some(Field::text("Subject", &encode_subject(subject))?);
            changes.edit_header(Edit::Change { name: "Subject".into(), place: 1, field })?;
        }
        Ok(changes)
    });
    let text = answer.messages["smtp_message"].as_str().filter(|text| !text.is_empty());
    // These are the default symbols of the module `antivirus`, and its default reply.
    let mut symbols = answer.symbols.as_object().into_iter().flatten();
    let has_virus = symbols.any(|(name, _)| name.ends_with("_VIRUS"))
        || text.is_some_and(|text| text.to_lowercase().contains("virus"));
    Ok(Report { action, score, has_virus, text: text.map(reply_text), changes })
}

fn parse_changes(milter: &Value) -> Result<Changes, FilterError> {
    let mut changes = Changes::default();
    let entries = |key: &str| milter[key].as_object().into_iter().flatten();
    for (name, places) in entries("remove_headers") {
        let places = as_list(places).iter().map(|place| place.as_i64().unwrap_or(0)).collect();
        changes.edit_header(Edit::Remove { name: name.as_str().into(), places })?;
    }
    for (name, values) in entries("add_headers") {
        for value in as_list(values) {
            let field = Field::text(name, text(value.get("value").unwrap_or(value))?)?;
            // A negative or missing position appends the field to the header.
            let index = value["order"].as_u64().or(value["index"].as_u64());
            let index = index.and_then(|index| index.try_into().ok()).unwrap_or(usize::MAX);
            changes.edit_header(Edit::Insert { index, field })?;
        }
    }
    for sender in as_list(&milter["change_from"]) {
        changes.edit_envelope(EnvelopeEdit::sender(text(sender)?)?)?;
    }
    for to in as_list(&milter["add_rcpt"]) {
        changes.edit_envelope(EnvelopeEdit::add(text(to)?, "")?)?;
    }
    for to in as_list(&milter["del_rcpt"]) {
        changes.edit_envelope(EnvelopeEdit::remove(text(to)?)?)?;
    }
    Ok(changes)
}

/// Returns `value` as a list. Rspamd writes a single value without an array, and an empty Lua table
/// as an empty object.
fn as_list(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Object(entries) if entries.is_empty() => &[],
        Value::Array(values) => values,
        value => std::slice::from_ref(value),
    }
}

fn text(value: &Value) -> Result<&str, FilterError> {
    value.as_str().ok_or_else(|| FilterError::invalid("a field or an address is no string"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_may_contain_changes_in_several_forms() {
        let answer = r#"{"action": "rewrite subject", "score": 7.5, "subject": "[x] \u00fc",
            "messages": {"smtp_message": "no"}, "unknown": 1, "milter": {
                "remove_headers": {"X-A": [1, -1]}, "add_headers": {
                    "X-B": "1", "X-C": [{"value": "2", "order": 1}, {"value": "3", "order": -1}]
                }, "change_from": "<>", "add_rcpt": ["a@x.test"], "del_rcpt": ["<b@x.test>"]
            }}"#;
        let report = read(answer.as_bytes()).unwrap();
        assert_eq!((report.action, report.text.as_deref()), (Action::Mark, Some("no")));
        let field = |name, value| Field::text(name, value).unwrap();
        let subject = Some(field("Subject", "=?utf-8?B?W3hdIMO8?="));
        let changes = report.changes.unwrap();
        let header = [
            Edit::Remove { name: "X-A".into(), places: [1, -1].into() },
            Edit::Insert { index: usize::MAX, field: field("X-B", "1") },
            Edit::Insert { index: 1, field: field("X-C", "2") },
            Edit::Insert { index: usize::MAX, field: field("X-C", "3") },
            Edit::Change { name: "Subject".into(), place: 1, field: subject },
        ];
        assert_eq!(changes.header, header);
        let (add, remove) = (EnvelopeEdit::add("a@x.test", ""), EnvelopeEdit::remove("b@x.test"));
        assert_eq!(changes.envelope, [EnvelopeEdit::Sender(None), add.unwrap(), remove.unwrap()]);
    }

    #[test]
    fn the_score_decides_after_an_unknown_action() {
        for (score, action) in [(14, Action::Accept), (15, Action::Reject)] {
            let json = format!(r#"{{"action": "phish", "score": {score}, "required_score": 15}}"#);
            let report = read(json.as_bytes()).unwrap();
            let field = Field::text("X-Rspamd-Action", "phish").unwrap();
            assert_eq!(report.action, action);
            assert_eq!(report.changes.unwrap().header, [Edit::Insert { index: usize::MAX, field }]);
        }
    }

    #[test]
    fn a_virus_is_recognized_by_its_symbol_or_its_reply() {
        for (fields, has_virus) in [
            (r#""symbols": {"CLAM_VIRUS": {}}"#, true),
            (r#""messages": {"smtp_message": "clamav: virus found: \"Eicar\""}"#, true),
            (r#""symbols": {"RBL_VIRUSFREE_BOTNET": {}, "GTUBE": {}}"#, false),
        ] {
            let report = read(format!(r#"{{"action": "reject", {fields}}}"#).as_bytes()).unwrap();
            assert_eq!(report.has_virus, has_virus, "{fields}");
        }
    }

    #[test]
    fn an_invalid_change_does_not_hide_the_action() {
        for answer in ["", "[]", "{}", r#"{"action": "reject", "score": "x"}"#] {
            assert!(read(answer.as_bytes()).is_err(), "{answer}");
        }
        let report = read(br#"{"action": "reject", "milter": {"add_headers": {"X": 1}}}"#).unwrap();
        assert!(report.action == Action::Reject && report.changes.is_err());
    }
}
