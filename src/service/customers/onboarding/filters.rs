//! Setup guides for spam filters, and for mailcow, which contains a spam filter.

use super::guide::{Guide, GuideInputs, Instruction};
use crate::probe::Obstacle::{Address, Authentication, Connection, Later};

/// Returns the setup guide for Rspamd, based on the documentation of its module `external_relay`.
pub(super) fn rspamd(values: GuideInputs<'_>) -> Guide {
    let quoted = values.map_addresses(|address| format!("\"{address}\"")).join(", ");
    let mut steps = vec![
        Instruction::new(
            "Check the address of the original sender instead of ours",
            "With Rspamd 3.7 or later, write this to /etc/rspamd/local.d/external_relay.conf and \
             restart Rspamd. SPF, DMARC and blocklists then use the address in our Received field:",
        )
        .lines([
            "enabled = true;".to_owned(),
            "rules {".to_owned(),
            "  MAIL_RELAY {".to_owned(),
            "    strategy = \"ip_map\";".to_owned(),
            format!("    ip_map = [{quoted}];"),
            "  }".to_owned(),
            "}".to_owned(),
        ])
        .solves(&[Authentication, Address]),
    ];
    let if_only_mx = [
        Instruction::new(
            "With older versions: skip one server for all mail",
            "Older versions, such as the one in Debian 12, can only skip a fixed number of \
             servers. Use this instead if your server accepts incoming mail only from us, since \
             any other client could forge its address with it:",
        )
        .lines([
            "enabled = true;",
            "rules {",
            "  MAIL_RELAY {",
            "    strategy = \"count\";",
            "    count = 3;",
            "  }",
            "}",
        ])
        .solves(&[Authentication, Address]),
        Instruction::new(
            "Turn off greylisting if it delays mail",
            "Write this to /etc/rspamd/local.d/greylist.conf if all your mail arrives through us:",
        )
        .lines(["enabled = false;"])
        .solves(&[Later]),
    ];
    if !values.is_backup {
        steps.extend(if_only_mx);
    }
    Guide::new("rspamd", "Rspamd", steps)
}

/// Returns the setup guide for SpamAssassin; see `trusted_networks` in `Mail::SpamAssassin::Conf`.
pub(super) fn spamassassin(values: GuideInputs<'_>) -> Guide {
    let all = values.join_addresses(" ");
    let steps = vec![
        Instruction::new(
            "Trust our Received fields",
            "Add these lines to /etc/spamassassin/local.cf, and restart the program that runs \
             SpamAssassin. Blocklists then check the address of the original sender, and SPF no \
             longer fails because of us. If you have no such lines yet, also add the addresses of \
             your own mail servers, because SpamAssassin stops guessing them:",
        )
        .lines([format!("trusted_networks {all}"), format!("internal_networks {all}")])
        .solves(&[Authentication, Address]),
    ];
    Guide::new("spamassassin", "SpamAssassin", steps)
}

/// Returns the setup guide for mailcow; see "Forwarding Hosts" in its administration.
pub(super) fn mailcow(values: GuideInputs<'_>) -> Guide {
    let steps = vec![
        Instruction::new(
            "Add our addresses to the forwarding hosts",
            "In the mailcow UI, log in as administrator, open the configuration, and select \
             \"Forwarding Hosts\". Add each of these addresses with the spam filter set to \
             active, or spam reaches the inbox. Mail from them is not checked against blocklists \
             and not greylisted, and spam is moved to the Junk folder instead of being rejected.",
        )
        .lines(values.map_addresses(ToString::to_string))
        .solves(&[Authentication, Address, Later]),
        Instruction::new(
            "Do not ban us",
            "In the configuration of the mailcow UI, select \"Fail2ban parameters\", and add \
             these addresses to \"Allowlisted networks/hosts\" (the whitelist of older versions):",
        )
        .lines(values.map_addresses(ToString::to_string))
        .solves(&[Connection]),
    ];
    Guide::new("mailcow", "mailcow", steps)
}
