//! Setup guides for mail servers that customers run themselves.

use std::net::IpAddr;

use super::guide::{Guide, GuideInputs, Instruction};
use crate::probe::Obstacle::{Address, Authentication, Connection, Later};

/// Returns the setup guide for Exchange Server. See Microsoft's documentation of
/// `Set-TransportConfig` and `New-ReceiveConnector`.
pub(super) fn exchange(values: GuideInputs<'_>) -> Guide {
    let quoted = values.map_addresses(|address| format!("\"{address}\"")).join(",");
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
            values.join_addresses(",")
        )])
        .solves(&[Later]),
    ];
    Guide::new("exchange", "Exchange Server", steps)
}

/// Returns the setup guide for Postfix. One CIDR table exempts the fleet from SMTP access
/// restrictions, postscreen and the limits of anvil.
pub(super) fn postfix(values: GuideInputs<'_>) -> Guide {
    let steps = vec![
        Instruction::new(
            "List our addresses",
            "Write these lines to /etc/postfix/mail-relay.cidr. Do not add our addresses to \
             mynetworks: that would let us send mail through your server.",
        )
        .lines(values.map_addresses(|address| format!("{} permit", host_cidr(address))))
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Exempt us from checks of the client only",
            "In /etc/postfix/main.cf, find each smtpd_*_restrictions list that checks the client: \
             blocklists, hostnames, HELO, SPF or greylisting. Move those checks to the end of the \
             list (before a final permit), and put our check_client_access line directly before \
             them. Our mail skips the rest of that list, so reject_unauth_destination and all \
             checks of senders and recipients, such as check_recipient_access, \
             reject_unverified_recipient and quotas, must come before our line. If the list ends \
             with reject, move our line and the checks of the client to smtpd_client_restrictions \
             instead, after permit_mynetworks and permit_sasl_authenticated. This example shows \
             the order; do not copy checks that you do not use:",
        )
        .lines([
            "smtpd_recipient_restrictions =",
            "    permit_mynetworks, permit_sasl_authenticated, reject_unauth_destination,",
            "    check_sender_access hash:/etc/postfix/sender_access,",
            "    check_recipient_access hash:/etc/postfix/recipient_access,",
            "    reject_unverified_recipient,",
            "    check_client_access cidr:/etc/postfix/mail-relay.cidr,",
            "    reject_rbl_client zen.spamhaus.org, check_policy_service unix:private/policyd-spf",
        ])
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Exempt us from postscreen and from limits per client",
            "Add this to /etc/postfix/main.cf. If a parameter is already set, keep its value and \
             put our table first. Then run `postfix reload`:",
        )
        .lines([
            "postscreen_access_list = permit_mynetworks, cidr:/etc/postfix/mail-relay.cidr",
            "smtpd_client_event_limit_exceptions = $mynetworks, cidr:/etc/postfix/mail-relay.cidr",
        ])
        .solves(&[Address, Later]),
        fail2ban(
            values,
            "postfix",
            "With docker-mailserver, use fail2ban-jail.cf and recreate the container.",
        ),
        Instruction::new(
            "If policyd-spf is used elsewhere, too: skip the SPF check",
            "Add this to /etc/postfix-policyd-spf-python/policyd-spf.conf, or add the addresses \
             to the Whitelist that it has:",
        )
        .lines([format!("Whitelist = {}", values.map_addresses(host_cidr).join(","))])
        .solves(&[Authentication]),
        Instruction::new(
            "If you use OpenDMARC: ignore our connections",
            "Add these lines to the file that IgnoreHosts in /etc/opendmarc.conf names, and \
             restart opendmarc. We check DMARC instead, and mark mail that fails with \
             \"X-Spam-Flag: YES\":",
        )
        .lines(values.map_addresses(ToString::to_string))
        .solves(&[Authentication]),
    ];
    Guide::new("postfix", "Postfix", steps)
}

/// Returns the step that lifts Exim's limit on the messages that one connection delivers at once.
/// `how` is the sentence that states where the setting goes.
pub(super) fn deliver_backlogs_at_once(how: &str) -> Instruction {
    let text = format!(
        "After an outage, we send many messages over one connection. By default, Exim leaves all \
         but the first few for its next queue run. {how}"
    );
    Instruction::new("Deliver waiting mail at once", &text)
        .lines(["smtp_accept_queue_per_connection = 0"])
}

/// Returns the setup guide for Exim. The fleet is exempted by a condition in each affected ACL
/// statement, so the order of the statements does not matter.
pub(super) fn exim(values: GuideInputs<'_>) -> Guide {
    let steps = vec![
        Instruction::new(
            "List our addresses",
            "Write these lines to /etc/exim4/mail-relay-hosts. Do not add our addresses to \
             relay_from_hosts, which allows relaying, or to Debian's host_local_deny_exceptions, \
             which also skips checks of senders and recipients.",
        )
        .lines(values.map_addresses(ToString::to_string))
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Exempt us from checks of the client only",
            "Make this the first condition of each deny, drop, defer and warn statement in your \
             ACLs that checks the client: blocklists, HELO, SPF, DMARC, greylisting or rate \
             limits. Do not add it to accept or require statements. On Debian and Ubuntu, the \
             ACLs are in /etc/exim4/exim4.conf.template, or in /etc/exim4/conf.d/acl if the \
             configuration is split. Then restart Exim.",
        )
        .lines(["!hosts = /etc/exim4/mail-relay-hosts"])
        .solves(&[Authentication, Address, Later]),
        deliver_backlogs_at_once("Add this line to the main section of the configuration:"),
        fail2ban(values, "exim", "Do the same for the jail exim-spam, if it is enabled."),
        Instruction::new(
            "If you use greylistd: do not delay us",
            "Add our addresses to /etc/greylistd/whitelist-hosts, too.",
        )
        .solves(&[Later]),
    ];
    Guide::new("exim", "Exim", steps)
}

/// Returns the step that exempts the fleet from only the fail2ban jail `jail`, in a file that is
/// read last. `%(known/ignoreip)s` would keep the existing addresses, but prevents fail2ban from
/// starting if there are none.
fn fail2ban(values: GuideInputs<'_>, jail: &str, remark: &str) -> Instruction {
    let text = format!(
        "fail2ban counts junk mail to unknown recipients against us, and a ban stops your mail. \
         Write this to /etc/fail2ban/jail.d/zz-mail-relay.local, and append the addresses that \
         `fail2ban-client get {jail} ignoreip` already lists. {remark} Then run `fail2ban-client \
         reload`, and `fail2ban-client unban ADDRESS` for each of our addresses."
    );
    Instruction::new("If you use fail2ban: do not ban us", &text)
        .lines([format!("[{jail}]"), format!("ignoreip = {}", values.join_addresses(" "))])
        .solves(&[Connection])
}

/// Formats `address` as a single-host network in CIDR notation.
fn host_cidr(address: &IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}
