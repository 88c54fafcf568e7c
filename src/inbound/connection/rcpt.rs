//! Answers RCPT: asks the policy, the customer's server, the filters and the milters in turn.

use mxfleet_base::smtp::command::Rcpt;
use mxfleet_base::smtp::{Recipient, Reply};
use mxfleet_base::system::clock::wall_time;
use tokio::io::{AsyncRead, AsyncWrite};

use super::conversation::{Conversation, End};
use super::intake::Intake;
use crate::policy::{Decision, GUESSES};

/// The check name under which the log shows a rejected `<Postmaster>` without a domain.
const POSTMASTER_CHECK: &str = "role_address";

impl<S, I> Conversation<'_, '_, '_, S, I>
where
    S: AsyncRead + AsyncWrite + Unpin,
    I: Intake,
{
    pub(super) async fn handle_rcpt(&mut self, rcpt: Rcpt) -> Result<(), End> {
        let Rcpt { to, parameters } = rcpt;
        // Only `<Postmaster>` without a domain can fail here (RFC 5321 section 4.1.1.3).
        let mut to = match self.inbound.policy.target(to) {
            Ok(to) => to,
            Err(reply) => {
                self.out.rejections.note_rejected_recipient();
                self.inbound.log_rejected_recipient(&self.session, None, POSTMASTER_CHECK, &reply);
                let step = self.session.answer_rcpt(Err(reply), &mut self.out);
                return self.check_end(&step);
            }
        };
        let decision = self.decide(&mut to).await?;
        let address = to.given_address();
        let rejection = match decision {
            Decision::OnlyBounces => {
                let step = self.session.accept_without_message(&mut self.out);
                return self.check_end(&step);
            }
            Decision::Reject { reply, check } => Some((reply, check)),
            // Mail to role addresses is not filtered, so that a rejected sender can ask for help. A
            // quota limits it instead.
            Decision::Operators => self.inbound.check_role_quota(&self.session, address).await,
            Decision::Accept | Decision::Callout => {
                self.inbound.filter_recipient(&self.session, &mut self.screening, address).await
            }
        };
        let rejection = rejection
            .or_else(|| self.inbound.check_size(&self.session, &to))
            .or_else(|| self.inbound.check_share(&to));
        // These parameters travel on to the next server (RFC 3461 section 5.2.1).
        let (notify, orcpt) = (parameters.notify, parameters.orcpt);
        let answer = self.ask_milters(Recipient { notify, orcpt, ..to }, rejection).await;
        let step = self.session.answer_rcpt(answer, &mut self.out);
        self.check_end(&step)
    }

    /// Decides whether the recipient exists, as far as the fleet or the customer's server knows.
    async fn decide(&mut self, to: &mut Recipient) -> Result<Decision, End> {
        let policy = &self.inbound.policy;
        // This comes first, so that such a client causes no callout and learns nothing about `to`.
        if !self.session.is_secured()
            && let Some(refusal) = policy.refuse_plaintext(to, self.is_tls_offered)
        {
            return Ok(refusal);
        }
        let mut decision = policy.rcpt(self.session.sender(), to, wall_time());
        if to.has_own_mx && matches!(decision, Decision::Accept | Decision::Callout) {
            // The future is boxed because it is large and few sessions need it.
            Box::pin(policy.share_queue(to)).await;
        }
        if decision == Decision::Callout {
            // The callout takes time; send the earlier replies first.
            self.send().await?;
            decision = policy.verify(to, wall_time()).await;
        }
        if decision != Decision::Accept {
            return Ok(decision);
        }
        let client = (self.session.ip(), self.ticket.is_known);
        Ok(match policy.limit_guesses(to, client, &mut self.guesses) {
            Some(reply) => Decision::Reject { reply, check: GUESSES },
            None => Decision::Accept,
        })
    }

    /// Asks the milters about a recipient that has no `rejection` yet, and logs any rejection.
    /// Milters come last, because they assume that each recipient they accept gets the message.
    async fn ask_milters(
        &mut self,
        to: Recipient,
        mut rejection: Option<(Reply, &'static str)>,
    ) -> Result<Recipient, Reply> {
        let Self { inbound, session, screening, link, .. } = self;
        if rejection.is_none() {
            rejection = inbound.ask_milters(session, screening, link, &to).await;
        }
        let Some((reply, check)) = rejection else { return Ok(to) };
        self.out.rejections.note_rejected_recipient();
        self.inbound.log_rejected_recipient(&self.session, Some(&to), check, &reply);
        Err(reply)
    }
}
