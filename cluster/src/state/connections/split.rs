//! Computes how many connections to a server each host should have.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::HostShare;
use crate::clocks::UnixTime;
use crate::state::HostId;
use crate::state::collections::hash;

/// The length of the turns that hosts take if more of them need a connection than the limit allows.
const TURN_LENGTH: Duration = Duration::from_secs(10);
/// The number of connections per host from which one is reserved for each host, even if others need
/// more. An idle host's next message then does not wait for a share.
const RESERVE_THRESHOLD: u32 = 6;

/// Divides `total` as equally as `needs` allow (max-min fairness). An indivisible remainder goes to
/// the first needs.
fn split(total: u32, needs: &[u32]) -> Vec<u32> {
    let (mut parts, mut left) = (vec![0; needs.len()], total);
    loop {
        let open: Vec<usize> = (0..needs.len()).filter(|at| parts[*at] < needs[*at]).collect();
        let count = u32::try_from(open.len()).unwrap_or(u32::MAX);
        let Some(each) = left.checked_div(count) else { return parts };
        if each == 0 {
            let rest = usize::try_from(left).unwrap_or(usize::MAX);
            open.into_iter().take(rest).for_each(|at| parts[at] += 1);
            return parts;
        }
        for at in open {
            let more = each.min(needs[at] - parts[at]);
            parts[at] += more;
            left -= more;
        }
    }
}

/// Returns the sort key that decides which hosts get leftover connections. The order differs
/// between servers, so that no host gets all leftovers.
fn rank(server: SocketAddr, host: HostId) -> (u64, HostId) {
    let mut bytes = [0; 18];
    match server.ip() {
        IpAddr::V4(ip) => bytes[..4].copy_from_slice(&ip.octets()),
        IpAddr::V6(ip) => bytes[..16].copy_from_slice(&ip.octets()),
    }
    bytes[16..].copy_from_slice(&server.port().to_le_bytes());
    (hash(host.into(), &bytes), host)
}

/// Returns the number of connections that `host` has while no host needs more than the others.
pub(super) fn equal_share(
    server: SocketAddr,
    limit: u32,
    host: HostId,
    in_service: impl Iterator<Item = HostId>,
) -> u32 {
    let own = rank(server, host);
    let (mut hosts, mut before, mut is_in_service) = (0, 0, false);
    for other in in_service {
        hosts += 1;
        is_in_service |= other == host;
        before += u32::from(rank(server, other) < own);
    }
    match limit.checked_div(hosts) {
        Some(each) if is_in_service => each + u32::from(before < limit % hosts),
        _ => 0,
    }
}

/// Returns the connections that each host should have, in the order of `shares`. After any reserve,
/// hosts with a backlog are served first, and the rest is split among all hosts in service.
pub(super) fn targets(
    server: SocketAddr,
    limit: u32,
    shares: &[HostShare],
    in_service: &[HostId],
    now: UnixTime,
) -> Vec<u32> {
    let mut order: Vec<usize> = (0..shares.len()).collect();
    order.sort_by_key(|at| rank(server, shares[*at].host));
    let needing = order.iter().filter(|at| shares[**at].wanted > 0).count();
    if needing > usize::try_from(limit).unwrap_or(usize::MAX) {
        order.sort_by_key(|at| shares[*at].wanted == 0);
        let turn = usize::try_from(now.periods(TURN_LENGTH)).unwrap_or_default();
        order[..needing].rotate_left(turn % needing);
    }
    let is_in_service = |at: &usize| in_service.contains(&shares[*at].host);
    let hosts = u32::try_from(in_service.len()).unwrap_or(u32::MAX);
    let reserve = u32::from(limit >= hosts.saturating_mul(RESERVE_THRESHOLD));
    let steps: [&dyn Fn(&usize) -> u32; 3] =
        [&|at| if is_in_service(at) { reserve } else { 0 }, &|at| shares[*at].wanted, &|at| {
            if is_in_service(at) { u32::MAX } else { 0 }
        }];
    let (mut targets, mut left) = (vec![0_u32; shares.len()], limit);
    for need in steps {
        let needs: Vec<u32> =
            order.iter().map(|at| need(at).saturating_sub(targets[*at])).collect();
        for (at, part) in order.iter().zip(split(left, &needs)) {
            targets[*at] += part;
            left -= part;
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 25);

    #[test]
    fn a_total_is_split_equally_among_those_that_need_it() {
        for (total, needs, expected) in [
            (5, &[9, 9, 9][..], &[2, 2, 1][..]),
            (5, &[1, 9], &[1, 4]),
            (5, &[0, 0], &[0, 0]),
            (0, &[3], &[0]),
            (20, &[1, 2, 3], &[1, 2, 3]),
            (u32::MAX, &[u32::MAX, 1], &[u32::MAX - 1, 1]),
            (7, &[], &[]),
        ] {
            assert_eq!(split(total, needs), expected, "{total} {needs:?}");
        }
    }

    fn targets_of(limit: u32, wanted: &[u32], now: UnixTime) -> Vec<u32> {
        let shares: Vec<HostShare> = (1..)
            .zip(wanted)
            .map(|(host, wanted)| HostShare { wanted: *wanted, ..HostShare::new(host, limit) })
            .collect();
        let in_service: Vec<HostId> = shares.iter().map(|share| share.host).collect();
        targets(SERVER, limit, &shares, &in_service, now)
    }

    #[test]
    fn hosts_without_mail_leave_their_connections_to_the_others() {
        assert_eq!(targets_of(5, &[5, 0, 0], UnixTime::EPOCH), [5, 0, 0]);
        assert_eq!(targets_of(5, &[0, 5, 1], UnixTime::EPOCH), [0, 4, 1]);
        assert_eq!(
            targets_of(20, &[0, 20, 0], UnixTime::EPOCH),
            [1, 18, 1],
            "one is kept if there are many"
        );
        for limit in 0..50 {
            let equal = |host| equal_share(SERVER, limit, host, 1..=3);
            assert_eq!(
                targets_of(limit, &[0, 0, 0], UnixTime::EPOCH),
                [equal(1), equal(2), equal(3)]
            );
        }
        let mut equal = targets_of(5, &[0, 0, 0], UnixTime::EPOCH);
        equal.sort_unstable();
        assert_eq!(equal, [1, 2, 2]);
    }

    #[test]
    fn hosts_take_turns_if_there_are_not_enough_connections() {
        let mut served = [0, 0, 0];
        for turn in 0..30 {
            let targets = targets_of(2, &[1, 5, 9], UnixTime::EPOCH + turn * TURN_LENGTH);
            assert_eq!(targets.iter().sum::<u32>(), 2);
            served.iter_mut().zip(targets).for_each(|(all, now)| *all += now);
        }
        assert_eq!(served, [20, 20, 20]);
    }
}
