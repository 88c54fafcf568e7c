//! Finds the routers on the path to a server, with datagrams whose hop limit increases.

mod datagram;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mxfleet_delivery::client::Grade;
use tokio::task::JoinSet;

use self::datagram::HopResult;
use super::ping::measure_connect;
use super::report::{Details, Finding, format_ms};

/// The highest hop limit (TTL) that a traceroute tries.
const HOPS_MAX: u8 = 30;
/// The number of hops that are probed concurrently.
const CONCURRENT_HOPS: u8 = 6;
/// The most datagrams sent for each hop. Routers drop some datagrams, and limit the rate of their
/// replies.
const TRIES: usize = 2;
/// How long to wait for each reply. If no hop replies, the whole traceroute takes nine seconds.
const REPLY_TIMEOUT: Duration = Duration::from_millis(900);

/// The result for one hop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Hop {
    number: u8,
    /// The address that replied, the kind of reply and the round-trip time, or `None` without a
    /// reply.
    reply: Option<(IpAddr, HopResult, Duration)>,
}

/// Traces the path to a server, and tests whether its SMTP port is open. Routers for which `shown`
/// is false appear without their address.
pub(super) async fn trace(
    from: Option<IpAddr>,
    address: SocketAddr,
    shown: impl Fn(IpAddr) -> bool,
) -> Vec<Finding> {
    let (hops, port) =
        tokio::join!(hops(from, address.ip().to_canonical()), measure_connect(from, address));
    let mut findings = match hops {
        Ok(hops) => report(&hops, shown),
        Err(error) => {
            let details = Details::Hop { hop: 1, router: None, time: None };
            let text = format!("cannot send a datagram: {error}");
            vec![Finding::new(details, Some(Grade::Fair), &text)]
        }
    };
    findings.push(port);
    findings
}

async fn hops(from: Option<IpAddr>, to: IpAddr) -> io::Result<Vec<Hop>> {
    let mut hops = Vec::new();
    for first in (1..=HOPS_MAX).step_by(usize::from(CONCURRENT_HOPS)) {
        let mut wave = JoinSet::new();
        for number in first..first + CONCURRENT_HOPS {
            wave.spawn(async move { (number, hop(from, to, number).await) });
        }
        let mut found = mxfleet_util::results_of(wave).await;
        found.sort_by_key(|(number, _)| *number);
        for (number, hop) in found {
            let hop = match hop {
                Ok(hop) => hop,
                Err(error) if hops.is_empty() => return Err(error),
                // If a later hop cannot be probed, it counts as silent, so that the path so far is
                // still reported.
                Err(_) => Hop { number, reply: None },
            };
            hops.push(hop);
            if hop.reply.is_some_and(|(_, answer, _)| answer != HopResult::Passed) {
                return Ok(hops);
            }
        }
    }
    Ok(hops)
}

async fn hop(from: Option<IpAddr>, to: IpAddr, number: u8) -> io::Result<Hop> {
    for _ in 0..TRIES {
        if let Some(reply) = datagram::send(from, to, number, REPLY_TIMEOUT).await? {
            return Ok(Hop { number, reply: Some(reply) });
        }
    }
    Ok(Hop { number, reply: None })
}

/// Converts `hops` to findings. The silent hops at the end become a single finding.
fn report(hops: &[Hop], shown: impl Fn(IpAddr) -> bool) -> Vec<Finding> {
    let reply = hops.iter().rposition(|hop| hop.reply.is_some()).map_or(0, |last| last + 1);
    let mut findings: Vec<Finding> =
        hops[..reply].iter().map(|hop| hop_finding(hop, &shown)).collect();
    if let Some(silent) = hops.get(reply) {
        let details = Details::Hop { hop: silent.number, router: None, time: None };
        let text = "no more replies; many networks do not reply to traceroute";
        findings.push(Finding::new(details, None, text));
    }
    findings
}

fn hop_finding(hop: &Hop, shown: &impl Fn(IpAddr) -> bool) -> Finding {
    let nothing = Details::Hop { hop: hop.number, router: None, time: None };
    let Some((from, answer, after)) = hop.reply else {
        return Finding::new(nothing, None, "no answer");
    };
    let router = shown(from).then_some(from);
    let details = Details::Hop { hop: hop.number, router, time: Some(after) };
    let who = match router {
        Some(from) => from.to_string(),
        None => "a private address".to_owned(),
    };
    let took = format_ms(after);
    match answer {
        HopResult::Passed => Finding::new(details, None, &format!("{who}, {took}")),
        HopResult::Reached => {
            Finding::new(details, Some(Grade::Good), &format!("{who}, {took}: the server"))
        }
        HopResult::Refused(why) => {
            Finding::new(details, Some(Grade::Fair), &format!("{who}, {took}: {why}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u8, reply: Option<(&str, HopResult)>) -> Hop {
        let after = Duration::from_micros(1230);
        Hop { number, reply: reply.map(|(ip, answer)| (ip.parse().unwrap(), answer, after)) }
    }

    fn text(hops: &[Hop]) -> Vec<String> {
        let shown = |ip: IpAddr| !ip.to_string().starts_with("10.");
        report(hops, shown).into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn a_path_is_reported_with_gaps() {
        let way = [
            at(1, Some(("10.0.0.1", HopResult::Passed))),
            at(2, None),
            at(3, Some(("192.0.2.7", HopResult::Passed))),
            at(4, Some(("192.0.2.9", HopResult::Reached))),
        ];
        let expected = [
            "a private address, 1.23 ms",
            "no answer",
            "192.0.2.7, 1.23 ms",
            "192.0.2.9, 1.23 ms: the server",
        ];
        assert_eq!(text(&way), expected);
        let silent = "no more replies; many networks do not reply to traceroute";
        let ends = [at(1, Some(("192.0.2.7", HopResult::Passed))), at(2, None), at(3, None)];
        assert_eq!(text(&ends), ["192.0.2.7, 1.23 ms", silent]);
        assert_eq!(text(&[at(1, None), at(2, None)]), [silent]);
        let refused = [at(1, Some(("192.0.2.7", HopResult::Refused("no route to the host"))))];
        assert_eq!(text(&refused), ["192.0.2.7, 1.23 ms: no route to the host"]);
    }
}
