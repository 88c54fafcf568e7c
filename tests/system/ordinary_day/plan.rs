//! Generates a day from a seed: domains, the manners of their servers, and their mail.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;

use mxfleet_base::smtp::Stage;
use test_servers::corpus;

use crate::support::Rng;

const DOMAINS: usize = 50;
/// Fewer than the domains, so that some are shared.
const SERVERS: usize = 36;
const MESSAGES: usize = 3000;
/// Mailboxes of each domain that get mail all day.
const MAILBOXES: usize = 5;

/// Everything that happens.
pub struct Day {
    pub servers: Vec<Manners>,
    pub domains: Vec<Domain>,
    /// In order of time.
    pub mail: Vec<Mail>,
}

/// How a server treats junk, and what else is special about it.
#[derive(Debug, Clone)]
pub struct Manners {
    /// At RCPT, for a mailbox that does not exist. `None` accepts it.
    pub unknown: Option<Reaction>,
    pub spam: (Stage, Reaction),
    /// For spam that passes SPF. Only a rejection: other reactions look like a broken server.
    pub authentic_spam: (Stage, Reaction),
    /// It defers the first message of each sender for a recipient.
    pub greylists: bool,
    pub quirk: Option<Quirk>,
}

/// A behavior that also affects good mail.
#[derive(Debug, Clone)]
pub enum Quirk {
    /// It hangs up at every connection during this time.
    Outage(Range<Duration>),
    /// It gives this reply to every RCPT during this time.
    BadHalfMinute(Range<Duration>, &'static str),
    /// It bans a host after five rejections, as the stock jail of fail2ban does.
    Bans,
    /// It confirms the later messages of a connection, but postpones them, as Exim does.
    CountsMessages,
    /// It takes two connections from all clients together.
    FewConnections,
    /// It checks SPF against the address of the relay, which fails for a quarter of the good
    /// senders.
    ChecksSpf,
}

/// A pause, and then a reply or the end of the connection.
#[derive(Debug, Clone)]
pub struct Reaction {
    pub pause: Duration,
    pub reply: Option<String>,
}

pub struct Domain {
    pub name: String,
    pub server: usize,
    pub is_backup: bool,
    /// The percentages of its mail that are for unknown recipients, and that are good.
    unknown: usize,
    good: usize,
}

/// What a message is. Its sender's address begins with that word, for the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Good,
    Guess,
    Spam,
    /// Spam that passes SPF.
    Bulk,
    /// Its From field fails DMARC, and its envelope passes SPF.
    Forgery,
}

pub struct Mail {
    pub number: usize,
    pub kind: Kind,
    /// Since the day began.
    pub at: Duration,
    pub client: Ipv4Addr,
    pub from: String,
    pub to: Vec<String>,
    pub bytes: usize,
}

impl Mail {
    /// Its Message-ID, without brackets.
    pub fn id(&self) -> String {
        format!("{}@day.test", self.number)
    }
}

impl Day {
    /// Long enough for an incident and its notification.
    pub const LENGTH: Duration = Duration::from_secs(140);

    pub fn generate(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let servers = (0..SERVERS).map(|number| Manners::generate(number, &mut rng)).collect();
        let domains = (0..DOMAINS).map(|number| Domain::generate(number, &mut rng)).collect();
        let mut day = Self { servers, domains, mail: Vec::new() };
        day.mail = (0..MESSAGES).map(|number| day.generate_mail(number, &mut rng)).collect();
        day
    }

    /// The index in `servers` of the server for an address.
    pub fn server_of(&self, address: &str) -> usize {
        let is_its = |domain: &&Domain| address.ends_with(&format!("@{}", domain.name));
        self.domains.iter().find(is_its).unwrap().server
    }

    fn generate_mail(&self, number: usize, rng: &mut Rng) -> Mail {
        // A few domains get most of the mail.
        let busiest = 1 + rng.below(DOMAINS);
        let domain = &self.domains[rng.below(busiest)];
        let mailbox = |rng: &mut Rng| format!("user{}@{}", rng.below(MAILBOXES), domain.name);
        let kind = match rng.below(100) {
            share if share < domain.unknown => Kind::Guess,
            share if share < domain.unknown + domain.good => Kind::Good,
            _ => *pick(rng, &[Kind::Spam, Kind::Spam, Kind::Spam, Kind::Bulk, Kind::Forgery]),
        };
        let guess = |at| format!("guess{number}.{at}@{}", domain.name);
        let to = match (kind, rng.below(20)) {
            (Kind::Guess, 0) => (0..2 + rng.below(25)).map(guess).collect(),
            // These get on the blacklist.
            (Kind::Guess, 1..=6) => vec![format!("guess@{}", domain.name)],
            (Kind::Guess, _) => vec![guess(0)],
            (Kind::Good, 0) => self.members(rng),
            (Kind::Good, 1..=4) => vec![format!("new{number}@{}", domain.name)],
            (_, 19) => BTreeSet::from([mailbox(rng), mailbox(rng)]).into_iter().collect(),
            _ => vec![mailbox(rng)],
        };
        let (network, from) = match kind {
            Kind::Good => (200, format!("good{}@partner.test", rng.below(8))),
            Kind::Guess => (66, format!("guess{number}@junk.test")),
            // Servers repeat addresses in their replies.
            Kind::Spam => (66, format!("spam/{}/{number}@junk.test", pick(rng, &WORDS))),
            Kind::Bulk => (100, format!("bulk{number}@bulk.test")),
            Kind::Forgery => (100, format!("forgery{number}@bulk.test")),
        };
        let client = Ipv4Addr::new(127, network, rng.roll().to_be_bytes()[0], 1);
        let has_attachment = kind == Kind::Good && rng.below(25) == 0;
        let bytes = if has_attachment { 1_000_000 + rng.below(4_000_000) } else { 2000 };
        let at = Self::LENGTH.mul_f64(number as f64 / MESSAGES as f64);
        Mail { number, kind, at, client, from, to, bytes }
    }

    /// A mailing list with members at three customers. Some have left.
    fn members(&self, rng: &mut Rng) -> Vec<String> {
        let names = (0..MAILBOXES).map(|at| format!("user{at}")).chain(["guess".to_owned()]);
        let domains: BTreeSet<&str> = (0..3).map(|_| &*pick(rng, &self.domains).name).collect();
        let at = |domain| names.clone().map(move |name| format!("{name}@{domain}"));
        domains.into_iter().flat_map(at).collect()
    }
}

/// Words that mean something in a reply.
const WORDS: [&str; 5] = ["client", "relay", "spf", "user", "offer"];

impl Domain {
    fn generate(number: usize, rng: &mut Rng) -> Self {
        let (server, is_backup) = (rng.below(SERVERS), rng.below(4) == 0);
        // While its server works, a backup MX may get nothing but junk.
        let mixes: &[_] = match is_backup {
            true => &[(95, 0), (50, 0), (0, 0), (80, 5)],
            false => &[(95, 2), (80, 10), (50, 25), (10, 20), (10, 80)],
        };
        let (unknown, good) = *pick(rng, mixes);
        Self { name: format!("d{number}.test"), server, is_backup, unknown, good }
    }
}

impl Manners {
    fn generate(number: usize, rng: &mut Rng) -> Self {
        let unknown = match rng.below(10) {
            0 => None,
            1 => Some(Reaction::any(rng, &corpus::UNEXPLAINED)),
            2 => Some(Reaction::replying("450 4.1.1 <ADDRESS>: User unknown")),
            3 => Some(Reaction::HANG_UP),
            _ => Some(Reaction::any(rng, &corpus::unknown_users())),
        };
        let stage = *pick(rng, &[Stage::Mail, Stage::Rcpt, Stage::Data, Stage::FinalDot]);
        let spam = match rng.below(8) {
            0 => Reaction::HANG_UP,
            1 => Reaction::any(rng, &corpus::deferrals()),
            2 => Reaction::replying("504 5.5.2 <ADDRESS>: need fully-qualified address"),
            3 | 4 => Reaction::any(rng, &corpus::rejections_of_relays()),
            _ => Reaction::any(rng, &corpus::UNEXPLAINED),
        };
        let authentic = match rng.below(2) {
            0 => Reaction::any(rng, &corpus::rejections_of_messages()),
            _ => Reaction::any(rng, &corpus::UNEXPLAINED),
        };
        let quirk = Quirk::generate(number, rng);
        // Exchange delays each rejection by five seconds. Together with a limit on connections or
        // messages, chance would decide which mail is late.
        let pause = match quirk {
            Some(Quirk::CountsMessages | Quirk::FewConnections) => Duration::ZERO,
            _ => Duration::from_secs(*pick(rng, &[0, 0, 0, 0, 1, 5])),
        };
        Self {
            unknown: unknown.map(|reaction| Reaction { pause, ..reaction }),
            spam: (stage, Reaction { pause, ..spam }),
            authentic_spam: (*pick(rng, &[Stage::Rcpt, Stage::FinalDot]), authentic),
            greylists: rng.below(8) == 0,
            quirk,
        }
    }
}

impl Quirk {
    /// Every day has every quirk.
    fn generate(server: usize, rng: &mut Rng) -> Option<Self> {
        let start = Duration::from_secs(20 + rng.below(70) as u64);
        let lasting = |seconds: usize| start..start + Duration::from_secs(seconds as u64);
        match server % 18 {
            0..3 => Some(Self::Outage(lasting(5 + rng.below(25)))),
            3 => Some(Self::BadHalfMinute(lasting(30), "451 4.3.0 Temporary lookup failure")),
            4 => Some(Self::BadHalfMinute(lasting(30), "550 5.1.1 <ADDRESS>: User unknown")),
            5 => Some(Self::Bans),
            6 | 7 => Some(Self::CountsMessages),
            8 | 9 => Some(Self::FewConnections),
            10 | 11 => Some(Self::ChecksSpf),
            _ => None,
        }
    }
}

impl Reaction {
    const HANG_UP: Self = Self { pause: Duration::ZERO, reply: None };

    fn any<T: AsRef<str>>(rng: &mut Rng, replies: &[T]) -> Self {
        Self::replying(pick(rng, replies).as_ref())
    }

    pub fn replying(reply: &str) -> Self {
        Self { reply: Some(reply.to_owned()), ..Self::HANG_UP }
    }
}

fn pick<'a, T>(rng: &mut Rng, all: &'a [T]) -> &'a T {
    &all[rng.below(all.len())]
}
