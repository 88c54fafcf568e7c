//! The recipe `sync-domains` with real MariaDB and OpenSSH, and with the queries and the key of its
//! guide.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::fixtures::apply::outcome;
use crate::support::node::{Node, PROGRAM};
use crate::support::process::{Process, attempt_with, output};
use crate::support::{SOON, await_listening, eventually, free_address};

const GUIDE: &str = include_str!("../../../ops/docs/guides/panel.md");
const RECIPE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/recipes/sync-domains");
/// The columns of both panels that the queries use, and 2,000 accounts.
const TABLES: &str = "
    CREATE TABLE domain (domain VARCHAR(255) PRIMARY KEY, active BOOL DEFAULT 1,
        backupmx BOOL DEFAULT 0, relay_all_recipients BOOL DEFAULT 1, created DATETIME DEFAULT NOW());
    CREATE TABLE mailbox (username VARCHAR(255), domain VARCHAR(255), active BOOL);
    CREATE TABLE alias (address VARCHAR(255), domain VARCHAR(255), active BOOL);
    CREATE TABLE alias_domain (alias_domain VARCHAR(255), target_domain VARCHAR(255), active BOOL);
    CREATE TABLE spamalias (address VARCHAR(255));
    CREATE TABLE recipient_maps (old_dest VARCHAR(255), active BOOL);
    INSERT INTO recipient_maps VALUES ('old@d1.test', 1), ('closed@d1.test', 0), ('x@else.test', 1);
    INSERT INTO domain (domain) SELECT CONCAT('d', seq, '.test') FROM seq_1_to_2000;
    INSERT INTO mailbox SELECT CONCAT('info@', domain), domain, 1 FROM domain;
    INSERT INTO mailbox VALUES ('closed@d1.test', 'd1.test', 0);
    INSERT INTO alias VALUES ('sales@d1.test', 'd1.test', 1), ('@d2.test', 'd2.test', 1);
    INSERT INTO alias_domain VALUES ('d3.test', 'd1.test', 1), ('other.test', 'd1.test', 1);
    INSERT INTO spamalias VALUES ('temporary@d1.test');
    UPDATE domain SET backupmx = domain = 'd4.test', active = domain <> 'd5.test';";
const REPLIES: [(&str, u16); 10] = [
    ("info@d1.test", 250),
    ("info@d2000.test", 250),
    ("anybody@d2.test", 250),
    ("sales@d3.test", 250),
    ("sales@other.test", 250),
    ("anybody@d4.test", 250),
    ("info@hand.test", 250),
    ("closed@d1.test", 550),
    ("anybody@d1.test", 550),
    ("info@d5.test", 550),
];

fn blocks(language: &str) -> Vec<&'static str> {
    GUIDE.split("```").filter_map(|block| block.strip_prefix(language)).map(str::trim).collect()
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// The folder of a panel's server.
struct Panel(PathBuf);

impl Panel {
    fn start_database(&self) -> Process {
        let at = self.0.display();
        let options =
            format!("--no-defaults --user=root --datadir={at}/db --innodb-log-file-size=8M");
        let installed = attempt_with(&words(&format!("mariadb-install-db {options}")), "");
        assert!(installed.status.success(), "{installed:?}");
        let server = format!("mariadbd {options} --skip-networking --socket={at}/db.sock");
        let process = Process::start(&words(&server), &self.0.join("db.log"));
        eventually("MariaDB", SOON, || self.sql("SELECT 1").0 == 0);
        assert_eq!(self.sql(TABLES), (0, String::new()));
        process
    }

    /// An SSH server as the host `mx1`. The host `down` does not answer.
    fn start_ssh(&self, node: &Node) -> Process {
        let (at, address) = (self.0.display(), free_address());
        output("ssh-keygen", &["-t", "ed25519", "-N", "", "-f", &format!("{at}/key")]);
        let key = std::fs::read_to_string(self.0.join("key.pub")).unwrap();
        let line = blocks("text")[0].replace("KEY", &key);
        let programs = Path::new(PROGRAM).parent().unwrap().display();
        let server_config =
            format!("SetEnv PATH={programs}:/usr/bin MXFLEET_ADMIN={}\n", node.socket().display());
        std::fs::write(self.0.join("sshd_config"), server_config).unwrap();
        let config = format!(
            "HostName {}\nIdentityFile {at}/key\nUserKnownHostsFile {at}/known\n\
             StrictHostKeyChecking accept-new\nHost mx1\nPort {}\nHost down\nPort 1\n",
            address.ip(),
            address.port()
        );
        std::fs::write(self.0.join("authorized"), line).unwrap();
        std::fs::write(self.0.join("ssh_config"), config).unwrap();
        std::fs::create_dir_all("/run/sshd").unwrap();
        let server = format!(
            "/usr/sbin/sshd -De -f {at}/sshd_config -h {at}/key -oListenAddress={address} -oPidFile=none \
             -oAuthorizedKeysFile={at}/authorized -oStrictModes=no"
        );
        let process = Process::start(&words(&server), &self.0.join("sshd.log"));
        await_listening(address);
        process
    }

    /// With `--quick`, the client prints the rows that arrive before an error.
    fn client(&self) -> String {
        format!(
            "mariadb --no-defaults -S {}/db.sock --batch --skip-column-names --quick test",
            self.0.display()
        )
    }

    fn sql(&self, text: &str) -> (i32, String) {
        outcome(&attempt_with(&words(&self.client()), text))
    }

    #[track_caller]
    fn sync(&self, query: &str, code: i32, expected: &str) {
        let (at, client) = (self.0.display(), self.client());
        let line = format!(
            "{RECIPE} --ssh-config {at}/ssh_config --host down --host mx1 \
             --metrics {at}/sync.prom -- {client}"
        );
        let (found, printed) = outcome(&attempt_with(&words(&line), query));
        assert!(found == code && printed.contains(expected), "{found}: {printed}");
        assert_eq!(std::fs::remove_file(self.0.join("sync.prom")).is_ok(), code == 0);
    }
}

/// Checks that the key opens no shell, takes bounded memory, and runs once at a time.
fn check_limits_of_the_key(panel: &Panel, query: &str) {
    let shell = words(&format!("ssh -F {}/ssh_config mx1 id", panel.0.display()));
    assert!(outcome(&attempt_with(&shell, "")).1.contains("incomplete"));
    let hostile = format!("x = [{}]\n# end\n", "1,".repeat(4_000_000));
    let printed = outcome(&attempt_with(&shell, &hostile)).1;
    assert!(printed.contains("memory allocation of"), "{printed}");
    let mut first =
        Command::new(&shell[0]).args(&shell[1..]).stdin(Stdio::piped()).spawn().unwrap();
    // This is more than the buffers of SSH hold, so the command has the lock when it is written.
    first.stdin.as_mut().unwrap().write_all(&vec![b'#'; 7 << 20]).unwrap();
    panel.sync(query, 1, "still busy");
    assert_eq!(first.wait().unwrap().code(), Some(1));
}

#[test]
fn a_database_that_fails_changes_no_reply_and_the_recipe_reports_it() {
    let node = Node::start();
    node.serve("hand.test", "127.0.0.1:9");
    let panel = Panel(node.folder().to_owned());
    let (mut database, _ssh) = (panel.start_database(), panel.start_ssh(&node));
    let rcpt = |to| node.client().envelope("carol@partner.test", &[to])[1].code;
    let check_replies = || assert_eq!(REPLIES.map(|(to, _)| (to, rcpt(to))), REPLIES);
    let [postfixadmin, mailcow] = blocks("sql")[..] else { panic!("the guide has two queries") };
    panel.sync(mailcow, 0, "3999 added");
    check_replies();
    assert_eq!(["temporary@d1.test", "old@d1.test", "old@other.test"].map(rcpt), [250; 3]);
    panel.sync(postfixadmin, 0, "3 changed");
    panel.sync(postfixadmin, 0, "nothing differs");

    panel.sql("INSERT INTO domain (domain) VALUES ('hand.test'), ('no \"name'), ('new.test')");
    panel.sync(postfixadmin, 3, "hand.test: --restricted");
    assert_eq!(rcpt("postmaster@new.test"), 250);
    assert_eq!(node.json(&["domain", "show", "new.test"])["route"], "panel.hoster.test:25");
    check_limits_of_the_key(&panel, postfixadmin);

    let before = node.admin(&["export"]);
    panel.sync(&postfixadmin.replace(';', " LIMIT 0"), 1, "printed nothing");
    panel.sync(&postfixadmin.replace(';', " LIMIT 10"), 1, "would reject");
    panel.sql("DELETE FROM mailbox");
    panel.sync(postfixadmin, 1, "would reject");
    std::thread::scope(|scope| {
        let slow = "SELECT 'a', domain FROM domain UNION ALL SELECT 'a', SLEEP(600)";
        scope.spawn(|| panel.sync(slow, 1, "exited with 1"));
        eventually("the query", SOON, || panel.sql("SHOW PROCESSLIST").1.contains("User sleep"));
        database.kill();
    });
    panel.sync(postfixadmin, 1, "Can't connect");
    check_replies();
    assert!(node.admin(&["export"]) == before);
}
