//! Formats the delivery log as one JSON object per line.

use std::net::IpAddr;
use std::time::Duration;

use serde::Serialize;

use super::{
    Acceptance, Attempt, Delays, Encryption, OmittedRejections, Rejection, Status, Time,
    truncate_reply,
};
use crate::smtp::{FailureKind, RejectionKind};

#[derive(Serialize)]
struct Line<'a, T> {
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    event: &'static str,
    #[serde(flatten)]
    content: T,
}

fn line<T: Serialize>(time: Time, id: Option<&str>, event: &'static str, content: T) -> String {
    let line = Line { time: time.to_string(), id, event, content };
    let mut line = serde_json::to_string(&line).unwrap_or_default();
    line.push('\n');
    line
}

pub(super) fn accepted(acceptance: &Acceptance<'_>, time: Time) -> String {
    #[derive(Serialize)]
    struct Accepted<'a> {
        from: &'a str,
        size: u64,
        nrcpt: usize,
        client: Option<IpAddr>,
        helo: Option<&'a str>,
        tls: Option<&'a str>,
        message_id: Option<&'a str>,
    }
    let origin = &acceptance.envelope.origin;
    let content = Accepted {
        from: acceptance.from(),
        size: acceptance.bytes,
        nrcpt: acceptance.envelope.recipients.len(),
        client: origin.ip,
        helo: origin.ip.map(|_| origin.helo.as_str()),
        tls: origin.tls.as_deref(),
        message_id: origin.message_id.as_deref(),
    };
    line(time, Some(acceptance.id), "accepted", content)
}

pub(super) fn attempt(attempt: &Attempt<'_>, time: Time) -> String {
    let Some(cause) = attempt.duplicate else { return result_line(attempt, time) };
    let content = serde_json::json!({"to": attempt.to(), "cause": cause, "reply": truncate_reply(attempt.reply)});
    let failed = attempt.failure.map(|_| result_line(attempt, time)).unwrap_or_default();
    failed + &line(time, Some(attempt.id), "possible_duplicate", content)
}

fn result_line(attempt: &Attempt<'_>, time: Time) -> String {
    #[derive(Serialize)]
    struct Content<'a> {
        to: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        orig_to: Option<&'a str>,
        relay: Option<&'a str>,
        #[serde(flatten)]
        encryption: Option<&'a Encryption>,
        delay: f64,
        delays: [f64; 4],
        dsn: String,
        status: Status,
        reply: &'a str,
        #[serde(flatten)]
        failure: Option<FailureKind>,
    }
    let Delays { due_us, queued_us, connect_us, transmit_us } = attempt.delays;
    let seconds = |us: u64| Duration::from_micros(us).as_secs_f64();
    let content = Content {
        to: attempt.to(),
        orig_to: attempt.orig_to(),
        relay: attempt.relay,
        encryption: attempt.encryption.get().copied(),
        delay: seconds(attempt.delays.total_us()),
        delays: [due_us, queued_us, connect_us, transmit_us].map(seconds),
        dsn: attempt.dsn.to_string(),
        status: attempt.status,
        reply: &truncate_reply(attempt.reply),
        failure: attempt.failure,
    };
    line(time, Some(attempt.id), "attempt", content)
}

pub(super) fn removed(id: &str, time: Time) -> String {
    line(time, Some(id), "removed", serde_json::Map::new())
}

pub(super) fn operator_action(id: Option<&str>, what: &str, by: &str, time: Time) -> String {
    line(time, id, "operated", serde_json::json!({"what": what, "by": by}))
}

pub(super) fn omitted(omitted: &OmittedRejections, time: Time) -> String {
    let OmittedRejections { check, domain, count } = omitted;
    line(
        time,
        None,
        "omitted",
        serde_json::json!({"check": check, "domain": domain, "count": count}),
    )
}

pub(super) fn rejected(rejection: &Rejection<'_>, time: Time) -> String {
    #[derive(Serialize)]
    struct Rejected<'a> {
        client: IpAddr,
        helo: Option<&'a str>,
        tls: bool,
        command: &'a str,
        from: Option<&'a str>,
        to: Option<&'a str>,
        check: &'a str,
        reply: &'a str,
    }
    let Rejection { id, client, helo, tls, kind, addresses, reply, .. } = *rejection;
    let RejectionKind { name: check, command, is_error } = kind;
    let (from, to) = addresses.unzip();
    let event = if is_error { "error" } else { "rejected" };
    let reply = &truncate_reply(reply);
    line(time, id, event, Rejected { client, helo, tls, command, from, to, check, reply })
}
