//! Lists all setup guides, and selects those that fit a customer's server or problem.

use std::net::IpAddr;

use super::guide::{Guide, GuideInputs};
use super::{filters, hosted, panels, servers};
use crate::probe::Obstacle;

/// Returns the guides for all products, filled in with `addresses` and `domain`. With `is_backup`,
/// steps that assume that all mail comes from the fleet are left out.
pub fn guides(addresses: &[IpAddr], domain: &str, is_backup: bool) -> Vec<Guide> {
    let values = GuideInputs { addresses, domain, is_backup };
    vec![
        hosted::microsoft_365(values),
        hosted::google_workspace(values),
        servers::exchange(values),
        servers::postfix(values),
        servers::exim(values),
        filters::rspamd(values),
        filters::spamassassin(values),
        filters::mailcow(values),
        panels::cpanel(values),
        panels::plesk(values),
    ]
}

/// Moves a guide to the front if one of the server `names` reveals its product, and returns whether
/// one does.
pub fn sort_likely_first<'a>(
    guides: &mut [Guide],
    names: impl IntoIterator<Item = &'a str>,
) -> bool {
    let likely = names.into_iter().find_map(likely_server);
    guides.sort_by_key(|guide| likely != Some(guide.id.as_str()));
    likely.is_some()
}

/// Reduces `guides` to the steps that solve `obstacle`, and drops guides without any.
pub fn filter_by_obstacle(mut guides: Vec<Guide>, obstacle: Obstacle) -> Vec<Guide> {
    for guide in &mut guides {
        guide.steps.retain(|step| step.solves.contains(&obstacle));
    }
    guides.retain(|guide| !guide.steps.is_empty());
    guides
}

/// Returns the ID of the guide for the server `name`, if the hostname reveals the product.
fn likely_server(name: &str) -> Option<&'static str> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let is_below = |domain: &str| name.strip_suffix(domain).is_some_and(|host| host.ends_with('.'));
    let microsoft = ["protection.outlook.com", "mx.microsoft"];
    let google = ["google.com", "googlemail.com"];
    if microsoft.into_iter().any(is_below) {
        Some(hosted::MICROSOFT_365)
    } else if google.into_iter().any(is_below) {
        Some(hosted::GOOGLE_WORKSPACE)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::Instruction;
    use super::*;

    fn all() -> Vec<Guide> {
        let addresses = ["192.0.2.1", "2001:db8::1"].map(|address| address.parse().unwrap());
        guides(&addresses, "acme.test", false)
    }

    #[test]
    fn every_guide_has_our_addresses_and_solves_rejections_by_spf() {
        for guide in all() {
            let lines = guide.steps.iter().flat_map(|step| &step.lines);
            let lines = lines.map(String::as_str).collect::<Vec<_>>().join("\n");
            assert!(lines.contains("192.0.2.1"), "{guide:#?}");
            // Microsoft 365 accepts no IPv6 addresses.
            assert_eq!(lines.contains("2001:db8::1"), guide.id != "microsoft-365", "{guide:#?}");
            let solves = |step: &Instruction| step.solves.contains(&Obstacle::Authentication);
            assert!(guide.steps.iter().any(solves), "{guide:#?}");
        }
    }

    #[test]
    fn the_server_behind_a_backup_mx_keeps_accepting_mail_from_everybody() {
        let backup = guides(&["192.0.2.1".parse().unwrap()], "acme.test", true);
        let (backup, only) = (format!("{backup:?}"), format!("{:?}", all()));
        for step in ["RestrictDomainsToIPAddresses", "off unless", "count = 3", "greylist.conf"] {
            assert!(only.contains(step) && !backup.contains(step), "{step}");
        }
    }

    #[test]
    fn the_guide_for_the_customers_server_comes_first() {
        let mut guides = all();
        assert!(!sort_likely_first(&mut guides, ["mail.acme.test"]));
        assert_eq!(guides[0].id, "microsoft-365");
        assert!(sort_likely_first(&mut guides, ["mail.acme.test", "aspmx.l.google.com"]));
        assert_eq!(guides[0].id, "google-workspace");
        let solving = filter_by_obstacle(guides, Obstacle::Address);
        assert!(solving.iter().all(|guide| !guide.steps.is_empty()));
    }

    #[test]
    fn steps_for_panels_always_state_that_they_were_not_run() {
        use Obstacle::{Address, Authentication, Connection, Later};
        for obstacle in [Address, Authentication, Connection, Later] {
            let guides = filter_by_obstacle(all(), obstacle);
            for id in ["cpanel", "plesk"] {
                let steps = &guides.iter().find(|guide| guide.id == id).unwrap().steps;
                assert!(steps.len() > 1 && steps[0].text.contains("We have not run"), "{steps:#?}");
            }
        }
    }

    #[test]
    fn hosted_services_are_recognized_by_their_names() {
        for (name, id) in [
            ("acme-test.mail.protection.outlook.com", Some("microsoft-365")),
            ("acme-test.k-v1.mx.microsoft", Some("microsoft-365")),
            ("ASPMX.L.GOOGLE.COM.", Some("google-workspace")),
            ("alt3.aspmx.l.google.com", Some("google-workspace")),
            ("mail.acme.test", None),
            ("notgoogle.com", None),
        ] {
            assert_eq!(likely_server(name), id, "{name}");
        }
    }
}
