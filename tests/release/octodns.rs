//! The adapter for octoDNS, which Debian lacks.

use crate::support::fixtures::dns_command::{ADAPTERS, Provider, ZONE, life_of_names};
use crate::support::powerdns::{API_KEY, api};
use crate::support::unpacked;

#[test]
fn names_are_added_certified_moved_and_removed_through_octodns() {
    let provider = Provider::start();
    let (api, config) = (api(provider.server.address()), provider.file("octodns.yaml"));
    let yaml = format!(
        "providers:\n  provider:\n    class: octodns_powerdns.PowerDnsProvider\n    host: {}\n    \
         port: {}\n    api_key: {API_KEY}\nzones:\n  {ZONE}.:\n    targets: [provider]\n",
        api.ip(),
        api.port()
    );
    std::fs::write(&config, yaml).unwrap();
    let words =
        [unpacked("octodns").join("bin/python"), [ADAPTERS, "octodns"].iter().collect(), config];
    life_of_names(&provider, words.map(|path| path.display().to_string()).to_vec());
}
