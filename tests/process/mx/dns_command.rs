//! `check-config` examines the program of `[dns] command`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::support::node::{Node, PROGRAM, Setup};
use crate::support::process::stderr;

#[test]
fn check_config_refuses_a_command_that_cannot_run() {
    let folder = crate::support::scratch();
    let file = |name: &str, mode| {
        let path = folder.path().join(name);
        std::fs::write(&path, "#!/bin/sh\n").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        path.display().to_string()
    };
    for (program, problem) in [
        (file("good", 0o755), None),
        ("good".to_owned(), None),
        (file("text", 0o644), Some("is not an executable file")),
        (file("open", 0o777), Some("everybody can change it")),
        ("/no/such/program".to_owned(), Some("No such file")),
        ("no-such-program".to_owned(), Some("is not in PATH")),
        ("./program".to_owned(), Some("must begin with the absolute path")),
    ] {
        let node = Node::stopped(&Setup { dns_command: vec![program], ..Setup::default() });
        let done = Command::new(PROGRAM)
            .arg("check-config")
            .arg(node.config())
            .env("PATH", folder.path())
            .output()
            .unwrap();
        assert_eq!(done.status.success(), problem.is_none(), "{}", stderr(&done));
        assert!(stderr(&done).contains(problem.unwrap_or_default()), "{}", stderr(&done));
    }
}
