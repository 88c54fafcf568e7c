//! The values of settings: which texts are valid, and what they mean.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use mxfleet_util::duration::{parse_duration, render_duration};

use super::dns_lists::{DnsList, parse_dns_lists};
use super::phrases::{ParsePhrasesError, Phrases};
use crate::text::is_host_name;
use crate::{Route, Size, parse_size};

/// The punctuation marks that are allowed in an unquoted local part (RFC 5322 section 3.2.3).
const DELIMITERS: &str = "!#$%&'*+-./=?^_`{|}~";

const OFF: &str = "off";

/// The format and range of the values that a setting accepts.
#[derive(Debug, Clone, Copy)]
pub enum SettingKind {
    /// The value is a duration such as `90s`, `4h` or `5d`.
    Duration {
        /// The shortest duration allowed.
        min: Duration,
        /// The longest duration allowed.
        max: Duration,
    },
    /// The value is a duration, or `off`.
    DurationOrOff {
        /// The shortest duration allowed.
        min: Duration,
        /// The longest duration allowed.
        max: Duration,
    },
    /// The value is a whole number.
    Count {
        /// The smallest number allowed.
        min: u64,
        /// The largest number allowed.
        max: u64,
    },
    /// The value is a number of bytes, such as `10240000` or `25MiB`.
    Size {
        /// The smallest size allowed.
        min: Size,
        /// The largest size allowed.
        max: Size,
    },
    /// The value is one of these words.
    Choice(&'static [&'static str]),
    /// The value is a number of events within a period, such as `100/1h`; 0 allows none.
    Rate {
        /// The largest number of events that the rate may specify.
        count_max: u64,
        /// The longest period that the rate may specify.
        period_max: Duration,
    },
    /// The value is a domain name, or empty.
    DomainName,
    /// The value is a comma-separated list of `address:port`, or empty.
    Servers {
        /// The most servers in the list.
        max: usize,
    },
    /// The value is a comma-separated list of IP addresses or networks, or empty.
    Networks,
    /// The value is a list of phrases from SMTP replies, separated by `|`, or empty.
    Phrases,
    /// The value is a comma-separated list of email addresses, or empty.
    MailAddresses {
        /// The most addresses in the list.
        max: usize,
    },
    /// The value is a route with fixed servers, or empty.
    Route,
    /// The value consists of punctuation marks that may be in a local part, or is empty.
    Delimiters,
    /// The value is an `https://` URL, or empty.
    Url,
    /// The value is one line of text.
    Line {
        /// The maximum length of the line.
        bytes_max: usize,
    },
    /// The value is `http://host` or `https://host`, optionally with a port, or empty.
    WebSite,
    /// The value is `http://host`, optionally with a port, or empty.
    LocalServer,
    /// The value is a comma-separated list of `host:port`, `inet:host:port` or `unix:/path`, or
    /// empty.
    Sockets {
        /// The most sockets in the list.
        max: usize,
    },
    /// The value names DNS lists with weights, separated by commas, or is empty.
    DnsLists {
        /// The most DNS lists allowed.
        max: usize,
    },
}

impl SettingKind {
    /// Returns whether `text` is a valid value for a setting of this kind.
    pub(super) fn accepts(self, text: &str) -> bool {
        match self {
            Self::Duration { min, max } => {
                parse_duration(text).is_some_and(|value| (min..=max).contains(&value))
            }
            Self::DurationOrOff { min, max } => {
                text == OFF || Self::Duration { min, max }.accepts(text)
            }
            Self::Count { min, max } => text.parse().is_ok_and(|n: u64| (min..=max).contains(&n)),
            Self::Size { min, max } => {
                parse_size(text).is_some_and(|n| (min.0..=max.0).contains(&n))
            }
            Self::Choice(words) => words.contains(&text),
            Self::Rate { count_max, period_max } => parse_rate(text).is_some_and(|(n, period)| {
                n <= count_max && !period.is_zero() && period <= period_max
            }),
            Self::Line { bytes_max } => {
                let is_plain = !text.chars().any(char::is_control) && !text.trim().is_empty();
                is_plain && text.len() <= bytes_max
            }
            Self::Servers { max } => parse_servers(text).is_some_and(|s| s.len() <= max),
            _ if text.is_empty() => true,
            Self::DomainName => !text.bytes().any(|b| b.is_ascii_uppercase()) && is_host_name(text),
            Self::MailAddresses { max } => {
                text.split(',').count() <= max && text.split(',').all(is_mail_address)
            }
            Self::Networks => Vec::<IpNet>::read(text).is_some(),
            Self::Phrases => Phrases::read(text).is_some(),
            Self::Delimiters => text.chars().all(|c| DELIMITERS.contains(c)),
            Self::Url => text
                .strip_prefix("https://")
                .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_graphic())),
            Self::Route => {
                text.parse().is_ok_and(|route: Route| matches!(route, Route::Servers(_)))
            }
            Self::WebSite => is_web_site(text),
            Self::LocalServer => text.starts_with("http://") && is_web_site(text),
            Self::Sockets { max } => {
                text.split(',').count() <= max && text.split(',').map(str::trim).all(is_socket)
            }
            Self::DnsLists { max } => parse_dns_lists(text).is_some_and(|l| l.len() <= max),
        }
    }
}

/// Describes the valid values, in words that complete the sentence "NAME must be ...".
impl fmt::Display for SettingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Duration { min, max } => {
                let (min, max) = (render_duration(*min), render_duration(*max));
                write!(f, "a duration from {min} to {max}, such as 90s, 4h or 5d")
            }
            &Self::DurationOrOff { min, max } => {
                write!(f, "{OFF}, or {}", Self::Duration { min, max })
            }
            Self::Count { min, max } => write!(f, "a whole number from {min} to {max}"),
            Self::Size { min, max } => {
                write!(f, "a size from {} to {}, such as 10240000 or 25MiB", min.text(), max.text())
            }
            Self::Choice(words) => write!(f, "one of {}", words.join(", ")),
            Self::Rate { count_max, period_max } => {
                let period = render_duration(*period_max);
                write!(f, "a rate such as 100/1h: at most {count_max} within at most {period}")
            }
            Self::DomainName => write!(f, "a domain name in lowercase A-label form"),
            Self::Servers { max: 1 } => write!(f, "an address with a port, such as 192.0.2.53:53"),
            Self::Servers { max } => write!(
                f,
                "at most {max} addresses with ports, such as 192.0.2.53:53, separated by commas"
            ),
            Self::MailAddresses { max: 1 } => {
                write!(f, "a mail address, such as support@relay.example")
            }
            Self::MailAddresses { max } => {
                write!(f, "at most {max} mail addresses, separated by commas")
            }
            Self::Networks => {
                write!(f, "addresses or networks, such as 192.0.2.0/24, separated by commas")
            }
            Self::Phrases => ParsePhrasesError.fmt(f),
            Self::Route => write!(f, "host:port, such as smtp.example:587; several with commas"),
            Self::Delimiters => write!(f, "some of the characters {DELIMITERS}, such as + or +-"),
            Self::Url => write!(f, "a URL that begins with https://"),
            Self::Line { bytes_max } => write!(f, "one line of 1 to {bytes_max} bytes"),
            Self::WebSite => {
                write!(f, "a URL without a path, such as https://status.relay.example")
            }
            Self::LocalServer => {
                write!(f, "a URL without a path, such as http://127.0.0.1:11333")
            }
            Self::Sockets { max } => write!(
                f,
                "at most {max} sockets, such as 127.0.0.1:8891, inet:filter.example:8891 or \
                 unix:/run/filter.sock, separated by commas"
            ),
            Self::DnsLists { max } => write!(
                f,
                "at most {max} lists of the form zone=answer*weight, such as \
                 zen.example=127.0.0.[2..11],good.example*-2, separated by commas"
            ),
        }
    }
}

/// The type of a setting's value, and how it is read from valid text.
pub trait Value {
    /// The type that [`Settings::get`](super::Settings::get) returns.
    type Out<'a>;

    /// Parses the text of a setting. Returns `None` if it is not valid.
    fn read(text: &str) -> Option<Self::Out<'_>>;
}

impl Value for Duration {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        parse_duration(text)
    }
}

/// An optional duration is `None` when the setting is `off`.
impl Value for Option<Duration> {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        if text == OFF { Some(None) } else { Duration::read(text).map(Some) }
    }
}

impl Value for u64 {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl Value for Size {
    type Out<'a> = u64;
    fn read(text: &str) -> Option<u64> {
        parse_size(text)
    }
}

impl Value for str {
    type Out<'a> = &'a str;
    fn read(text: &str) -> Option<&str> {
        Some(text)
    }
}

/// An optional text is `None` when the setting is empty.
impl Value for Option<&'static str> {
    type Out<'a> = Option<&'a str>;
    fn read(text: &str) -> Option<Option<&str>> {
        Some(Some(text).filter(|text| !text.is_empty()))
    }
}

impl Value for Option<Route> {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) }
    }
}

impl Value for Vec<SocketAddr> {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        parse_servers(text)
    }
}

impl Value for Vec<IpNet> {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        let network = |text: &str| text.parse().or(text.parse::<IpAddr>().map(IpNet::from)).ok();
        text.split_terminator(',').map(str::trim).map(network).collect()
    }
}

impl Value for Phrases {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl Value for Option<SocketAddr> {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        parse_servers(text).map(|servers| servers.first().copied())
    }
}

/// A number of events within a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The most events allowed within `period`.
    pub count: u64,
    pub period: Duration,
}

impl Value for Rate {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        parse_rate(text).map(|(count, period)| Self { count, period })
    }
}

fn is_socket(text: &str) -> bool {
    let is_path = |path: &str| path.starts_with('/') && path.bytes().all(|b| b.is_ascii_graphic());
    let is_named = |(name, port): (&str, &str)| {
        is_host_name(name) && port.parse::<u16>().is_ok_and(|port| port != 0)
    };
    if let Some(path) = text.strip_prefix("unix:") {
        return is_path(path);
    }
    let server = text.strip_prefix("inet:").unwrap_or(text);
    server.parse::<SocketAddr>().is_ok() || server.split_once(':').is_some_and(is_named)
}

impl Value for Vec<DnsList> {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        parse_dns_lists(text)
    }
}

fn is_mail_address(text: &str) -> bool {
    let is_plain = !text.chars().any(|c| c.is_control() || c.is_whitespace() || c == '<');
    let domain = text.rsplit_once('@').filter(|(local, _)| !local.is_empty());
    is_plain && text.len() <= 320 && domain.is_some_and(|(_, domain)| is_host_name(domain))
}

fn is_web_site(text: &str) -> bool {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let Some(host) = host else { return false };
    let (name, port) = host.rsplit_once(':').unwrap_or((host, "443"));
    let is_name = is_host_name(name) || name.parse::<std::net::Ipv4Addr>().is_ok();
    is_name && port.parse::<u16>().is_ok_and(|port| port != 0)
}

fn parse_servers(text: &str) -> Option<Vec<SocketAddr>> {
    if text.is_empty() {
        return Some(Vec::new());
    }
    let server = |text: &str| text.parse::<SocketAddr>().ok().filter(|server| server.port() != 0);
    text.split(',').map(server).collect()
}

/// Parses a rate such as `100/1h` into its count and period.
fn parse_rate(text: &str) -> Option<(u64, Duration)> {
    let (count, period) = text.split_once('/')?;
    if !count.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    Some((count.parse().ok()?, parse_duration(period)?))
}
