//! Steps for mail servers that customers run themselves.

use std::net::IpAddr;

use super::guide::{Guide, Instruction, Values};
use crate::probe::Obstacle::{Address, Authentication, Later};

/// See Microsoft's documentation of `Set-TransportConfig` and `New-ReceiveConnector`.
pub(super) fn exchange(values: Values<'_>) -> Guide {
    let quoted = values.each(|address| format!("\"{address}\"")).join(",");
    let steps = vec![
        Instruction::new(
            "Add our addresses to your internal SMTP servers",
            "Sender ID and connection filtering then ignore our addresses and check the one of the \
             original sender. Run this in the Exchange Management Shell:",
        )
        .lines([format!("Set-TransportConfig -InternalSMTPServers @{{Add={quoted}}}")])
        .solves(&[Authentication, Address]),
        Instruction::new(
            "Add a receive connector without limits per sender",
            "By default, Exchange accepts few connections from one address and delays replies. \
             Replace SERVER with the name of your server:",
        )
        .lines([format!(
            "New-ReceiveConnector -Name \"Mail relay\" -Server SERVER -TransportRole \
             FrontendTransport -Custom -Bindings 0.0.0.0:25,[::]:25 -RemoteIPRanges {} \
             -PermissionGroups AnonymousUsers -MaxInboundConnectionPerSource Unlimited \
             -MaxInboundConnectionPercentagePerSource 100 -TarpitInterval 00:00:00",
            values.joined(",")
        )])
        .solves(&[Later]),
    ];
    Guide::new("exchange", "Exchange Server", steps)
}

/// One table serves SMTP access restrictions, postscreen and the limits of anvil.
pub(super) fn postfix(values: Values<'_>) -> Guide {
    let steps = vec![
        Instruction::new(
            "List our addresses",
            "Write these lines to /etc/postfix/mail-relay.cidr. Do not add our addresses to \
             mynetworks: that would let us send mail through your server.",
        )
        .lines(values.each(|address| format!("{} permit", network(address))))
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Accept us before other checks",
            "In /etc/postfix/main.cf, put check_client_access directly after \
             reject_unauth_destination, before blocklists (reject_rbl_client) and policy services \
             (check_policy_service) such as SPF and greylisting. Put it first in \
             smtpd_client_restrictions, smtpd_helo_restrictions and smtpd_sender_restrictions, if \
             you use them. For example:",
        )
        .lines([
            "smtpd_recipient_restrictions =",
            "    permit_mynetworks, permit_sasl_authenticated, reject_unauth_destination,",
            "    check_client_access cidr:/etc/postfix/mail-relay.cidr,",
            "    reject_rbl_client zen.spamhaus.org, check_policy_service unix:private/policyd-spf",
        ])
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Exempt us from postscreen and from limits per client",
            "Add this to /etc/postfix/main.cf, then run `postfix reload`:",
        )
        .lines([
            "postscreen_access_list = permit_mynetworks, cidr:/etc/postfix/mail-relay.cidr",
            "smtpd_client_event_limit_exceptions = $mynetworks, cidr:/etc/postfix/mail-relay.cidr",
        ])
        .solves(&[Address, Later]),
        Instruction::new(
            "If policyd-spf is used elsewhere, too: skip the SPF check",
            "Add this to /etc/postfix-policyd-spf-python/policyd-spf.conf:",
        )
        .lines([format!("Whitelist = {}", values.each(network).join(","))])
        .solves(&[Authentication]),
        Instruction::new(
            "If you use OpenDMARC: ignore our connections",
            "Add these lines to the file that IgnoreHosts in /etc/opendmarc.conf names, and \
             restart opendmarc. We check DMARC instead, and mark mail that fails with \
             \"X-Spam-Flag: YES\":",
        )
        .lines(values.each(ToString::to_string))
        .solves(&[Authentication]),
    ];
    Guide::new("postfix", "Postfix", steps)
}

/// The file belongs to Debian's configuration of Exim.
pub(super) fn exim(values: Values<'_>) -> Guide {
    let steps = vec![
        Instruction::new(
            "Exempt us from blocklists and SPF",
            "With the configuration of Debian and Ubuntu, add these lines to \
             /etc/exim4/host_local_deny_exceptions. With your own configuration, add the addresses \
             to a host list, and `!hosts = +thatlist` to the ACL statements that check blocklists, \
             SPF and DMARC.",
        )
        .lines(values.each(ToString::to_string))
        .solves(&[Authentication, Address]),
        Instruction::new(
            "If you use greylistd: do not delay us",
            "Add the same lines to /etc/greylistd/whitelist-hosts.",
        )
        .solves(&[Later]),
    ];
    Guide::new("exim", "Exim", steps)
}

/// An address as a network in CIDR notation.
fn network(address: &IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}
