//! The network around a relay in production: its senders, its resolver and its customers' servers.
//!
//! They share one process, so that one clock and one ledger follow each message from its sender to
//! its customer. Each line of standard input is a [`Command`] in JSON, and is answered by one line.
//! All addresses in 198.18.0.0/15 (RFC 2544) and 240.0.0.0/8 must be local.

mod bulk;
mod customers;
mod ledger;
mod mail;
mod resolver;
mod senders;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use anyhow::Result;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};
use tokio::sync::Semaphore;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::bulk::Bulk;
use self::customers::Customers;
use self::ledger::Ledger;
use self::mail::Corpus;
use self::resolver::Resolver;
use self::senders::Trial;
use crate::tls;

#[derive(Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
enum Command {
    /// Let customers' servers accept connections at this port.
    Open { port: u16 },
    /// Send mail and junk at fixed rates, and wait for the mail.
    Trial(Trial),
    /// Send small messages as fast as possible.
    Send(Bulk),
    /// Compare what was accepted with what has arrived.
    Verify { account: String },
}

/// What the tasks share.
struct Network {
    corpus: Corpus,
    ledger: Rc<RefCell<Ledger>>,
    resolver: Rc<Resolver>,
    tls: TlsConnector,
    /// How many addresses of strangers have been used.
    strangers: Cell<u64>,
    junk_open: Semaphore,
}

/// Carry out commands until the input ends.
pub(crate) async fn run(customers_tls: TlsAcceptor, dkim_key_file: &str) -> Result<()> {
    let corpus = Corpus::sign(dkim_key_file)?;
    let ledger = Rc::new(RefCell::new(Ledger::default()));
    let customers = Customers::new(customers_tls, &ledger);
    let resolver = Resolver::start(corpus.key_record())?;
    let tls = tls::connector()?;
    let (strangers, junk_open) = (Cell::new(0), Semaphore::new(senders::JUNK_OPEN_MAX));
    let network = Rc::new(Network { corpus, ledger, resolver, tls, strangers, junk_open });
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = match serde_json::from_str(&line)? {
            Command::Open { port } => json!(customers.open(port)?),
            Command::Trial(trial) => json!(trial.run(&network).await?),
            Command::Send(bulk) => json!(bulk.send(&network).await?),
            Command::Verify { account } => json!(network.ledger.borrow().balance(&account)),
        };
        println!("{answer}");
    }
    Ok(())
}
