//! Parses the answer of Rspamd, and interprets it as Rspamd's own milter does.
//!
//! A scan counts as failed if the group `antivirus` has no score and some symbol ends with `_FAIL`.
//! While DNS lookups fail too, that also defers a finding to which the operator has given neither a
//! score nor an action.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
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

/// What the malware scanners within Rspamd have done with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::filter) enum Scan {
    /// All scanners have run, and have reported nothing. There may be none.
    Clean,
    /// A rule has ended the check early, perhaps before the scanners had their turn.
    Skipped,
    /// A virus scanner could not check the message.
    Failed,
    /// A scanner has reported something.
    Found,
}

/// The groups of the symbols of the modules that run scanners, such as ClamAV, ICAP and oletools.
const ANTIVIRUS: &str = "antivirus";
const EXTERNAL_SERVICES: &str = "external_services";

/// Rspamd's verdict on a message, with the changes that it requests.
#[derive(Debug)]
pub(in crate::filter) struct Report {
    pub(in crate::filter) action: Action,
    pub(in crate::filter) score: f64,
    /// Whether a rule has chosen the action, instead of the score.
    pub(in crate::filter) is_forced: bool,
    pub(in crate::filter) scan: Scan,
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
    #[serde(default)]
    is_skipped: bool,
    /// The module that has forced the action. Rspamd 3.4 does not state it.
    passthrough_module: Option<String>,
    subject: Option<String>,
    #[serde(default)]
    messages: Value,
    /// The rules that have matched, by their names.
    #[serde(default)]
    symbols: BTreeMap<String, IgnoredAny>,
    /// The groups of these rules, by their names.
    #[serde(default)]
    groups: BTreeMap<String, Group>,
    /// The requested header and envelope changes, in the form that a milter would make them.
    #[serde(default)]
    milter: Value,
    #[serde(default, rename = "dkim-signature")]
    dkim_signature: Value,
}

#[derive(Deserialize)]
struct Group {
    score: f64,
}

/// Parses the JSON answer of Rspamd's `/checkv2`.
pub(in crate::filter) fn read(json: &[u8]) -> Result<Report, FilterError> {
    let answer: ScanResult =
        serde_json::from_slice(json).map_err(|error| FilterError::invalid(error.to_string()))?;
    let score = answer.score.unwrap_or_default();
    let is_high = answer.required_score.filter(|limit| *limit > 0.0).map(|limit| score >= limit);
    let known = answer.known_action();
    // For a custom action that an operator has defined, the score decides.
    let by_score = is_high == Some(true) && !answer.wants_no_action();
    let action = known.unwrap_or(if by_score { Action::Reject } else { Action::Accept });
    let text = answer.messages["smtp_message"].as_str().filter(|text| !text.is_empty());
    // Rspamd 3.4 shows a forced action only indirectly: by the symbol of the module
    // `force_actions`, by a score that calls for another action, or by the text of a reply.
    let fits_score = is_high.is_none_or(|is_high| is_high == (action == Action::Reject));
    let has_ended_early = answer.is_skipped
        || answer.passthrough_module.is_some()
        || answer.symbols.keys().any(|name| name.starts_with("FORCE_ACTION_"))
        || !fits_score
        || (text.is_some() && action != Action::Reject);
    Ok(Report {
        action,
        score,
        is_forced: has_ended_early || text.is_some(),
        scan: answer.finding().unwrap_or(if has_ended_early { Scan::Skipped } else { Scan::Clean }),
        text: text.map(reply_text),
        changes: answer.changes(),
    })
}

impl ScanResult {
    fn has_action(&self, name: &str) -> bool {
        self.action.replace('_', " ") == name
    }

    /// Returns whether a rule asks to report the action in a field, and not to apply it.
    fn wants_no_action(&self) -> bool {
        self.milter["no_action"] == true
    }

    fn known_action(&self) -> Option<Action> {
        match self.action.replace('_', " ").as_str() {
            _ if self.wants_no_action() => None,
            // `greylist` is only a range of scores; a deferral is reported as `soft reject`.
            "no action" | "greylist" => Some(Action::Accept),
            "add header" | "rewrite subject" => Some(Action::Mark),
            "soft reject" => Some(Action::Defer),
            "reject" | "discard" | "quarantine" => Some(Action::Reject),
            _ => None,
        }
    }

    /// Returns what the scanners have reported, if anything. Operators choose the names of their
    /// symbols, and the answer does not say which symbol is in which group. A failure has no
    /// score, and Rspamd appends `_FAIL` to its name.
    fn finding(&self) -> Option<Scan> {
        let has_failure = self.symbols.keys().any(|name| name.ends_with("_FAIL"));
        match self.groups.get(ANTIVIRUS) {
            Some(group) if group.score == 0.0 && has_failure => Some(Scan::Failed),
            Some(_) => Some(Scan::Found),
            None => self.groups.contains_key(EXTERNAL_SERVICES).then_some(Scan::Found),
        }
    }

    fn changes(&self) -> Result<Changes, FilterError> {
        let mut changes = parse_changes(&self.milter)?;
        let mut insert = |index, name, value| {
            changes.edit_header(Edit::Insert { index, field: Field::text(name, value)? })
        };
        for (index, signature) in (1..).zip(as_list(&self.dkim_signature)) {
            insert(index, "DKIM-Signature", text(signature)?)?;
        }
        if self.known_action().is_none() {
            insert(usize::MAX, "X-Rspamd-Action", &self.action)?;
        }
        let mut replace = |name: &str, value: &str| {
            let field = Some(Field::text(name, value)?);
            changes.edit_header(Edit::Change { name: name.into(), place: 1, field })
        };
        match (&self.milter["spam_header"], &self.subject) {
            (Value::String(value), _) if self.has_action("add header") => replace("X-Spam", value)?,
            (Value::Object(fields), _) if self.has_action("add header") => {
                fields.iter().try_for_each(|(name, value)| replace(name, text(value)?))?;
            }
            (_, Some(subject)) if self.has_action("rewrite subject") => {
                replace("Subject", &encode_subject(subject))?;
            }
            _ => {}
        }
        Ok(changes)
    }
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
    fn forced_actions_and_scans_are_known_from_what_rspamd_states() {
        let (found, failed) = (r#""symbols": {"CLAMAV": {}}"#, r#""symbols": {"CLAMAV_FAIL": {}}"#);
        let group = |name, score| format!(r#""groups": {{"{name}": {{"score": {score}}}}}"#);
        let (unscored, reply) = (group("antivirus", 0), r#""messages": {"smtp_message": "virus"}"#);
        for (action, score, fields, expected) in [
            ("reject", 20, r#""symbols": {"ASN_FAIL": {}, "A_VIRUS": {}}"#, (false, Scan::Clean)),
            ("reject", 20, reply, (true, Scan::Clean)),
            ("reject", 1, &format!("{found}, {unscored}, {reply}"), (true, Scan::Found)),
            ("reject", 20, &format!("{failed}, {}", group("antivirus", 20)), (false, Scan::Found)),
            ("reject", 20, &group("external_services", 20), (false, Scan::Found)),
            ("no action", 1, &format!("{failed}, {unscored}"), (false, Scan::Failed)),
            ("reject", 15, r#""is_skipped": true"#, (true, Scan::Skipped)),
            ("reject", 15, r#""passthrough_module": "multimap""#, (true, Scan::Skipped)),
            ("no action", 12, r#""symbols": {"FORCE_ACTION_A": {}}"#, (true, Scan::Skipped)),
            ("no action", 0, reply, (true, Scan::Skipped)),
            ("no action", 20, found, (true, Scan::Skipped)),
            ("reject", 1, found, (true, Scan::Skipped)),
        ] {
            let json = format!(
                r#"{{"action": "{action}", "score": {score}, "required_score": 15, {fields}}}"#
            );
            let report = read(json.as_bytes()).unwrap();
            assert_eq!((report.is_forced, report.scan), expected, "{json}");
        }
    }

    #[test]
    fn signatures_and_other_marks_are_changes_too() {
        let changes = |json: &str| read(json.as_bytes()).unwrap().changes.unwrap().header;
        let field = |name, value| Field::text(name, value).unwrap();
        assert_eq!(
            changes(r#"{"action": "no action", "dkim-signature": "v=1"}"#),
            [Edit::Insert { index: 1, field: field("DKIM-Signature", "v=1") }]
        );
        assert_eq!(
            changes(r#"{"action": "add header", "milter": {"spam_header": {"X-A": "1"}}}"#),
            [Edit::Change { name: "X-A".into(), place: 1, field: Some(field("X-A", "1")) }]
        );
        let unapplied = read(br#"{"action": "reject", "milter": {"no_action": true}}"#).unwrap();
        assert_eq!(unapplied.action, Action::Accept);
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
