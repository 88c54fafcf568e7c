//! Helpers for the tests of the client.

use std::sync::Arc;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Cause, Envelope, Failure, Response, Stage};
pub(crate) use mxfleet_base::testing::{acceptor, envelope, self_signed};
use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::SmtpOptions;
use test_servers::mail::Playback;

use super::{Client, Hop, OutgoingMessage, Roots, Text};

/// A scripted server as the next hop.
pub(crate) trait AsHop {
    /// The hop has the name `mx.example.test`.
    fn hop(&self, tls: TlsPolicy) -> Hop;
}

impl AsHop for Playback {
    fn hop(&self, tls: TlsPolicy) -> Hop {
        Hop {
            alias_of: None,
            name: "mx.example.test".to_owned(),
            address: self.address,
            server: self.address,
            tls,
            smtp: SmtpOptions::default(),
            is_smarthost: false,
        }
    }
}

/// A client that trusts `roots`, with short timeouts.
pub(crate) fn client_with(roots: &Roots, limits: Limits) -> Client {
    Client::new("client.example.test".to_owned(), Arc::new(limits), roots).unwrap()
}

/// A client with the default limits.
pub(crate) fn client() -> Client {
    client_with(&Roots::unrelated(), Limits::default())
}

/// `text` for these recipients of `envelope`.
pub(crate) fn outgoing<'a>(
    envelope: &'a Envelope,
    recipients: &'a [u32],
    text: &'static str,
) -> OutgoingMessage<'a> {
    let bytes = u64::try_from(text.len()).unwrap();
    OutgoingMessage {
        envelope,
        recipients,
        bytes,
        text: Text::Whole(text.into()),
        broke_over_tls: false,
    }
}

/// Responses in short: `rcpt 550`, `final-dot broken`, `mail unsupported 5.6.7`, `untried`.
pub(crate) fn short(responses: &[Response]) -> Vec<String> {
    let one = |response: &Response| match response {
        Response::Accepted { stage, reply }
        | Response::Failed(Failure { stage, reply: Some(reply), .. }) => {
            format!("{stage} {}", reply.code)
        }
        Response::Failed(Failure {
            stage: Stage::FinalDot, cause: Cause::Garbled, text, ..
        }) => {
            format!("final-dot unclear {text}")
        }
        Response::Failed(Failure { stage, cause, .. }) if cause.is_broken() => {
            format!("{stage} broken")
        }
        Response::Failed(Failure { stage, status, .. }) => format!("{stage} unsupported {status}"),
        Response::NotTried => "untried".to_owned(),
    };
    responses.iter().map(one).collect()
}
