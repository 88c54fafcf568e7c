//! The filter checks at RCPT, and the state that they keep until the end of the transaction.
//!
//! DNS can answer differently each time, and the sender may control it. So each question is asked
//! once, and the rules under which the first recipient was accepted apply to the message.

use std::net::IpAddr;
use std::sync::Arc;

use mxfleet_base::authentication::Client;
use mxfleet_base::smtp::command::Mail;
use mxfleet_base::smtp::{Address, Enhanced, Recipient, Reply, ReversePath};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::settings::{FilterKind, FilterMode};
use mxfleet_state::{State, settings};

use super::authors::AuthorRules;
use super::milter::{ConnectionInfo, Session, SessionInfo, Verdict};
use super::rules::Rules;
use super::senders::{RefusalReason, Ruling, SenderLookups};
use super::{Filters, Refusal, command_timeout, is_customer_recipient, reply_text};

/// What filters know about one SMTP transaction. Dropping it ends the dialogs with milters.
#[derive(Default)]
pub struct Screening {
    /// The filter options for the message, or `None` if nothing is to be checked.
    pub(super) rules: Option<Rules>,
    /// The sender rules that apply to the message's From field.
    pub(super) authors: AuthorRules,
    /// Whether a rule allows the sender or the client, or why it does not apply, for people.
    pub rule_note: Option<String>,
    /// What stands against the message's release from the quarantine, so far.
    pub(super) objection: Objection,
    known: SenderLookups,
    /// The cached result of the DNS lists: `None` until it is needed, then the reason if the client
    /// is listed.
    listing: Option<Option<String>>,
    /// The milter sessions, which begin at the first recipient that milters are asked about.
    pub(super) milters: Option<Box<Milters>>,
}

/// What the filters have against a message besides its score, in ascending order of weight.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Objection {
    #[default]
    None,
    /// A rule of Rspamd has rejected it, so it would be rejected even from an allowed sender.
    Forced,
    /// A milter or a scanner has objected to it, or has not checked it.
    Malware,
}

/// The sessions with all milters during one SMTP transaction.
pub(super) struct Milters {
    pub(super) opening: SessionInfo,
    pub(super) sessions: Vec<Session>,
}

impl Filters {
    /// Returns the refusal if the rules for `recipient` block the sender or the client, or differ
    /// from those of the `accepted` earlier recipients. May wait for DNS.
    pub async fn check_recipient(
        &self,
        screening: &mut Screening,
        client: Client<'_>,
        sender: &ReversePath,
        accepted: &[Recipient],
        recipient: &Address,
    ) -> Option<Refusal> {
        let state = self.view.state();
        let domain = state.target_of(recipient.domain())?;
        let filters = state.filters();
        let ruling = self.match_rules(&mut screening.known, &state, domain, client, sender).await;
        let rules = Rules::new(&state, domain, matches!(ruling, Ruling::Allowed(_)));
        let note = ruling.note(sender.as_ref().map_or("", Address::as_str), "no SPF record");
        // The postmaster is exempt, so that rejected senders can ask for help (RFC 5321 section
        // 4.5.1).
        if !recipient.is_postmaster() {
            let mut objection = ruling.refusal_reason();
            if ruling == Ruling::NoRule {
                objection = self.check_sender_domain(&mut screening.known, &state, sender).await;
            }
            if objection.is_none() && !rules.is_allowed && rules.mode == FilterMode::Reject {
                let why = self.listing_reason(screening, &state, client.ip).await;
                let note = note.as_ref().map_or(String::new(), |note| format!("; {note}"));
                let why = why.map(|why| reply_text(&format!("{why}{note}")));
                objection = why.map(|why| RefusalReason::policy(FilterKind::DnsList, &why));
            }
            if let Some(objection) = objection {
                let labels = [objection.check.into(), "reject"];
                METRICS.policy_decisions_total.with_label_values(&labels).inc();
                return Some(objection.refusal_for(recipient));
            }
        }
        // The text gets one reply for all recipients, so they must share the rules that judge it.
        let has_earlier = accepted.iter().any(|to| is_customer_recipient(&state, to));
        let earlier = screening.rules.filter(|_| has_earlier);
        let authors = AuthorRules::new(&state, domain, ruling);
        let differs = match earlier {
            None => false,
            Some(earlier) if filters.text => earlier != rules,
            Some(earlier) if earlier.dmarc != rules.dmarc => true,
            // Without text filters and with equal DMARC modes, the rules can differ only in marking
            // a listed client.
            Some(earlier) => {
                earlier.marks_listed() != rules.marks_listed()
                    && self.listing_reason(screening, &state, client.ip).await.is_some()
            }
        };
        if differs || (has_earlier && !authors.is_same(&screening.authors)) {
            // After 452, a client sends the rest in another transaction (RFC 5321 section
            // 4.5.3.1.10).
            let text = format!("<{recipient}>... has other filter rules, send a separate message");
            return Some(Refusal {
                reply: Reply::new(452, Enhanced(4, 5, 3), text),
                check: FilterKind::FilterRules,
            });
        }
        screening.rules = earlier.or(Some(rules));
        (screening.authors, screening.rule_note) = (authors, note);
        None
    }

    /// Returns the refusal if a milter rejects or defers a recipient that all other checks have
    /// accepted.
    pub async fn ask_milters(
        &self,
        screening: &mut Screening,
        link: &ConnectionInfo,
        helo: &str,
        mail: &Mail,
        recipient: &Recipient,
    ) -> Option<Refusal> {
        let rules = screening.rules.filter(|rules| rules.mode != FilterMode::Off)?;
        let state = self.view.state();
        let addresses = state.settings().get(settings::filter::MILTERS);
        if (addresses.is_none() && screening.milters.is_none())
            || !is_customer_recipient(&state, recipient)
        {
            return None;
        }
        let wait = command_timeout(&state);
        // The future is boxed so that sessions that ask no milter do not pay for its memory.
        Box::pin(async {
            if screening.milters.is_none() {
                let client_name = self.client_name(link.client.ip().to_canonical()).await;
                let (hostname, helo) = (Arc::clone(&self.hostname), helo.to_owned());
                let (link, mail) = (*link, mail.clone());
                let opening = SessionInfo { hostname, link, client_name, helo, mail };
                let sessions = self.milter_sessions(addresses.unwrap_or_default());
                screening.milters = Some(Box::new(Milters { opening, sessions }));
            }
            let Milters { opening, sessions } = screening.milters.as_deref_mut()?;
            for session in sessions {
                match session.check_recipient(opening, recipient, wait).await {
                    Ok(Verdict::Accept) => {}
                    Ok(Verdict::Refuse(reply)) => {
                        return Some(Refusal { reply, check: FilterKind::Milter });
                    }
                    Err(failure) => {
                        if let Err(refusal) = rules.check_bypass(FilterKind::Milter, failure) {
                            return Some(refusal);
                        }
                    }
                }
            }
            None
        })
        .await
    }

    /// Returns why the DNS lists regard the client as a source of spam, if they do. The lookup is
    /// made once per transaction.
    pub(super) async fn listing_reason<'a>(
        &self,
        screening: &'a mut Screening,
        state: &State,
        client: IpAddr,
    ) -> Option<&'a str> {
        if screening.listing.is_none() {
            screening.listing = Some(self.check_dns_lists(state, client).await);
        }
        screening.listing.as_ref()?.as_deref()
    }
}
