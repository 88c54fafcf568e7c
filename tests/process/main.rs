//! Tests of one real node on loopback, and a dozen of small fleets. They need neither root nor
//! other programs, so `cargo test` runs them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]
#![allow(unreachable_pub, clippy::missing_errors_doc, reason = "a test program has no interface")]

#[path = "../support/mod.rs"]
pub mod support;

mod fuzz_twins;
mod harness;

mod blacklist {
    mod broken_directory;
    mod listing;
}

mod customers {
    mod availability;
    mod customer_page;
    mod incidents;
    mod mail_search;
    mod notifications;
    mod reports;
    mod status_page;
    mod wall;
}

mod delivery {
    mod backup_mx;
    mod bounces;
    mod classification;
    mod delivery_log;
    mod encrypt;
    mod kept;
    mod misbehaving_servers;
    mod mx_routes;
    mod other_forms;
    mod outgoing;
    mod second_route;
    mod shared_servers;
    mod unreachable_server;
    mod wildcards;
}

mod fleet {
    mod commands;
    mod copies;
    mod domain_changes;
    mod marks;
    mod membership;
    mod restarts;
    mod second_copy;
}

mod mx {
    mod commands;
    mod dns_command;
}

mod operations {
    mod admin_api;
    mod apply;
    mod command_line;
    mod doctor;
    mod explain;
    mod http_api;
    mod http_limits;
    mod monitoring;
    mod operator_mistakes;
    mod provisioning;
    mod queue_selection;
    mod records;
    mod reference;
    mod releases;
    mod shipped_files;
    mod sources;
    mod stop;
    mod supervision;
}

mod pages {
    mod answers;
    mod hosts;
    mod search;
}

mod smtp {
    mod addresses;
    mod callout;
    mod dialogs;
    mod etrn;
    mod guesses;
    mod hostile {
        mod chunking;
        mod dialog;
        mod flood;
        mod limits;
        mod recipients;
        mod returns;
        mod smuggling;
        mod timeouts;
    }
    mod load_balancer;
    mod outage;
    mod quarantine;
    mod recipient_list;
    mod results;
    mod senders;
    mod size_limit;
    mod tls;
}

mod spool {
    mod crash;
}
