//! A load generator for the benchmarks in `ops/bench`. It does what `smtp-source` and `smtp-sink`
//! cannot do.
//!
//! ```text
//! mxfleet-load refuse   server=HOST:PORT to=ADDRESS [seconds=5] [kept=1]
//! mxfleet-load single   server=HOST:PORT to=ADDRESS [unknown=ADDRESS] [count=10000] [bytes=4096]
//! mxfleet-load fill     server=HOST:PORT to=ADDRESS [count=10000] [bytes=600] [each=1] [rate=100]
//! mxfleet-load latency  server=HOST:PORT to=ADDRESS [rate=100] [seconds=20] [bytes=4096]
//! mxfleet-load sink     listen=HOST:PORT [refuse=PREFIX] [messages=100] [certificate=FILE]
//!                       [hash=1]
//! mxfleet-load filter   listen=HOST:PORT
//! mxfleet-load distance to=PORT,PORT... [listen=27000] [ms=5]
//! mxfleet-load production certificate=FILE dkim_key=FILE
//! ```
//!
//! There are 50 clients (`connections`) at the same time, except for `latency`. The clients
//! use TLS with `tls=new` or `tls=resumed`, and the key exchange `groups`. In `unknown`, and
//! in `to` of `fill`, `{}` is replaced by the number of the recipient, beginning with `first`,
//! modulo `spread`. The result is a line of JSON. The program has a single thread, to leave CPU
//! time to the server under test.
#![expect(clippy::print_stdout, reason = "scripts read the result")]

mod client;
mod distance;
mod filter;
mod modes;
mod production;
mod sink;
mod text;
mod tls;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};
use tokio::task::{JoinSet, LocalSet};
use tokio_rustls::TlsConnector;

use self::client::Client;

/// The options of the command line, `name=value`.
struct Options {
    values: BTreeMap<String, String>,
    /// Connections take turns in using them. A connector keeps only 8 sessions that can be resumed,
    /// fewer than there are connections.
    tls: Vec<TlsConnector>,
    connected: Cell<usize>,
}

const CONNECTORS: usize = 50;

impl Options {
    fn parse(words: impl Iterator<Item = String>) -> Result<Self> {
        let values = words
            .map(|word| match word.split_once('=') {
                Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
                None => bail!("{word} is not name=value"),
            })
            .collect::<Result<_>>()?;
        let mut options = Self { values, tls: Vec::new(), connected: Cell::new(0) };
        if let Ok(sessions) = options.text("tls") {
            let groups = options.text("groups").unwrap_or("x25519");
            let connectors = (0..CONNECTORS).map(|_| tls::connector(sessions, groups));
            options.tls = connectors.collect::<Result<_>>()?;
        }
        Ok(options)
    }

    fn text(&self, name: &str) -> Result<&str> {
        self.values.get(name).map(String::as_str).with_context(|| format!("{name}=... is missing"))
    }

    fn number(&self, name: &str, default: u64) -> Result<u64> {
        let text = self.values.get(name);
        text.map_or(Ok(default), |text| text.parse().with_context(|| name.to_owned()))
    }

    /// The first recipient of each message that this client sends, if all clients take turns and a
    /// message has `each` recipients.
    fn share(&self, client: u64, each: u64) -> Result<impl Iterator<Item = u64> + use<>> {
        let step = usize::try_from(each * self.number("connections", 50)?)?;
        Ok((client * each..self.number("count", 10_000)?).step_by(step))
    }

    /// Connect to the server under test.
    async fn connect(&self) -> Result<Client> {
        let mut client = Client::connect(self.text("server")?).await?;
        let number = self.connected.replace(self.connected.get() + 1);
        if let Some(tls) = self.tls.get(number % CONNECTORS) {
            client.start_tls(tls).await?;
        }
        Ok(client)
    }
}

fn main() -> Result<()> {
    let mut words = std::env::args().skip(1);
    let mode = words.next().context("usage: mxfleet-load MODE name=value... (see ops/bench)")?;
    let options = Rc::new(Options::parse(words)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(LocalSet::new().run_until(async {
        match mode.as_str() {
            "refuse" => run_clients(&options, modes::refuse).await,
            "single" => run_clients(&options, modes::single).await,
            "fill" => run_clients(&options, modes::fill).await,
            "latency" => modes::latency(&options).await,
            "sink" => sink::sink(&options).await,
            "production" => production::run(&options).await,
            "distance" => match distance::distance(&options).await? {},
            "filter" => match filter::filter(&options).await? {},
            _ => bail!("unknown mode {mode}"),
        }
    }))?;
    println!("{result}");
    Ok(())
}

/// Run all clients, and add up what they have sent.
async fn run_clients<F>(options: &Rc<Options>, run: fn(Rc<Options>, u64) -> F) -> Result<Value>
where
    F: Future<Output = Result<u64>> + 'static,
{
    let start = Instant::now();
    let mut clients = JoinSet::new();
    for client in 0..options.number("connections", 50)? {
        clients.spawn_local(run(Rc::clone(options), client));
    }
    let mut count = 0;
    while let Some(sent) = clients.join_next().await {
        count += sent??;
    }
    Ok(json!({ "count": count, "seconds": start.elapsed().as_secs_f64() }))
}
