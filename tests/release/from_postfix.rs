//! Runs the commands of the guide "Move from Postfix" verbatim, on hosts with a real Postfix.

use crate::guide::{FROM_POSTFIX, blocks};
use crate::support::hosts::Hosts;
use crate::support::process::{Process, attempt_with, output};
use crate::support::{SOON, eventually, scratch};

const NAMES: [&str; 3] = ["mx1", "mx2", "mx3"];

/// Debian's `master.cf` and a small `main.cf`. The hosts have no syslog.
const POSTFIX: &str = "\
    cd /etc/postfix
    cp /usr/share/postfix/master.cf.dist master.cf
    printf '%s\\n' 'compatibility_level = 3.6' \"myhostname = $(hostname).relay.example\" \
      'mydestination =' 'recipient_delimiter = +' 'relay_domains = acme.test' \
      'transport_maps = hash:/etc/postfix/transport' 'inet_protocols = ipv4' \
      'relay_recipient_maps = inline:{jane@acme.test=OK}' 'smtpd_peername_lookup = no' \
      'maillog_file = /var/log/mail.log' 'smtp_tcp_port = 25' 'queue_run_delay = 2s' \
      'minimal_backoff_time = 1s' 'maximal_backoff_time = 2s' 'alias_maps =' > main.cf
    postconf -F '*/*/chroot = n'
    echo 'acme.test smtp:[192.0.2.99]' > transport
    touch -d '1 minute ago' main.cf master.cf transport
    postmap transport
    rm -f /var/log/mail.log*
    echo acme.test,acme,it@acme.example > /root/customers.csv
    systemctl start postfix";

/// The hosts, and the mail at the customer's server.
struct Site {
    hosts: Hosts,
    mail: tempfile::TempDir,
}

impl Site {
    fn start_customer(&self) -> Process {
        let dump = format!("{}/mail.", self.mail.path().display());
        let sink = ["smtp-sink", "-u", "nobody", "-d", &dump, "192.0.2.99:25", "100"];
        let words = [self.hosts.outside(), sink.map(str::to_owned).into()].concat();
        Process::start(&words, &self.mail.path().join("log"))
    }

    /// Send a message to port 25 of a host. Returns whether Postfix has accepted it.
    fn is_postfix(&self, number: usize) -> bool {
        let swaks = format!(
            "swaks --server 192.0.2.{number} --from me@sender.test --to jane+shop@acme.test \
             --helo sender.test"
        );
        let words = [self.hosts.outside(), swaks.split(' ').map(str::to_owned).collect()].concat();
        let done = attempt_with(&words, "");
        let out = String::from_utf8_lossy(&done.stdout);
        assert!(done.status.success(), "{out}");
        out.contains("ESMTP Postfix")
    }

    fn await_mail(&self, count: usize) {
        eventually(&format!("{count} messages at the customer's server"), 2 * SOON, || {
            // The other file is the log.
            std::fs::read_dir(self.mail.path()).unwrap().count() > count
        });
    }
}

#[test]
fn every_command_of_the_move_from_postfix_works() {
    let site = Site { hosts: Hosts::with(&NAMES), mail: scratch() };
    let (hosts, package, guide) = (&site.hosts, scratch(), blocks(FROM_POSTFIX));
    output("chmod", &["777", site.mail.path().to_str().unwrap()]);
    let customer = site.start_customer();
    hosts.copy(&Hosts::package(package.path()));
    for (number, host) in (1..).zip(NAMES) {
        hosts.run(host, POSTFIX);
        assert!(site.is_postfix(number));
        let sent = || hosts.try_run(host, "grep status=sent /var/log/mail.log").status.success();
        eventually("a delivery in the log", SOON, sent);
        hosts.run(host, "gzip < /var/log/mail.log > /var/log/mail.log.2.gz");
    }
    let [notifications_off, import, apply, compare, test, cut_over, go_back, finish] = &guide[..]
    else {
        panic!("the guide has other blocks: {guide:#?}");
    };
    let mut installation = blocks("install.md");
    let doctor = installation.pop().unwrap();
    for mut block in installation {
        block.script = block.script.replace("0.0.0.0:25", "0.0.0.0:2525");
        block.run(hosts);
    }
    let found = hosts.run("mx1", &format!("{} || [ $? = 3 ]", doctor.script.trim_end()));
    assert!(found.contains("does not listen on port 25") && !found.contains("FAILING"), "{found}");
    let compared = |host| hosts.try_run(host, &compare.script).status.code();
    assert_eq!(compared("mx1"), Some(3));
    [notifications_off, import, apply].iter().for_each(|block| block.run(hosts));
    for host in NAMES {
        eventually("the domain at each host", SOON, || compared(host) == Some(0));
    }
    hosts.run("mx1", "mxfleet settings set queue.retry_min 1s");
    test.run(hosts);
    site.await_mail(6);

    // Mail that waits in either queue survives the cutover and the way back.
    drop(customer);
    assert!(site.is_postfix(1));
    cut_over.run(hosts);
    assert_eq!([1, 2].map(|number| site.is_postfix(number)), [false, true]);
    go_back.run(hosts);
    assert!(site.is_postfix(1));
    for host in NAMES {
        hosts.run(host, &cut_over.script);
    }
    let _customer = site.start_customer();
    assert_eq!([1, 2, 3].map(|number| site.is_postfix(number)), [false; 3]);
    hosts.run("mx1", "mxfleet queue retry --all");
    NAMES.iter().for_each(|host| drop(hosts.run(host, "postqueue -f")));
    site.await_mail(13);
    finish.run(hosts);
}
