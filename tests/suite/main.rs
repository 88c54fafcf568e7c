//! The integration tests: real nodes and fleets with real mail servers, name servers and disks.
//!
//! They are one program, because linking takes longer than most tests. They run at the same time,
//! so each test uses folders, ports and networks of its own (see [`support`]).
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]
#![allow(unreachable_pub, reason = "a test program has no interface")]

mod adoption {
    mod ansible;
    mod compare;
    mod guide;
    mod import;
    mod lab;
    mod same_answers;
}

mod blacklist {
    mod broken_directory;
    mod dictionary_attack;
    mod learning;
    mod slow_outbox;
}

mod customers {
    mod availability;
    mod customer_page;
    mod incidents;
    mod letters;
    mod mail_search;
    mod onboarding;
    mod probe;
    mod probe_fleet;
    mod status_page;
}

mod delivery {
    mod backup_mx;
    mod bounces;
    mod classification;
    mod delivery_log;
    mod encrypt;
    mod misbehaving_servers;
    mod mx_routes;
    mod original_client;
    mod outgoing;
    mod ownership;
    mod real_servers;
    mod return_paths;
    mod shared_servers;
    mod wildcards;
}

mod fleet {
    mod audit;
    mod chaos;
    mod commands;
    mod connection_limit;
    mod copies;
    mod failover;
    mod history;
    mod identity;
    mod membership;
    mod monitoring;
    mod partition;
    mod power_loss;
    mod reverted;
    mod rollback;
    mod second_copy;
    mod stats;
    mod takeover;
    mod upgrade;
}

mod mx {
    mod acme;
    mod certificates;
    mod commands;
    mod dns;
    mod dns_command;
    mod drain;
    mod failover;
    mod keys;
    mod migration;
    mod mta_sts;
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
    mod explain;
    pub mod guide;
    mod http_limits;
    mod local_store;
    mod monitoring;
    mod operator_mail;
    mod operator_mistakes;
    mod packages;
    mod provisioning;
    mod queues;
    mod reference;
    mod releases;
    mod stop;
    mod supervision;
    mod tour;
    mod trace;
    mod trace_record;
}

mod smtp {
    mod addresses;
    mod authentication;
    mod callout;
    mod dialogs;
    mod directories;
    mod dns_lists;
    mod etrn;
    mod filters;
    mod hostile;
    mod load_balancer;
    mod milters;
    mod outage;
    mod recipient_list;
    mod results;
    mod senders;
    mod tls;
}

mod spool {
    mod crash;
    mod exhaustion;
    mod power_loss;
}

mod fuzz_twins;
mod harness;
mod support;
