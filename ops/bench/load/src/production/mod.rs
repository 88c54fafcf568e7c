//! The network around a relay in production: its senders, its resolver and its customers' servers.
//!
//! They share one process, so that one clock and one ledger follow each message from its sender to
//! its customer. Each line of standard input is a [`Command`] in JSON, and is answered by one line.
//! All addresses in 198.18.0.0/15 (RFC 2544) must be local.

mod customers;
mod ledger;
mod mail;
mod resolver;
mod senders;

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use anyhow::Result;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};
use tokio_rustls::TlsConnector;

use self::customers::Customers;
use self::ledger::Ledger;
use self::mail::Corpus;
use self::resolver::Resolver;
use self::senders::Trial;
use crate::{Options, tls};

#[derive(Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
enum Command {
    /// Let customers' servers accept connections at this port.
    Open { port: u16 },
    /// Send mail and junk at fixed rates, and wait for the mail.
    Trial(Trial),
    /// Send small messages as fast as possible to one recipient at the server `customer`.
    Fill { account: String, server: SocketAddr, to: String, customer: IpAddr, count: usize },
    /// Compare what was accepted with what has arrived.
    Verify { account: String },
}

/// What the tasks share.
struct Network {
    corpus: Corpus,
    ledger: Rc<RefCell<Ledger>>,
    resolver: Rc<Resolver>,
    tls: TlsConnector,
}

/// Carry out commands until the input ends.
pub(crate) async fn run(options: &Options) -> Result<Value> {
    let corpus = Corpus::sign(options.text("dkim_key")?)?;
    let ledger = Rc::new(RefCell::new(Ledger::default()));
    let customers = Customers::new(tls::acceptor(options.text("certificate")?)?, &ledger);
    let resolver = Resolver::start(corpus.key_record())?;
    let tls = tls::connector("new", "x25519")?;
    let network = Rc::new(Network { corpus, ledger, resolver, tls });
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = match serde_json::from_str(&line)? {
            Command::Open { port } => json!(customers.open(port)?),
            Command::Trial(trial) => json!(trial.run(&network).await?),
            Command::Fill { account, server, to, customer, count } => {
                json!(senders::fill(&network, &account, server, (&to, customer), count).await?)
            }
            Command::Verify { account } => json!(network.ledger.borrow().balance(&account)),
        };
        println!("{answer}");
    }
    Ok(Value::Null)
}
