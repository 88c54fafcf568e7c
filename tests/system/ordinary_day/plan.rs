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
/// Further domains, each with a server of its own that begins to refuse good mail.
const REFUSING: usize = 8;
/// The good messages for each of these domains.
const REFUSED_MESSAGES: usize = 70;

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
    /// It hangs up at every connection during this time, which may be empty. For the rest of the
    /// day, it refuses all mail at this stage with this reply.
    Refuses(Range<Duration>, Stage, String),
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
        (0..REFUSING).for_each(|number| day.add_refusing_server(number, &mut rng));
        day.mail.sort_by_key(|mail| mail.at);
        day
    }

    /// Adds a server with [`Quirk::Refuses`], its domain, and a steady flow of good mail.
    fn add_refusing_server(&mut self, number: usize, rng: &mut Rng) {
        let (server, name) = (self.servers.len(), format!("d{}.test", self.domains.len()));
        let quirk = Some(Quirk::refusal(number.is_multiple_of(4), rng));
        self.servers.push(Manners { quirk, greylists: false, ..Manners::generate(server, rng) });
        for index in 0..REFUSED_MESSAGES {
            let (number, client) = (self.mail.len(), Ipv4Addr::new(127, 200, 0, 1));
            let at = Self::LENGTH.mul_f64(index as f64 / REFUSED_MESSAGES as f64);
            let from = format!("good{number}@partner.test");
            let to = vec![format!("user{}@{name}", rng.below(MAILBOXES))];
            self.mail.push(Mail { number, kind: Kind::Good, at, client, from, to, bytes: 2000 });
        }
        self.domains.push(Domain {
            name,
            server,
            is_backup: number.is_multiple_of(2),
            unknown: 0,
            good: 100,
        });
    }

    /// Returns a message of the day before for each domain that has no other MX. A server that has
    /// never accepted mail, and then rejects spam without a reason, looks like a broken one.
    pub fn yesterday(&self) -> Vec<Mail> {
        let mail = |(number, domain): (usize, &Domain)| Mail {
            number,
            kind: Kind::Good,
            at: Duration::ZERO,
            client: Ipv4Addr::new(127, 200, 0, 1),
            from: "yesterday@partner.test".to_owned(),
            to: vec![format!("yesterday@{}", domain.name)],
            bytes: 2000,
        };
        (self.mail.len()..).zip(self.domains.iter().filter(|it| !it.is_backup)).map(mail).collect()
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

    /// Returns a refusal with random codes and a meaningless text. An outage before it is long
    /// enough for an incident.
    fn refusal(follows_outage: bool, rng: &mut Rng) -> Self {
        let start = Duration::from_secs(16 + rng.below(10) as u64);
        let end = start + Duration::from_secs(if follows_outage { 95 } else { 0 });
        let stage = *pick(rng, &[Stage::Mail, Stage::Rcpt, Stage::Data, Stage::FinalDot]);
        let code = *pick(rng, &[421, 450, 451, 452, 454, 550, 550, 553, 554, 554]);
        let detail = *pick(rng, &["", "", "0.0", "3.0", "4.0", "5.0", "7.0", "7.1", "7.1"]);
        let enhanced =
            if detail.is_empty() { "".into() } else { format!("{}.{detail} ", code / 100) };
        let text: String = (0..16).map(|_| char::from(*pick(rng, b"hjkqvwxz  "))).collect();
        Self::Refuses(start..end, stage, format!("{code} {enhanced}Q{text}z"))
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
