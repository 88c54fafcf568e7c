//! Tests that need several nodes, root, or programs of Debian, such as mail servers and name
//! servers. `tests/run system` runs them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]
#![allow(unreachable_pub, clippy::missing_errors_doc, reason = "a test program has no interface")]

#[path = "../support/mod.rs"]
pub mod support;

mod harness;
mod hostile_day;
mod ordinary_day;

mod adoption {
    mod compare;
    mod import;
    mod lab;
    mod same_answers;
}

mod blacklist {
    mod broken_directory;
    mod dictionary_attack;
    mod learning;
}

mod customers {
    mod availability;
    mod billing;
    mod customer_page;
    mod incidents;
    mod onboarding;
    mod onboarding_steps;
    mod probe;
    mod probe_fleet;
    mod reports;
    mod status_page;
}

mod delivery {
    mod backup_mx;
    mod bounces;
    mod delivery_log;
    mod kept;
    mod mx_routes;
    mod original_client;
    mod outgoing;
    mod ownership;
    mod real_servers;
    mod return_paths;
    mod second_route;
    mod seven_bits;
    mod shared_servers;
    mod signatures;
    mod wildcards;
}

mod fleet {
    mod audit;
    mod commands;
    mod copies;
    mod distance;
    mod failing_disk;
    mod failover;
    mod failpoints;
    mod health;
    mod hung_disk;
    mod identity;
    mod membership;
    mod monitoring;
    mod moves;
    mod partition;
    mod power_loss;
    mod raft_log;
    mod reverted;
    mod rollback;
    mod second_copy;
    mod stats;
    mod takeover;
    mod trace_log;
}

mod mx {
    mod acme;
    mod certificates;
    mod commands;
    mod dns;
    mod dns_command {
        mod faults;
        mod providers;
    }
    mod drain;
    mod failover;
    mod keys;
    mod migration;
    mod mta_sts;
    mod records;
    mod reorganization;
    mod replace_hosts;
    mod survey;
}

mod operations {
    mod access;
    mod admin_api;
    mod apply;
    mod command_line;
    mod console;
    mod console_forms;
    mod dev;
    mod local_store;
    mod monitoring;
    mod operator_mail;
    mod operator_mistakes;
    mod panel;
    mod queues;
    mod quick_start;
    mod rc2;
    mod releases;
    mod shipped_files;
    mod supervision;
    mod trace;
    mod trace_record;
}

mod smtp {
    mod addresses;
    mod authentication;
    mod callout;
    mod directories;
    mod dmarc;
    mod dns_lists;
    mod etrn;
    pub mod filters;
    mod hostile {
        mod attacks;
        mod flood;
        mod returns;
    }
    mod load_balancer;
    mod milters;
    mod outage;
    mod quarantine;
    mod recipient_list;
    mod results;
    mod rspamd;
    mod senders;
    mod tls;
}

mod spool {
    mod crash;
    mod exhaustion;
    mod power_loss;
}
