//! The TLS handshake after STARTTLS (RFC 3207).

use std::net::IpAddr;

use mxfleet_base::smtp::rejections::RejectionKind;
use mxfleet_base::telemetry::delivery_log::Rejection;
use mxfleet_state::settings;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::Inbound;
use super::conversation::{Conversation, End};
use super::counters::COUNTERS;
use super::intake::Intake;
use super::wire::MaybeTlsStream;

impl<S, I> Conversation<'_, '_, '_, S, I>
where
    S: AsyncRead + AsyncWrite + Unpin,
    I: Intake,
{
    /// Upgrades the connection to TLS. The input buffer is empty, because the session rejects
    /// clients that pipeline commands after STARTTLS (CVE-2011-0411).
    pub(super) async fn start_tls(&mut self) -> Result<(), End> {
        self.send().await?;
        self.input.clear();
        let identity = &self.inbound.tls;
        let MaybeTlsStream::Clear(stream) = std::mem::replace(&mut self.wire, MaybeTlsStream::Gone)
        else {
            return Err(End::Gone);
        };
        let timeout = self.inbound.limits().tls_handshake_timeout;
        let now = Instant::now();
        self.deadline.set(now, now + timeout);
        // The handshake is boxed because it needs more memory than the rest of the session.
        match self.deadline.timeout(Box::pin(identity.accept(stream))).await {
            Some(Ok(stream)) => {
                let version = stream.get_ref().1.protocol_version();
                COUNTERS.count_handshake(version);
                let name = stream.get_ref().1.server_name().map(str::to_ascii_lowercase);
                let is_newest = version == Some(rustls::ProtocolVersion::TLSv1_3);
                let version = if is_newest { "TLSv1.3" } else { "TLSv1.2" };
                let suite = stream.get_ref().1.negotiated_cipher_suite();
                let cipher = suite.and_then(|suite| suite.suite().as_str());
                self.link.tls = Some((version, cipher.unwrap_or_default()));
                self.session
                    .on_tls_established(version, name.filter(|name| identity.has_name(name)));
                self.wire = MaybeTlsStream::Tls(Box::new(stream));
                self.start_command_timeout();
                Ok(())
            }
            Some(Err(error)) => self.fail_handshake(&error.to_string()),
            None => self.fail_handshake("timed out"),
        }
    }

    /// Logs a failed TLS handshake and ends the connection without a reply, since plaintext is no
    /// longer allowed. Support needs the log line: some clients never fall back, and their mail
    /// leaves no other sign.
    fn fail_handshake(&self, why: &str) -> Result<(), End> {
        COUNTERS.tls_failed.inc();
        self.inbound.log.rejected(&Rejection {
            id: None,
            client: self.session.ip(),
            helo: self.session.helo(),
            tls: false,
            kind: RejectionKind::TLS_HANDSHAKE,
            addresses: None,
            domain: None,
            reply: &format!("454 4.7.0 TLS handshake failed: {why}"),
        });
        Err(End::Gone)
    }
}

impl<I: Intake> Inbound<I> {
    /// Returns whether STARTTLS is offered to `client`.
    pub(super) fn offers_tls(&self, client: IpAddr) -> bool {
        let view = self.policy.state();
        let networks = view.settings().get(settings::smtp::NO_STARTTLS_NETWORKS);
        !networks.iter().any(|network| network.contains(&client))
    }
}
