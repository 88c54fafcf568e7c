//! A mail transaction, from MAIL to the end of the text.

use std::fmt;
use std::mem::take;
use std::net::IpAddr;
use std::time::Instant;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::command::{Mail, Rcpt};
use mxfleet_base::smtp::{
    Address, Authentication, Envelope, HeaderFields, Origin, Recipient, ReversePath,
};

use super::identity::Memory;
use super::received::{self, ReceivedField};

/// An envelope that is being received.
#[derive(Debug)]
pub struct Transaction {
    pub(super) mail: Mail,
    pub(super) recipients: Vec<Recipient>,
    /// The number of accepted RCPT commands, including repeated recipients.
    pub(super) accepted: usize,
    /// Whether the recipient is a return path that accepts only bounces, so that the text will be
    /// rejected.
    pub(super) only_bounces: bool,
    /// Whether a recipient was rejected, so that DATA without recipients gets 554, not 503.
    pub(super) rejected_any: bool,
    /// Whether a recipient was deferred, so that DATA without recipients gets 451.
    pub(super) deferred_any: bool,
    started: Instant,
    /// The total length of the recipients' addresses and parameters.
    text_bytes: usize,
    memory: Memory,
}

impl Transaction {
    pub(super) fn new(mail: Mail, now: Instant, memory: Memory) -> Self {
        Self {
            mail,
            recipients: Vec::new(),
            accepted: 0,
            only_bounces: false,
            rejected_any: false,
            deferred_any: false,
            started: now,
            text_bytes: 0,
            memory,
        }
    }

    /// Returns whether the limits allow another recipient, and reserves its memory if so.
    pub(super) fn make_room(&mut self, rcpt: &Rcpt, limits: &Limits) -> bool {
        let address = rcpt.to.as_ref().map_or(0, |address| address.as_str().len());
        let orcpt = rcpt.parameters.orcpt.as_ref().map_or(0, String::len);
        let text_bytes = self.text_bytes + address + orcpt;
        let bytes = text_bytes + (self.recipients.len() + 1) * size_of::<Recipient>();
        text_bytes <= limits.envelope_bytes_max && self.memory.reserve(bytes)
    }

    /// Adds an accepted recipient. A repeated recipient and its parameters are ignored, so that the
    /// server gets one copy.
    pub(super) fn add(&mut self, recipient: Recipient) {
        self.accepted += 1;
        if !self
            .recipients
            .iter()
            .any(|known| is_same(known.given_address(), recipient.given_address()))
        {
            let orcpt = recipient.orcpt.as_ref().map_or(0, String::len);
            let original = recipient.original.as_ref().map_or(0, |given| given.as_str().len());
            self.text_bytes += recipient.address.as_str().len() + orcpt + original;
            self.recipients.push(recipient);
        }
    }
}

/// Returns whether two addresses are the same mailbox. Local parts are compared case-sensitively,
/// because case may matter to their server (RFC 5321 section 2.4).
fn is_same(one: &Address, other: &Address) -> bool {
    one.local_part() == other.local_part() && one.domain() == other.domain()
}

/// The complete envelope and client details of a message whose text is about to arrive.
#[derive(Debug)]
pub struct IncomingEnvelope {
    pub(super) transaction: Transaction,
    pub(super) helo: String,
    pub(super) ip: IpAddr,
    pub(super) protocol: &'static str,
    pub(super) tls: Option<&'static str>,
    pub(super) mx_name: Option<String>,
}

impl IncomingEnvelope {
    /// Returns the SIZE parameter of MAIL, or 0 if the client gave none.
    pub(crate) fn declared_bytes(&self) -> u64 {
        self.transaction.mail.parameters.size.unwrap_or(0)
    }

    /// Returns when the MAIL command was accepted.
    pub fn started(&self) -> Instant {
        self.transaction.started
    }

    /// Returns the address of MAIL FROM, which is `None` for the null sender.
    pub fn sender(&self) -> &ReversePath {
        &self.transaction.mail.from
    }

    /// Returns the accepted recipients, without duplicates.
    pub fn recipients(&self) -> &[Recipient] {
        &self.transaction.recipients
    }

    /// Returns the client's IP address.
    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    /// Returns the name that the client gave in EHLO or HELO.
    pub fn helo(&self) -> &str {
        &self.helo
    }

    /// Returns the Received field to put before the text.
    pub fn received_field(
        &self,
        hostname: &str,
        client_name: Option<&str>,
        id: &dyn fmt::Display,
        now_us: u64,
    ) -> String {
        // With several recipients, `for` would disclose them to each other (RFC 5321 section 7.6).
        let only = match self.transaction.recipients.as_slice() {
            [recipient] => Some(recipient.given_address()),
            _ => None,
        };
        let trace = ReceivedField {
            helo: &self.helo,
            ip: self.ip,
            client_name,
            hostname,
            protocol: self.protocol,
            id,
            recipient: only,
            now_us,
        };
        received::format_received(&trace)
    }

    /// Takes the envelope to store; `received_at_us` is the time at which the text ended. The
    /// envelope's memory is counted until `self` is dropped.
    pub(crate) fn take_envelope(
        &mut self,
        received_at_us: u64,
        fields: HeaderFields,
        authentication: Option<Authentication>,
    ) -> Envelope {
        let Transaction { mail, recipients, .. } = &mut self.transaction;
        let parameters = take(&mut mail.parameters);
        Envelope {
            mail_from: mail.from.take(),
            recipients: take(recipients),
            body: parameters.body.unwrap_or_default(),
            smtputf8: parameters.smtputf8,
            ret: parameters.ret,
            envid: parameters.envid,
            authentication,
            origin: Origin {
                ip: Some(self.ip),
                name: None,
                helo: take(&mut self.helo),
                received_at_us,
                mx_name: self.mx_name.take(),
                tls: self.tls.map(str::to_owned),
                message_id: fields.message_id,
                from: fields.from,
            },
            ..Envelope::default()
        }
    }
}
