//! Quick tests of real nodes on loopback. They need neither root nor other programs, so
//! `cargo test` runs them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]
#![allow(unreachable_pub, reason = "a test program has no interface")]

#[path = "../support/mod.rs"]
pub mod support;

mod blacklist {
    mod broken_directory;
    mod listing;
}

mod customers {
    mod incidents;
    mod mail_search;
    mod notifications;
}

mod delivery {
    mod classification;
    mod encrypt;
    mod misbehaving_servers;
}

mod fleet {
    mod audit;
}

mod mx {
    mod commands;
}

mod operations {
    mod admin_api;
    mod explain;
    mod http_limits;
    mod operator_mistakes;
    mod provisioning;
    mod queues;
    mod reference;
    mod stop;
}

mod smtp {
    mod callout;
    mod dialogs;
    mod etrn;
    mod outage;
    mod recipient_list;
}
