//! What milters learn about the SMTP session: the arguments of commands, and macros. Does no I/O.

use std::net::SocketAddr;
use std::sync::Arc;

use mxfleet_base::smtp::command::Mail;
use mxfleet_base::smtp::{Address, BodyType, Notify, Recipient, Ret};

use super::packet::{self, MilterEvent, Negotiated};

/// The default macros of each stage, as in Postfix (`milter_connect_macros` and the others). Macros
/// for SASL and client certificates are absent, because this relay asks for neither.
const DEFAULT_MACROS: [&str; 7] = [
    "j {daemon_name} {daemon_addr} v _",
    "{tls_version} {cipher} {cipher_bits}",
    "i {mail_addr} {mail_host} {mail_mailer}",
    "i {rcpt_addr} {rcpt_host} {rcpt_mailer}",
    "i",
    "i",
    "i",
];
/// The maximum number of macros that a milter may request for one stage. Fewer than 20 exist.
const MACROS_MAX: usize = 50;

/// The addresses and TLS parameters of an SMTP client's connection.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionInfo {
    /// The address and port of the SMTP client.
    pub client: SocketAddr,
    /// The address and port that the client connected to.
    pub server: SocketAddr,
    /// The version of TLS, such as `TLSv1.3`, and the name of the cipher suite in rustls.
    pub tls: Option<(&'static str, &'static str)>,
}

/// What a milter learns about an SMTP session up to and including MAIL.
#[derive(Debug)]
pub(in crate::filter) struct SessionInfo {
    /// The name of this host, for the macros `j` and `{daemon_name}`.
    pub(in crate::filter) hostname: Arc<str>,
    pub(in crate::filter) link: ConnectionInfo,
    /// The name of the client, according to DNS.
    pub(in crate::filter) client_name: Option<String>,
    pub(in crate::filter) helo: String,
    pub(in crate::filter) mail: Mail,
}

/// The values from which the macros of a milter event are filled in.
#[derive(Debug, Clone, Copy)]
pub(super) struct MacroContext<'a> {
    pub(super) opening: &'a SessionInfo,
    /// The recipient, if the event is RCPT.
    pub(super) recipient: Option<&'a Address>,
    /// The queue ID. As in Postfix, a message has no ID yet at MAIL and the first RCPT.
    pub(super) id: Option<&'a str>,
}

impl MacroContext<'_> {
    /// Returns the payload of the macro packet for `step`, or `None` if that event has no macros.
    pub(super) fn macros(self, step: MilterEvent, negotiated: &Negotiated) -> Option<Vec<u8>> {
        let stage = step.stage?;
        let names = negotiated.macros[stage].as_deref().unwrap_or(DEFAULT_MACROS[stage]);
        let mut data = vec![step.command];
        for name in names.split([' ', ',']).filter(|name| !name.is_empty()).take(MACROS_MAX) {
            if let Some(value) = self.value(name.trim_matches(['{', '}'])) {
                data.extend(packet::encode_strings([name, &value]));
            }
        }
        Some(data)
    }

    fn value(self, name: &str) -> Option<String> {
        let SessionInfo { hostname, link, client_name, mail, .. } = self.opening;
        let (ip, sender) = (link.client.ip().to_canonical(), mail.from.as_ref());
        let client_name = client_name.as_deref().unwrap_or("unknown");
        Some(match name {
            "i" => self.id?.to_owned(),
            "j" | "daemon_name" => hostname.to_string(),
            "v" => concat!("mxfleet ", env!("CARGO_PKG_VERSION")).to_owned(),
            "_" => format!("{client_name} [{ip}]"),
            "daemon_addr" => link.server.ip().to_canonical().to_string(),
            "daemon_port" => link.server.port().to_string(),
            "client_addr" => packet::address_literal(ip),
            "client_port" => link.client.port().to_string(),
            "client_name" => client_name.to_owned(),
            "tls_version" => link.tls?.0.to_owned(),
            "cipher" => link.tls?.1.replace("TLS13_", "TLS_"),
            "cipher_bits" => if link.tls?.1.contains("_128_") { "128" } else { "256" }.to_owned(),
            "mail_addr" => sender.map_or("", Address::as_str).to_owned(),
            "mail_host" => sender.map_or("", Address::domain).to_owned(),
            "mail_mailer" => "smtp".to_owned(),
            "rcpt_addr" => self.recipient?.as_str().to_owned(),
            "rcpt_host" => self.recipient?.domain().to_owned(),
            "rcpt_mailer" => self.recipient.map(|_| "relay")?.to_owned(),
            _ => return None,
        })
    }
}

/// Encodes the payload of the `MAIL` packet: the sender and the parameters.
pub(super) fn encode_mail(Mail { from, parameters }: &Mail) -> Vec<u8> {
    let arguments = [
        Some(format!("<{}>", from.as_ref().map_or("", Address::as_str))),
        parameters.size.map(|size| format!("SIZE={size}")),
        parameters.body.map(|body| match body {
            BodyType::SevenBit => "BODY=7BIT".to_owned(),
            BodyType::EightBitMime => "BODY=8BITMIME".to_owned(),
        }),
        parameters.smtputf8.then(|| "SMTPUTF8".to_owned()),
        parameters.ret.map(|ret| match ret {
            Ret::Full => "RET=FULL".to_owned(),
            Ret::Hdrs => "RET=HDRS".to_owned(),
        }),
        parameters.envid.as_ref().map(|envid| format!("ENVID={envid}")),
    ];
    packet::encode_strings(arguments.into_iter().flatten())
}

/// Encodes the payload of the `RCPT` packet: the recipient and the parameters.
pub(super) fn encode_rcpt(to: &Recipient) -> Vec<u8> {
    let (address, Recipient { notify, orcpt, .. }) = (to.given_address(), to);
    let notify = notify.map(|Notify { success, failure, delay }| {
        let events = [(success, "SUCCESS"), (failure, "FAILURE"), (delay, "DELAY")];
        let names: Vec<&str> = events.iter().filter(|event| event.0).map(|event| event.1).collect();
        format!("NOTIFY={}", if names.is_empty() { "NEVER".to_owned() } else { names.join(",") })
    });
    let orcpt = orcpt.as_ref().map(|orcpt| format!("ORCPT={orcpt}"));
    packet::encode_strings(
        [Some(format!("<{}>", address.as_str())), notify, orcpt].into_iter().flatten(),
    )
}
