//! A DNS server for tests.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

/// The behavior for a name.
#[derive(Clone)]
pub enum Zone {
    /// Return these records for any type.
    Has(Vec<RData>),
    /// Return a failure.
    ServFail,
    /// Do not answer.
    Silent,
}

/// The bytes of the answer to a query over UDP or TCP, if any.
pub type Respond = fn(&HashMap<String, Zone>, Message, Protocol) -> Option<Vec<u8>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Udp,
    Tcp,
}

/// A DNS server on loopback that runs until the test ends, and the number of its queries.
pub async fn serve(zones: HashMap<String, Zone>) -> (SocketAddr, Arc<AtomicUsize>) {
    serve_by(zones, |zones, query, _| Some(answer(zones, query)?.to_vec().unwrap())).await
}

/// Starts a server like [`serve`] that answers with `respond`.
pub async fn serve_by(
    zones: HashMap<String, Zone>,
    respond: Respond,
) -> (SocketAddr, Arc<AtomicUsize>) {
    serve_all(move |mut queries, over| Some(vec![respond(&zones, queries.remove(0), over)?])).await
}

/// Starts a server that passes all queries that arrive together to `respond`, and sends the answers
/// that it returns. A TCP connection is closed after that, or stays silent after `None`.
pub async fn serve_all(
    respond: impl Fn(Vec<Message>, Protocol) -> Option<Vec<Vec<u8>>> + Send + Sync + 'static,
) -> (SocketAddr, Arc<AtomicUsize>) {
    let (socket, listener) = loop {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        if let Ok(listener) = TcpListener::bind(socket.local_addr().unwrap()).await {
            break (socket, listener);
        }
    };
    let address = socket.local_addr().unwrap();
    let (asked, respond) = (Arc::new(AtomicUsize::new(0)), Arc::new(respond));
    let (count, respond_over_udp) = (Arc::clone(&asked), Arc::clone(&respond));
    tokio::spawn(async move {
        let mut buffer = [0; 2048];
        while let Ok((length, peer)) = socket.recv_from(&mut buffer).await {
            count.fetch_add(1, Ordering::Relaxed);
            let query = Message::from_vec(&buffer[..length]).unwrap();
            for answer in respond_over_udp(vec![query], Protocol::Udp).unwrap_or_default() {
                socket.send_to(&answer, peer).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        let mut unanswered = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            // A client that has its answer from elsewhere goes away at any time.
            let Ok(queries) = read_queries(&mut stream).await else { continue };
            let Some(answers) = respond(queries, Protocol::Tcp) else {
                unanswered.push(stream);
                continue;
            };
            let _ =
                stream.write_all(&answers.into_iter().flat_map(framed).collect::<Vec<_>>()).await;
        }
    });
    (address, asked)
}

/// Reads one query, and those that came in the same write.
async fn read_queries(stream: &mut BufReader<TcpStream>) -> std::io::Result<Vec<Message>> {
    let mut queries = Vec::new();
    while queries.is_empty() || !stream.buffer().is_empty() {
        let mut query = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut query).await?;
        queries.push(Message::from_vec(&query).unwrap());
    }
    Ok(queries)
}

/// Prefixes a message with its length (RFC 1035 section 4.2.2).
fn framed(message: Vec<u8>) -> impl Iterator<Item = u8> {
    u16::try_from(message.len()).unwrap().to_be_bytes().into_iter().chain(message)
}

/// The answer of a server that works.
pub fn answer(zones: &HashMap<String, Zone>, query: Message) -> Option<Message> {
    let question = query.queries.first()?.clone();
    let mut response = query.into_response();
    response.metadata.recursion_available = true;
    let mut name = question.name().clone();
    loop {
        let data = match zones.get(&key(&name)) {
            Some(Zone::Has(data)) => data,
            Some(Zone::ServFail) => {
                response.metadata.response_code = ResponseCode::ServFail;
                return Some(response);
            }
            Some(Zone::Silent) => return None,
            None => {
                response.metadata.response_code = ResponseCode::NXDomain;
                return Some(response);
            }
        };
        let mut alias = None;
        for one in data {
            if one.record_type() == question.query_type() || one.record_type() == RecordType::CNAME
            {
                response.add_answer(Record::from_rdata(name.clone(), 60, one.clone()));
            }
            if let RData::CNAME(target) = one {
                alias = Some(target.0.clone());
            }
        }
        match alias {
            Some(target) => name = target,
            None => return Some(response),
        }
    }
}

/// Writes a name as the key of its zone: in lower case, without the final dot, and with unusual
/// bytes as in RFC 1035 section 5.1.
fn key(name: &Name) -> String {
    let byte = |byte: &u8| match byte.is_ascii_graphic() && !b".\\".contains(byte) {
        true => char::from(byte.to_ascii_lowercase()).to_string(),
        false => format!("\\{byte:03}"),
    };
    let labels: Vec<String> = name.iter().map(|label| label.iter().map(byte).collect()).collect();
    labels.join(".")
}
