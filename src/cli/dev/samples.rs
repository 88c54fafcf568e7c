//! The sample customers of `mxfleet dev --traffic`, and the mail that they receive. This module
//! does no I/O.

/// How the mail server of a sample domain behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerBehavior {
    /// The server works, and the fleet has a list of its recipients.
    Listed,
    /// The server works, and the fleet learns from its replies which recipients do not exist.
    Unlisted,
    /// The server refuses connections, and the fleet has a list of its recipients.
    Down,
}

pub(super) struct Customer {
    pub(super) id: &'static str,
    pub(super) name: &'static str,
    pub(super) domains: &'static [(&'static str, ServerBehavior)],
}

pub(super) const CUSTOMERS: [Customer; 3] = [
    Customer {
        id: "hillside",
        name: "Hillside Bakery",
        domains: &[
            ("hillside.test", ServerBehavior::Listed),
            ("hillside-shop.test", ServerBehavior::Unlisted),
        ],
    },
    Customer {
        id: "riverside",
        name: "Riverside Clinic",
        domains: &[("riverside.test", ServerBehavior::Listed)],
    },
    Customer {
        id: "harbor",
        name: "Harbor Logistics",
        domains: &[("harbor.test", ServerBehavior::Down)],
    },
];

/// The local parts of the recipients that exist in each sample domain.
pub(super) const VALID_RECIPIENTS: [&str; 5] = ["info", "billing", "jane", "omar", "mei"];
/// The local parts that the simulated server rejects. There are only a few, so that they are
/// blacklisted soon.
const UNKNOWN_RECIPIENTS: [&str; 3] = ["unknown-sales", "unknown-john", "unknown-office"];
const PARTNERS: [&str; 3] = ["orders@supplier.test", "alex@partner.test", "invoices@bank.test"];
/// With more spammers, the trace would take the different rejections of the initial burst for a
/// flood.
const SPAMMER: &str = "deals@bulk.test";
/// One in this many messages is for a recipient that exists.
const VALID_RECIPIENT_ONE_IN: u64 = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) from: &'static str,
    pub(super) to: String,
}

/// Returns the domains of all sample customers.
pub(super) fn domains() -> impl Iterator<Item = &'static str> {
    CUSTOMERS.into_iter().flat_map(|customer| customer.domains).map(|(name, _)| *name)
}

/// Picks the sender and recipient of a sample message from the random number `chance`.
pub(super) fn envelope(chance: u64) -> Envelope {
    let is_wanted = chance.is_multiple_of(VALID_RECIPIENT_ONE_IN);
    let mut rest = chance / VALID_RECIPIENT_ONE_IN;
    let mut pick = |choices: &[&'static str]| {
        let count = choices.len() as u64;
        let chosen = (0..count).zip(choices).find(|(at, _)| *at == rest % count);
        rest /= count;
        chosen.map_or("", |(_, choice)| *choice)
    };
    let domain = pick(&domains().collect::<Vec<_>>());
    let (from, local) = match is_wanted {
        true => (pick(&PARTNERS), pick(&VALID_RECIPIENTS)),
        false => (SPAMMER, pick(&UNKNOWN_RECIPIENTS)),
    };
    Envelope { from, to: format!("{local}@{domain}") }
}
