//! Renders the list of delivering hosts and the setup guides as plain text.

use std::fmt::Write as _;

use mxfleet_base::system::clock::{format_time, reformat};

use super::{DeliveryHosts, Guide, Instruction};
use crate::customers::mail::wrap_paragraph;
use crate::probe::Obstacle;

/// Renders the fleet's addresses and the setup guides as plain text for the customer of `domain`.
pub fn render(domain: &str, hosts: &DeliveryHosts, guides: &[Guide]) -> String {
    let mut text = wrap_paragraph(&format!(
        "Mail for {domain} is delivered to its mail servers from these addresses:"
    ));
    text.push_str("\n\n");
    let rows = hosts
        .hosts
        .iter()
        .flat_map(|host| host.addresses.iter().map(move |address| (address.to_string(), host)));
    let rows: Vec<_> = rows.collect();
    let width = rows.iter().map(|(address, _)| address.len()).max().unwrap_or_default();
    for (address, host) in rows {
        let _ = write!(text, "    {address:width$}  {}", host.name);
        if let Some(from) = host.planned_for.as_deref().map(|from| reformat(from, format_time)) {
            let _ = write!(text, " (new: in use from {from} at the earliest)");
        }
        text.push('\n');
    }
    text.push('\n');
    text.push_str(&wrap_paragraph(
        "The mail servers see these addresses instead of the sender's. Configure the servers to \
         accept mail from these addresses, and exempt the addresses from SPF, DMARC, blocklists, \
         rate limits and automatic bans (fail2ban). Keep all checks of recipients and content, \
         and do not allow relaying. Firewalls must allow the addresses on port 25. We check DMARC \
         for you: move mail with the field \"X-Spam-Flag: YES\" to the junk folder.",
    ));
    text.push('\n');
    text.push_str(&render_guides(guides));
    text
}

/// Renders `guides` as plain text, without the list of addresses.
pub fn render_guides(guides: &[Guide]) -> String {
    let mut text = String::new();
    for guide in guides {
        let _ = write!(text, "\n{}\n", guide.server.to_uppercase());
        for (number, step) in (1..).zip(&guide.steps) {
            text.push_str(&render_step(number, step));
        }
    }
    text
}

/// Returns a sentence that explains what a customer's server did with a test message.
pub fn describe_test_result(obstacle: Option<Obstacle>) -> &'static str {
    match obstacle {
        None => {
            "The server accepted the test message. Check that it is in the inbox, not in a junk \
             folder."
        }
        Some(Obstacle::Authentication) => {
            "The server rejects relayed mail, because it checks SPF or DMARC for our address."
        }
        Some(Obstacle::Address) => "The server rejects mail from our address.",
        Some(Obstacle::Later) => {
            "The server asked to try again later (greylisting, or a limit). Mail arrives, but late."
        }
        Some(Obstacle::Recipient) => {
            "This recipient does not exist. Repeat the test with one that does."
        }
        Some(Obstacle::Message) => {
            "The server rejected the test message for a reason that is not related to us."
        }
        Some(Obstacle::Connection) => "The server could not be reached, or did not reply.",
    }
}

/// Renders one numbered step. The lines to copy are never wrapped.
fn render_step(number: usize, step: &Instruction) -> String {
    let mut text = format!("\n{number}. {}\n", step.title);
    for line in wrap_paragraph(&step.text).lines() {
        let _ = writeln!(text, "   {line}");
    }
    if !step.lines.is_empty() {
        text.push('\n');
    }
    for line in &step.lines {
        let _ = writeln!(text, "       {line}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::customers::onboarding::{DeliveryHost, guides};

    #[test]
    fn the_text_has_the_addresses_the_dates_of_new_hosts_and_lines_to_copy() {
        let host = |name: &str, address: &str, planned_for: Option<&str>| DeliveryHost {
            name: name.to_owned(),
            addresses: vec![address.parse().unwrap()],
            planned_for: planned_for.map(str::to_owned),
        };
        let hosts = vec![
            host("mx1.relay.test", "192.0.2.1", None),
            host("mx2.relay.test", "2001:db8::2", Some("2010-05-31T00:00:00Z")),
        ];
        let addresses: Vec<_> = hosts.iter().flat_map(|host| host.addresses.clone()).collect();
        let guides = guides(&addresses, "acme.test", false);
        let hosts = DeliveryHosts { changed: String::new(), addresses, hosts };
        let text = render("acme.test", &hosts, &guides);
        for part in [
            "    192.0.2.1    mx1.relay.test\n",
            "    2001:db8::2  mx2.relay.test (new: in use from 2010-05-31 00:00 UTC at the \
             earliest)\n",
            "\nPOSTFIX\n\n1. List our addresses\n",
            "\n       192.0.2.1/32 permit\n       2001:db8::2/128 permit\n",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }
}
