//! Sends small unsigned messages as fast as a relay takes them.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use anyhow::Result;
use serde::Deserialize;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;

use super::Network;
use super::ledger::Expected;
use crate::client::Client;

/// The clients that send at the same time.
const CLIENTS: usize = 20;
/// The messages of one session. A relay may end a session after ten rejections.
const SESSION_MESSAGES: usize = 8;
const BODY_BYTES: usize = 4096;

/// Messages for a relay.
#[derive(Deserialize)]
pub(super) struct Bulk {
    account: Rc<str>,
    /// They take turns.
    servers: Vec<SocketAddr>,
    letters: Vec<Letter>,
}

#[derive(Deserialize)]
struct Letter {
    to: String,
    /// The customer's server at which it must arrive.
    server: IpAddr,
    /// The address in its From field.
    author: String,
}

impl Bulk {
    /// Returns how often each code was the last reply to a message.
    pub(super) async fn send(self, network: &Rc<Network>) -> Result<BTreeMap<String, usize>> {
        let (bulk, mut clients) = (Rc::new(self), JoinSet::<io::Result<_>>::new());
        for first in 0..CLIENTS {
            let (bulk, network) = (Rc::clone(&bulk), Rc::clone(network));
            clients.spawn_local(async move {
                let sessions = bulk.letters.chunks(SESSION_MESSAGES).enumerate();
                let mut codes = Vec::new();
                for (number, letters) in sessions.skip(first).step_by(CLIENTS) {
                    codes.extend(bulk.session(&network, number, letters).await?);
                }
                Ok(codes)
            });
        }
        let mut counts = BTreeMap::new();
        while let Some(codes) = clients.join_next().await {
            codes??.into_iter().for_each(|code| *counts.entry(code).or_default() += 1);
        }
        Ok(counts)
    }

    /// Sends messages as the sender with this number, which passes SPF unless it forwards.
    async fn session(
        &self,
        network: &Network,
        number: usize,
        letters: &[Letter],
    ) -> io::Result<Vec<String>> {
        let (sender, _) = network.corpus.get(number);
        let socket = TcpSocket::new_v4()?;
        socket.bind((sender.client, 0).into())?;
        let server = self.servers[number % self.servers.len()];
        let mut client = Client::greet(socket.connect(server).await?).await?;
        client.start_tls(&network.tls).await?;
        let mut codes = Vec::new();
        for Letter { to, server, author } in letters {
            let expected = Expected { to: to.clone(), server: *server, results: None };
            let header = format!("From: {author}\r\nSubject: Order {number}\r\n\r\n");
            let body = network.corpus.body(BODY_BYTES);
            let (entry, text) =
                network.ledger.borrow_mut().add(&self.account, expected, &header, body);
            match client.transaction(&sender.sender, to, &text).await? {
                Ok(()) => {
                    network.ledger.borrow_mut().accept(entry);
                    codes.push("250".to_owned());
                }
                Err(reply) => codes.push(reply.chars().take("250".len()).collect()),
            }
        }
        client.quit().await?;
        Ok(codes)
    }
}
