//! Setup guides for hosted mail services.

use std::net::IpAddr;

use super::guide::{Guide, GuideInputs, Instruction};
use crate::probe::Obstacle::{Address, Authentication, Later};

pub(super) const MICROSOFT_365: &str = "microsoft-365";
pub(super) const GOOGLE_WORKSPACE: &str = "google-workspace";

/// Returns the setup guide for Microsoft 365. See Microsoft's "Manage mail flow using a third-party
/// cloud service with Exchange Online" and "Enhanced Filtering for Connectors".
pub(super) fn microsoft_365(values: GuideInputs<'_>) -> Guide {
    let v4: Vec<IpAddr> = values.addresses.iter().copied().filter(IpAddr::is_ipv4).collect();
    let v4 = GuideInputs { addresses: &v4, ..values }.join_addresses(",");
    let mut steps = vec![
        Instruction::new(
            "Add an inbound connector for our addresses",
            "With it, Exchange Online skips our address and checks SPF and DMARC for the address \
             of the original sender (Enhanced Filtering for Connectors). Run this in Exchange \
             Online PowerShell:",
        )
        .lines([format!(
            "New-InboundConnector -Name \"Mail relay\" -ConnectorType Partner -SenderDomains * \
             -SenderIPAddresses {v4} -EFSkipLastIP $true"
        )])
        .solves(&[Authentication, Later]),
    ];
    if values.addresses.iter().any(IpAddr::is_ipv6) {
        steps.push(
            Instruction::new(
                "Turn off IPv6 for your domain",
                "A connector accepts only IPv4 addresses, so mail that we deliver over IPv6 would \
                 bypass it:",
            )
            .lines([format!("Disable-IPv6ForAcceptedDomain -Domain {}", values.domain)])
            .solves(&[Authentication]),
        );
    }
    steps.push(
        Instruction::new(
            "Write to us if Microsoft has blocked one of our addresses",
            "The reply is then 550 5.7.606 to 5.7.649, \"banned sending IP\". Only we can request \
             the removal, so please send us the reply.",
        )
        .solves(&[Address]),
    );
    if !values.is_backup {
        steps.push(
            Instruction::new(
                "Optional: reject mail that bypasses us",
                "Do this only when we are the only MX of all your domains, not a backup MX, and \
                 nothing else sends mail directly to Microsoft 365. From then on, add each new \
                 address of ours before it delivers mail:",
            )
            .lines(["Set-InboundConnector \"Mail relay\" -RestrictDomainsToIPAddresses $true"]),
        );
    }
    Guide::new(MICROSOFT_365, "Microsoft 365", steps)
}

/// Returns the setup guide for Google Workspace. See "Set up an inbound mail gateway" in Google's
/// help for administrators.
pub(super) fn google_workspace(values: GuideInputs<'_>) -> Guide {
    let condition = match values.is_backup {
        true => "because we are only your backup MX",
        false => "unless we are the only MX of all your domains",
    };
    let steps = vec![
        Instruction::new(
            "Open the inbound gateway",
            "In the Google Admin console, go to Apps > Google Workspace > Gmail > Spam, Phishing \
             and Malware. Select your top-level organization, scroll to \"Inbound gateway\" and \
             click Edit.",
        )
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Add our addresses",
            "Enable the gateway. Under \"Gateway IPs\", add each of these addresses. Gmail then \
             makes no SPF and DMARC checks for mail from them:",
        )
        .lines(values.map_addresses(ToString::to_string))
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Check the options and save",
            &format!(
                "Select \"Automatically detect external IP\" and \"Require TLS for connections \
                 from the email gateways listed above\". Leave \"Reject all mail not from gateway \
                 IPs\" off {condition}."
            ),
        )
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Move forged mail to the spam folder",
            "We check DMARC in Gmail's place, and mark mail that fails. Under \"Message \
             tagging\", select \"Message is considered spam if the following header regexp \
             matches\", enter this expression, and select \"Message is spam if regexp matches\". \
             Leave \"Disable Gmail spam evaluation on mail from this gateway\" off.",
        )
        .lines(["^X-Spam-Flag: YES".to_owned()]),
    ];
    Guide::new(GOOGLE_WORKSPACE, "Google Workspace", steps)
}
