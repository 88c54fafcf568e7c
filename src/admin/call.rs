//! The calls of the admin API.
//!
//! A call is a JSON object, posted to `/api/v1/admin/call` on the node's admin socket:
//!
//! ```json
//! {"call": "customer_add", "id": "acme", "contacts": ["ops@acme.test"]}
//! ```
//!
//! The command line parses its arguments into the same types. So an operation has one definition,
//! whose comments are also its help text, and the compiler demands an answer and an output for it.

use clap::Subcommand;
use serde::de::value::MapDeserializer;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::blacklist::BlacklistCall;
use super::cluster::ClusterCall;
use super::customers::CustomerCall;
use super::desired::DesiredCall;
use super::domains::DomainCall;
use super::explain::ExplainCall;
use super::forget::ForgetCall;
use super::hosts::HostCall;
use super::migrations::MigrationCall;
use super::names::NameCall;
use super::notices::NoticeCall;
use super::notifications::NotificationCall;
use super::operators::OperatorCall;
use super::probe::ProbeCall;
use super::queue::{QueueCall, QueuesCall};
use super::senders::SenderCall;
use super::settings::SettingsCall;
use super::stats::StatsCall;
use super::survey::SurveyCall;
use super::trace::TraceCall;

/// What an operator can ask of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Subcommand)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum Call {
    /// Add and change customers and their contacts
    #[command(subcommand)]
    Customer(CustomerCall),
    /// Add and change domains, their routes and their recipients
    #[command(subcommand)]
    Domain(DomainCall),
    /// Find out what happened to mail, on all hosts
    Trace(TraceCall),
    /// Check the whole installation, and show remedies
    #[command(
        after_help = "It changes nothing, and sends no mail. The exit code is 3 if there is a \
        problem."
    )]
    Doctor,
    /// Show how much mail was accepted, rejected, delivered and queued
    Stats(StatsCall),
    /// List, retry, hold and delete queued mail, on all hosts
    #[command(name = "queue")]
    Queues(QueuesCall),
    /// The queue of the node that receives the call.
    #[command(skip)]
    Queue(QueueCall),
    /// Show and free recipients that their server keeps rejecting
    #[command(subcommand)]
    Blacklist(BlacklistCall),
    /// Block and allow senders and clients for all domains
    #[command(subcommand)]
    Sender(SenderCall),
    /// Show why a recipient is accepted or rejected
    #[command(subcommand)]
    Explain(ExplainCall),
    /// Test a customer's servers from every host, without sending mail
    Probe(ProbeCall),
    /// List, drain and retire hosts, and set their addresses
    #[command(subcommand)]
    Host(HostCall),
    /// Add and move MX names, the hostnames in customers' MX records
    #[command(subcommand)]
    Name(NameCall),
    /// Ask customers to change their MX records, and follow up
    #[command(subcommand)]
    Migration(MigrationCall),
    /// Look up which MX names customers use, and assign those to them
    Survey(SurveyCall),
    /// Preview, test and translate the mail that customers get from us
    #[command(subcommand)]
    Notification(NotificationCall),
    /// Post outages and planned work on the status page
    #[command(subcommand)]
    Notice(NoticeCall),
    /// Give access to the web console and the HTTP API
    #[command(subcommand)]
    Operator(OperatorCall),
    /// Show and change the settings that the whole fleet shares
    #[command(subcommand)]
    Settings(SettingsCall),
    /// Erase the stored records about a mail address on every host
    Forget(ForgetCall),
    /// The fleet. The command line adds commands for a stopped node.
    #[command(skip)]
    Cluster(ClusterCall),
    /// The calls that `export` and `apply` make.
    #[command(skip)]
    Desired(DesiredCall),
}

/// A call as it is posted: `customer_add` is short for the call `customer` with the verb `add`.
#[derive(Debug)]
pub struct PostedCall(pub Call);

impl PostedCall {
    /// Deserializes a call from its JSON fields. This function is not generic, so that the
    /// deserializers of all calls are compiled only once.
    fn from_fields(fields: Vec<(String, serde_json::Value)>) -> serde_json::Result<Self> {
        Call::deserialize(MapDeserializer::new(fields.into_iter())).map(Self)
    }
}

impl<'de> Deserialize<'de> for PostedCall {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_fields(deserializer.deserialize_map(FieldsVisitor)?).map_err(D::Error::custom)
    }
}

/// A visitor that reads an object's fields in order. It keeps duplicates, so that the call's own
/// type can reject them.
struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Vec<(String, serde_json::Value)>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object with the field `call`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some((key, value)) = map.next_entry::<String, serde_json::Value>()? {
            match value.as_str().and_then(|call| call.split_once('_')) {
                Some((subject, verb)) if key == "call" => {
                    fields.push((key, subject.into()));
                    fields.push(("verb".to_owned(), verb.into()));
                }
                _ => fields.push((key, value)),
            }
        }
        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Call, String> {
        let posted = serde_json::from_str::<PostedCall>(text);
        posted.map(|PostedCall(call)| call).map_err(|error| error.to_string())
    }

    #[test]
    fn a_call_and_its_verb_may_be_one_word() {
        let show = Call::Host(HostCall::Show { name: "mx1".to_owned() });
        assert_eq!(read(r#"{"call":"host","verb":"show","name":"mx1"}"#), Ok(show.clone()));
        assert_eq!(read(r#"{"call":"host_show","name":"mx1"}"#), Ok(show.clone()));
        assert_eq!(read(&serde_json::to_string(&show).unwrap()), Ok(show));
    }

    #[test]
    fn an_error_names_what_is_wrong() {
        for (text, expected) in [
            (r#"{"call":"nobody_show"}"#, "unknown variant `nobody`"),
            (r#"{"call":"host_paint"}"#, "unknown variant `paint`"),
            (r#"{"call":"host_show"}"#, "missing field `name`"),
            (r#"{"call":"host_show","name":"a","name":"b"}"#, "duplicate field `name`"),
            ("[]", "an object with the field `call`"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
