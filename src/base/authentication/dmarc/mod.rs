//! DMARC (RFC 9989): whether SPF or DKIM confirms the domain in the From field.
//!
//! A DNS error gives `temperror` only if the result depends on it. Domains of other organizations
//! are not looked up, so a forger cannot cause one with name servers of its own.

pub(super) mod record;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use tokio::time::{Instant, timeout_at};

use crate::resolver::{Dns, LookupError};
use crate::smtp::authentication::{Dmarc, DmarcPolicy, Finding, Signature};
use record::DmarcRecord;

/// The number of labels in the longest parent domain that the DNS tree walk looks up (RFC 9989
/// section 4.10).
const PARENT_LABELS_MAX: usize = 7;

/// The SPF and DKIM results that DMARC evaluates. `sender` is the domain that SPF has checked.
#[derive(Debug, Clone, Copy)]
pub(super) struct SpfDkimResults<'a> {
    pub(super) sender: &'a str,
    pub(super) spf: Finding,
    pub(super) dkim: &'a [Signature],
}

/// The DMARC records that were looked up for one message, by domain.
#[derive(Debug, Clone, Default)]
pub(super) struct RecordCache(HashMap<String, Result<Option<DmarcRecord>, LookupError>>);

impl RecordCache {
    /// Prefetches the DMARC policy of `author`, which depends on neither SPF nor DKIM. If the
    /// policy is not found by `until`, [`check`] does not wait for it again.
    pub(super) async fn look_up(&mut self, dns: &Dns, author: &str, until: Instant) {
        if timeout_at(until, Check { dns, author, known: self }.policy()).await.is_err() {
            let (name, why) = (format!("_dmarc.{author}"), "no answer in time".to_owned());
            let error = LookupError { name, why, is_silence: true, is_slow_name: false };
            self.0.insert(author.to_owned(), Err(error));
        }
    }
}

/// Evaluates DMARC for a message whose From field is in the domain `author`.
pub(super) async fn check(
    dns: &Dns,
    author: &str,
    identity: SpfDkimResults<'_>,
    mut known: RecordCache,
) -> Dmarc {
    let mut check = Check { dns, author, known: &mut known };
    let (result, policy) = match check.policy().await {
        Err(_) => (Finding::TempError, None),
        Ok(None) => (Finding::None, None),
        Ok(Some((record, policy))) => match (check.result(record, identity).await, policy) {
            (Finding::Pass, policy) => (Finding::Pass, policy),
            (Finding::Fail, Some(policy)) => (Finding::Fail, Some(policy)),
            // After a temporary error, no policy may be applied (RFC 9989 section 5.3.6).
            _ => (Finding::TempError, None),
        },
    };
    Dmarc { result, policy, from: author.to_owned() }
}

struct Check<'a> {
    dns: &'a Dns,
    author: &'a str,
    /// The records that were already fetched. Each name is looked up only once, whatever its TTL.
    known: &'a mut RecordCache,
}

impl<'a> Check<'a> {
    /// Returns the DMARC record that applies, with its policy for the author's domain (RFC 9989
    /// section 4.10.1). The policy is `None` if it depends on whether the domain exists, and that
    /// lookup has failed.
    async fn policy(&mut self) -> Result<Option<(DmarcRecord, Option<DmarcPolicy>)>, LookupError> {
        if let Some(own) = self.record(self.author).await? {
            return Ok(Some((own, Some(own.own))));
        }
        let (organization, of_suffix) = self.organizational_domain(self.author).await?;
        let Some(record) = self.record(organization).await?.or(of_suffix) else { return Ok(None) };
        let exists = if record.existing == record.missing {
            Some(true)
        } else {
            self.dns.exists(self.author).await.ok()
        };
        let policy = exists.map(|exists| if exists { record.existing } else { record.missing });
        Ok(Some((record, policy)))
    }

    /// Returns the DMARC result under `record`: `pass`, `fail` or `temperror` (RFC 9989 sections
    /// 5.3.5 and 5.3.6).
    async fn result(&mut self, record: DmarcRecord, identity: SpfDkimResults<'a>) -> Finding {
        let mut identifiers = vec![(identity.sender, identity.spf, record.is_spf_strict)];
        for signature in identity.dkim {
            identifiers.push((&signature.domain, signature.result, record.is_dkim_strict));
        }
        identifiers.retain(|(_, found, _)| matches!(found, Finding::Pass | Finding::TempError));
        // Identifiers that can decide the result without DNS lookups are tried first.
        identifiers
            .sort_by_key(|(domain, found, _)| (*found != Finding::Pass, *domain != self.author));
        let mut result = Finding::Fail;
        for (domain, found, is_strict) in identifiers {
            match self.is_aligned(domain, is_strict).await {
                Ok(true) => return found,
                Ok(false) => {}
                Err(_) => result = Finding::TempError,
            }
        }
        result
    }

    /// Returns whether `domain` is aligned with the author's domain (RFC 9989 section 4.10.2).
    async fn is_aligned(&mut self, domain: &'a str, is_strict: bool) -> Result<bool, LookupError> {
        let is_related = domain.rsplit('.').next() == self.author.rsplit('.').next();
        if domain == self.author || is_strict || !is_related {
            return Ok(domain == self.author);
        }
        let (organization, _) = self.organizational_domain(self.author).await?;
        let rest = domain.strip_suffix(organization);
        let is_inside = rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
        Ok(is_inside && self.organizational_domain(domain).await?.0 == organization)
    }

    /// Walks the DNS tree to find the organizational domain of `domain`. Also returns the record of
    /// its public suffix, if there is one.
    async fn organizational_domain(
        &mut self,
        domain: &'a str,
    ) -> Result<(&'a str, Option<DmarcRecord>), LookupError> {
        let mut highest = domain;
        for name in tree_walk_names(domain) {
            let Some(record) = self.record(name).await? else { continue };
            match record.is_public_suffix {
                None => highest = name,
                Some(true) if name != domain => {
                    return Ok((one_label_below(name, domain), Some(record)));
                }
                Some(_) => return Ok((name, None)),
            }
        }
        Ok((highest, None))
    }

    async fn record(&mut self, domain: &'a str) -> Result<Option<DmarcRecord>, LookupError> {
        if let Some(known) = self.known.0.get(domain) {
            return known.clone();
        }
        let texts = self.dns.txt_records(&format!("_dmarc.{domain}")).await;
        let found = texts.map(|texts| record::parse(&texts));
        self.known.0.insert(domain.to_owned(), found.clone());
        found
    }
}

/// Returns the names that the DNS tree walk looks up, from `domain` to its top-level domain.
fn tree_walk_names(domain: &str) -> Vec<&str> {
    let parents = domain.rmatch_indices('.').map(|(at, _)| &domain[at + 1..]);
    let mut names: Vec<&str> = parents.take(PARENT_LABELS_MAX).chain([domain]).collect();
    names.reverse();
    names
}

/// Returns the suffix of `domain` that has one label more than `parent`.
fn one_label_below<'a>(parent: &str, domain: &'a str) -> &'a str {
    let labels = &domain[..domain.len() - parent.len() - ".".len()];
    &domain[labels.rfind('.').map_or(0, |dot| dot + 1)..]
}
