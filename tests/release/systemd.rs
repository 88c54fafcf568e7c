//! The unit does what an administrator expects of `systemctl` and `journalctl`.

use crate::guide::blocks;
use crate::support::hosts::Hosts;
use crate::support::{SOON, eventually, scratch};

#[test]
fn the_unit_stops_reloads_and_logs_as_others_do() {
    let (hosts, package) = (Hosts::with(&["mx1", "mx2", "mx3"]), scratch());
    hosts.copy(&Hosts::package(package.path()));
    blocks("install.md")[..5].iter().for_each(|block| block.run(&hosts));
    let succeeds = |host, script| hosts.try_run(host, script).status.success();
    let unit = |host, what| hosts.run(host, &format!("systemctl show -P {what} mxfleet"));

    hosts.run("mx2", "systemctl stop mxfleet");
    assert!(!succeeds("mx1", "swaks --server mx2 --quit-after BANNER"));
    assert_eq!(unit("mx2", "ActiveState"), "inactive\n");
    hosts.run("mx2", "systemctl start mxfleet; swaks --server mx2 --quit-after BANNER");

    hosts.run("mx2", "systemctl reload mxfleet; echo '[nonsense]' >> /etc/mxfleet/mxfleet.toml");
    assert!(!succeeds("mx2", "systemctl reload mxfleet"));
    assert_eq!(unit("mx2", "ActiveState"), "active\n");
    let journal = |priority| hosts.run("mx2", &format!("journalctl -u mxfleet -p {priority}"));
    eventually("an error in the journal", SOON, || {
        journal("err").contains("invalid configuration")
    });
    assert!(journal("info").lines().count() > journal("warning").lines().count());

    hosts.run("mx1", "mxfleet host drain mx3 --deadline 1h");
    eventually("the removal", 2 * SOON, || succeeds("mx1", "mxfleet cluster remove mx3"));
    eventually("a removed host that stays down", 2 * SOON, || {
        unit("mx3", "ActiveState") == "failed\n"
    });
    assert_eq!(unit("mx3", "ExecMainStatus"), "78\n");
}
