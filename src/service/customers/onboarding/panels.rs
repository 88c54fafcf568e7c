//! Setup guides for hosting control panels, which follow their documentation and are untested.

use std::net::IpAddr;

use super::guide::{Guide, GuideInputs, Instruction};
use super::servers::deliver_backlogs_at_once;
use crate::probe::Obstacle::{Address, Authentication, Connection, Later};

/// Returns the setup guide for cPanel. See "Email Routing", "Exim Configuration Manager" and
/// "Greylisting" in its documentation.
pub(super) fn cpanel(values: GuideInputs<'_>) -> Guide {
    let all = values.join_addresses(" ");
    let steps = vec![
        untested_warning("cPanel"),
        Instruction::new(
            "Keep the delivery local",
            "In cPanel, go to Email > Email Routing, and select \"Local Mail Exchanger\" for your \
             domain. With automatic detection, the server stops accepting your mail when the MX \
             records point only to us.",
        )
        .solves(&[Address]),
        Instruction::new(
            "Exempt us from blocklists",
            "In WHM, go to Service Configuration > Exim Configuration Manager > Basic Editor, and \
             add these addresses to the whitelist on the tab \"RBLs\". Do not use the access \
             lists for trusted SMTP addresses or \"Only-verify-recipient\": they skip other \
             checks, too.",
        )
        .lines(values.map_addresses(ToString::to_string))
        .solves(&[Address]),
        Instruction::new(
            "Exempt us from rate limits",
            "\"Dictionary attack protection\" limits a client after more than four unknown \
             recipients. In the Basic Editor of the Exim Configuration Manager, add the names of \
             our hosts to \"Backup MX hosts\" on the tab \"Access Lists\".",
        )
        .solves(&[Address, Later, Connection]),
        deliver_backlogs_at_once(
            "In the Advanced Editor of the Exim Configuration Manager, set this option:",
        ),
        Instruction::new(
            "If you use greylisting: do not delay us",
            "In WHM, go to Email > Greylisting, and add our addresses to \"Trusted Hosts\".",
        )
        .solves(&[Later]),
        Instruction::new(
            "Let SpamAssassin check the original sender",
            "Add these lines to /etc/mail/spamassassin/local.cf, append the addresses of your own \
             server, and restart SpamAssassin:",
        )
        .lines([format!("trusted_networks {all}"), format!("internal_networks {all}")])
        .solves(&[Authentication]),
        Instruction::new(
            "If you use the firewall CSF: do not ban us",
            "Add our addresses to /etc/csf/csf.ignore, and run `csf -ra`. Do not add them to \
             csf.allow, which opens all ports.",
        )
        .solves(&[Connection]),
    ];
    Guide::new("cpanel", "cPanel", steps)
}

/// Returns the setup guide for Plesk. See "Antispam Tools" in its guide for administrators, and its
/// utilities `ip_ban` and `grey_listing`.
pub(super) fn plesk(values: GuideInputs<'_>) -> Guide {
    let rule = |address: &IpAddr| format!("ip{}:{address}", if address.is_ipv4() { 4 } else { 6 });
    let steps = vec![
        untested_warning("Plesk for Linux"),
        Instruction::new(
            "Do not ban us",
            "Plesk runs fail2ban by default. Go to Tools & Settings > IP Address Banning \
             (Fail2Ban) > Trusted IP Addresses, and add each of these addresses:",
        )
        .lines(values.map_addresses(ToString::to_string))
        .solves(&[Connection]),
        Instruction::new(
            "Let our addresses pass SPF",
            "Go to Tools & Settings > Mail Server Settings, and add this to \"SPF local rules\". \
             Forged mail can then pass your DMARC check, too. We check DMARC instead, and mark \
             mail that fails with \"X-Spam-Flag: YES\":",
        )
        .lines([values.map_addresses(rule).join(" ")])
        .solves(&[Authentication]),
        Instruction::new(
            "If you use greylisting: do not delay us",
            "Run this for each of our hosts, with its name in place of HOST:",
        )
        .lines(["plesk bin grey_listing --update-server -domains-whitelist add:HOST"])
        .solves(&[Later]),
        Instruction::new(
            "Write to us if a blocklist rejects us",
            "Do not add our addresses to the \"White List\" of the Mail Server Settings. It skips \
             blocklists, but would also let us send mail through your server.",
        )
        .solves(&[Address]),
    ];
    Guide::new("plesk", "Plesk", steps)
}

/// Returns the step that warns that a guide is untested. The step lists the obstacles of all other
/// steps, so that it is shown with each of them.
fn untested_warning(product: &str) -> Instruction {
    let text = format!(
        "These steps follow the documentation of {product}. We have not run them, and names may \
         differ in your version. If you do not administer the server, send them to your hosting \
         provider."
    );
    Instruction::new("Before you begin", &text).solves(&[
        Authentication,
        Address,
        Later,
        Connection,
    ])
}
