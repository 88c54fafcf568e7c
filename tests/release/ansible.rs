//! The Ansible role installs a fleet and applies a file, and a second run changes nothing.

use std::path::Path;

use crate::support::hosts::Hosts;
use crate::support::process::{attempt_with, stderr};
use crate::support::{SOON, eventually, scratch};

const NAMES: [&str; 3] = ["mx1", "mx2", "mx3"];
const FILE: &str = "[customers.acme]\n[domains.\"acme.test\"]\ncustomer = \"acme\"\n\
                    route = \"192.0.2.99:25\"\nrecipients_file = \"lists/acme.txt\"\n";

/// Run the playbook, and return the number of changes on each host.
fn play(hosts: &Hosts, folder: &Path, options: &[&str]) -> Vec<u32> {
    let path = |name: &str| folder.join(name).display().to_string();
    let (home, config) =
        (format!("HOME={}", path("")), format!("ANSIBLE_CONFIG={}", path("a.cfg")));
    let (inventory, playbook) =
        (path("inventory.yml"), concat!(env!("CARGO_MANIFEST_DIR"), "/ops/ansible/site.yml"));
    let start = [&home, &config, "LC_ALL=C.UTF-8", "ansible-playbook", "-i", &inventory, playbook];
    let words = [&["env"], &start[..], options].concat().into_iter().map(str::to_owned);
    let done = attempt_with(&[hosts.outside(), words.collect()].concat(), "");
    let out = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{out}{}", stderr(&done));
    let counts = out.split_once("PLAY RECAP").unwrap().1.split("changed=").skip(1);
    counts.map(|rest| rest.split(' ').next().unwrap().parse().unwrap()).collect()
}

#[test]
fn the_role_installs_a_fleet_and_a_second_run_changes_nothing() {
    let (hosts, folder) = (Hosts::with(&NAMES), scratch());
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
    };
    std::fs::rename(Hosts::package(folder.path()), folder.path().join("mxfleet.deb")).unwrap();
    write("inventory.yml", include_str!("../../ops/ansible/inventory.yml"));
    write("a.cfg", "[defaults]\n[connection]\npipelining = true\n");
    write("fleet.toml", FILE);
    write("lists/acme.txt", "jane\n");
    for (number, name) in (1..).zip(NAMES) {
        let variables = format!(
            "ansible_host: 192.0.2.{number}\nansible_user: root\nansible_become: false\n\
             ansible_ssh_private_key_file: {}\nansible_python_interpreter: /usr/bin/python3\n\
             ansible_ssh_common_args: -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null\n\
             mxfleet_lists: '{{{{ inventory_dir }}}}/lists'\nmxfleet_smtp_listen: ['0.0.0.0:25']\n",
            hosts.key().display()
        );
        write(&format!("host_vars/{name}.yml"), &variables);
    }
    let is_accepted = |user: &str| {
        let explain = format!("mxfleet --output json explain rcpt {user}@acme.test");
        hosts.run("mx3", &explain).contains("\"accepted\": true")
    };
    assert!(play(&hosts, folder.path(), &[]).iter().all(|changes| *changes > 0));
    eventually("the file at the last host", SOON, || is_accepted("jane"));
    assert!(hosts.run("mx2", "curl -s http://127.0.0.1:8081/").contains("log in"));
    assert_eq!(play(&hosts, folder.path(), &[]), [0, 0, 0]);

    write("lists/acme.txt", "jane\nbob\n");
    assert_eq!(play(&hosts, folder.path(), &["--check"]), [1, 0, 0]);
    assert!(!is_accepted("bob"));
    let pid = || hosts.run("mx2", "systemctl show -P MainPID mxfleet");
    let before = pid();
    assert_eq!(
        play(&hosts, folder.path(), &["-e", "mxfleet_metrics_listen=127.0.0.1:9091"]),
        [3, 2, 2]
    );
    assert_ne!(pid(), before);
    eventually("the new list at the last host", SOON, || is_accepted("bob"));
}
