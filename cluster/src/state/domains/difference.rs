//! The smallest change that turns one domain into another.

use super::{
    Domain, DomainChange, FilterChange, FilterPolicy, RecipientChange, RecipientPolicy, SmtpChange,
    SmtpOptions,
};

fn changed<T: Clone + PartialEq>(old: &T, new: &T) -> Option<T> {
    (old != new).then(|| new.clone())
}

impl DomainChange {
    /// Only the values that differ, so that the audit log shows them, and so that the change does
    /// not undo what somebody else changes at the same time.
    pub fn between(old: &Domain, new: &Domain) -> Self {
        let Domain { name: _, customer, route, tls, connections_max, copies, .. } = new;
        let SmtpOptions { without, xclient, proxy_protocol, client_certificate } = &new.smtp;
        let RecipientPolicy { blacklist_off, threshold, window_ms, hold_ms, verify } =
            &new.recipients;
        Self {
            customer: changed(&old.customer, customer),
            route: changed(&old.route, route),
            tls: changed(&old.tls, tls),
            connections_max: changed(&old.connections_max, connections_max),
            copies: changed(&old.copies, copies),
            smtp: SmtpChange {
                without: changed(&old.smtp.without, without),
                xclient: changed(&old.smtp.xclient, xclient),
                proxy_protocol: changed(&old.smtp.proxy_protocol, proxy_protocol),
                client_certificate: changed(&old.smtp.client_certificate, client_certificate),
            },
            recipients: RecipientChange {
                blacklist_off: changed(&old.recipients.blacklist_off, blacklist_off),
                threshold: changed(&old.recipients.threshold, threshold),
                window_ms: changed(&old.recipients.window_ms, window_ms),
                hold_ms: changed(&old.recipients.hold_ms, hold_ms),
                verify: changed(&old.recipients.verify, verify),
            },
            filter: filter(&old.filter, &new.filter),
        }
    }
}

fn filter(old: &FilterPolicy, new: &FilterPolicy) -> FilterChange {
    let FilterPolicy { mode, on_failure, tag_score, reject_score, senders } = new;
    let removed = old.senders.keys().filter(|pattern| !senders.contains_key(*pattern));
    let set = senders.iter().filter(|(pattern, rule)| old.senders.get(*pattern) != Some(*rule));
    FilterChange {
        mode: changed(&old.mode, mode),
        on_failure: changed(&old.on_failure, on_failure),
        tag_score: changed(&old.tag_score, tag_score),
        reject_score: changed(&old.reject_score, reject_score),
        senders: set
            .map(|(pattern, rule)| (pattern.clone(), Some(*rule)))
            .chain(removed.map(|pattern| (pattern.clone(), None)))
            .collect(),
    }
}
