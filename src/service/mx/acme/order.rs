//! Decides which certificate to order next. This module does no I/O.

use mxfleet_state::State;
use mxfleet_state::certificates::Certificate;
use mxfleet_state::names::{MxName, NameStage};
use mxfleet_util::UnixTime;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// The next certificate to order.
#[derive(Debug, PartialEq)]
pub(super) struct NewCertificate {
    /// The DNS names that the certificate covers. The first is the primary name, under which it is
    /// listed.
    pub(super) names: Vec<String>,
    /// The primary name of the certificate whose key is reused.
    pub(super) key_of: Option<String>,
    /// A name that the replaced certificate covers, but the new certificate would not.
    pub(super) would_lose: Option<String>,
}

/// Returns the MX names whose certificate is missing or due for renewal.
pub(super) fn names_due(state: &State, now: UnixTime) -> impl Iterator<Item = &str> {
    let names = state.names().iter().filter(|row| !matches!(row.stage, NameStage::Removed { .. }));
    names.map(|row| row.name.as_str()).filter(move |name| {
        let waiting = state.certificates().waiting().map(|next| &next.certificate);
        let mut known = state.certificates().iter().chain(waiting).filter(|row| row.covers(name));
        !known.any(|row| renew_at(row) > now)
    })
}

impl NewCertificate {
    /// Plans the order for `name`. The order covers all names of the current certificate, which an
    /// operator may have added. If some of those are not MX names of the fleet, it covers only
    /// `name`.
    pub(super) fn for_name(state: &State, name: &str) -> Self {
        let has = |row: &&Certificate| row.names.iter().any(|known| known == name);
        let is_primary = |row: &Certificate| row.names.first().is_some_and(|first| first == name);
        let known = state.certificates().iter().filter(has);
        let known = known.max_by_key(|row| (is_primary(row), row.ends_at));
        let wildcard = || {
            let known = state.certificates().iter().filter(|row| row.covers(name));
            known.max_by_key(|row| row.ends_at)
        };
        let key_of = known.or_else(wildcard).map(Certificate::id);
        let is_removed = |row: &MxName| matches!(row.stage, NameStage::Removed { .. });
        let stays = |known: &&String| !state.names().get(known).is_some_and(is_removed);
        let names: Vec<String> = known
            .map(|row| row.names.iter().filter(stays).cloned().collect())
            .filter(|names: &Vec<String>| {
                names.iter().all(|known| state.names().get(known).is_some())
            })
            .unwrap_or_else(|| vec![name.to_owned()]);
        let replaced = state.certificates().iter().find(|row| row.names.first() == names.first());
        let mut lost = replaced.into_iter().flat_map(|row| row.names.iter().filter(stays));
        let would_lose = lost.find(|known| !names.contains(known)).cloned();
        Self { names, key_of, would_lose }
    }
}

/// Returns when a certificate should be renewed: after two thirds of its lifetime.
fn renew_at(row: &Certificate) -> UnixTime {
    let leaf = CertificateDer::from_pem_slice(row.chain_pem.as_bytes()).ok();
    let begins = leaf.and_then(|leaf| {
        let (_, certificate) = x509_parser::parse_x509_certificate(&leaf).ok()?;
        u64::try_from(certificate.validity().not_before.timestamp()).ok()
    });
    let begins_at = begins.map_or(row.ends_at, UnixTime::from_secs);
    row.ends_at - (row.ends_at - begins_at) / 3
}

#[cfg(test)]
mod tests {
    use mxfleet_base::testing::new_host;
    use mxfleet_state::certificates::CertificateCommand;
    use mxfleet_state::hosts::{ClusterCommand, HostCommand};
    use mxfleet_state::names::NameCommand;
    use mxfleet_state::settings::SettingCommand;
    use mxfleet_state::{Command, HostId, Request};
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_life() {
        let mut params = CertificateParams::new(vec!["mx.test".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(2026, 1, 1);
        params.not_after = rcgen::date_time_ymd(2026, 4, 1);
        let chain_pem = params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
        let (names, sealed_key, key_hash) = (vec!["mx.test".to_owned()], Vec::new(), [0; 32]);
        let ends_at = UnixTime::from_secs(1_775_001_600);
        let row = Certificate { names, chain_pem, sealed_key, key_hash, ends_at };
        // The 2nd of March 2026.
        let day = mxfleet_base::system::clock::format_time(renew_at(&row));
        assert!(day.starts_with("2026-03-02"), "{day}");
        let broken = Certificate { chain_pem: "no".to_owned(), ..row };
        assert_eq!(renew_at(&broken), ends_at);
    }

    /// A fleet with three names, the third of them removed, and certificates for these.
    fn fleet(certificates: &[&[&str]]) -> State {
        let mut state = State::default();
        let host = || "mx1".to_owned();
        let (name, addresses) = (host(), vec!["192.0.2.1".parse().unwrap()]);
        let (setting, zone) = ("mx.zone".to_owned(), Some("relay.test".to_owned()));
        let mut commands = vec![
            Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }),
            Command::Host(HostCommand::Set { name, addresses }),
            Command::Setting(SettingCommand::Set { name: setting, value: zone }),
        ];
        let seen = |name: &str, host: Option<HostId>| {
            let name = name.to_owned();
            let addresses = Vec::new();
            Command::Name(NameCommand::Observed { name, host, ttl_s: 60, addresses })
        };
        for name in ["mx-a.relay.test", "mx-b.relay.test", "mx-c.relay.test"] {
            let add = NameCommand::Add { name: name.to_owned(), host: host(), starts_at: None };
            commands.extend([Command::Name(add), seen(name, Some(1))]);
        }
        let name = "mx-c.relay.test".to_owned();
        let remove = NameCommand::Remove { name: name.clone(), force: true };
        commands.extend([Command::Name(remove), seen(&name, None)]);
        for names in certificates {
            let names = names.iter().map(ToString::to_string).collect();
            let (chain_pem, sealed_key) = (String::new(), Vec::new());
            let row = Certificate {
                names,
                chain_pem,
                sealed_key,
                key_hash: [1; 32],
                ends_at: UnixTime::from_ms(1000),
            };
            commands.push(Command::Certificate(CertificateCommand::Put(row)));
        }
        for (at, command) in (1u64..).zip(commands) {
            state
                .apply(at, &Request::new(at.into(), "ops", UnixTime::from_ms(1), command))
                .unwrap();
        }
        state
    }

    #[test]
    fn a_certificate_is_renewed_with_all_its_names_and_its_key() {
        let (a, b, c) = ("mx-a.relay.test", "mx-b.relay.test", "mx-c.relay.test");
        let foreign = "mx1.else.test";
        let of = |certificates: &[&[&str]], name: &str| {
            let new = NewCertificate::for_name(&fleet(certificates), name);
            (new.names.join(" "), new.key_of.unwrap_or_default(), new.would_lose)
        };
        let ab = format!("{a} {b}");
        assert_eq!(of(&[], a), (a.into(), String::new(), None));
        for name in [a, b] {
            assert_eq!(of(&[&[a, b]], name), (ab.clone(), a.into(), None));
        }
        assert_eq!(of(&[&[a, b, c]], b), (ab, a.into(), None), "without the removed name");
        assert_eq!(of(&[&["*.relay.test"]], a), (a.into(), "*.relay.test".into(), None));
        assert_eq!(of(&[&[foreign, a]], a), (a.into(), foreign.into(), None), "an additional one");
        let lost = Some(foreign.to_owned());
        assert_eq!(of(&[&[a, foreign]], a), (a.into(), a.into(), lost), "it would be replaced");
    }
}
