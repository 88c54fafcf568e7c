//! The OpenAPI description of the HTTP API, generated from the Rust types of the calls.

mod publish;

use std::sync::LazyLock;

use axum::Json;
use mxfleet_admin::blacklist::BlacklistCall;
use mxfleet_admin::cluster::ClusterCall;
use mxfleet_admin::customers::CustomerCall;
use mxfleet_admin::dispatch::add_schemas;
use mxfleet_admin::domains::DomainCall;
use mxfleet_admin::explain::ExplainCall;
use mxfleet_admin::forget::ForgetCall;
use mxfleet_admin::hosts::HostCall;
use mxfleet_admin::migrations::MigrationCall;
use mxfleet_admin::names::NameCall;
use mxfleet_admin::notices::NoticeCall;
use mxfleet_admin::notifications::NotificationCall;
use mxfleet_admin::operators::OperatorCall;
use mxfleet_admin::probe::ProbeCall;
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::queue::QueueCall;
use mxfleet_admin::senders::SenderCall;
use mxfleet_admin::settings::SettingsCall;
use mxfleet_admin::stats::StatsCall;
use mxfleet_admin::survey::SurveyCall;
use mxfleet_admin::trace::TraceCall;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// The URL path of the OpenAPI description, which can be fetched without a token.
pub(super) const PATH: &str = "/api/openapi.json";

/// The description against which requests are validated. It includes the calls that no token may
/// make, so that they are reported as forbidden rather than unknown.
static DESCRIPTION: LazyLock<Value> = LazyLock::new(description);
static PUBLISHED: LazyLock<Value> = LazyLock::new(|| publish::published(DESCRIPTION.clone()));

/// Handles `GET /api/openapi.json`: returns the published OpenAPI description.
pub(super) async fn describe() -> Json<&'static Value> {
    Json(&PUBLISHED)
}

fn description() -> Value {
    // OpenAPI 3.1 uses draft 2020-12 of JSON Schema.
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut paths = PathsBuilder { generator: settings.into_generator(), paths: Map::new() };
    paths.add_with_verbs::<CustomerCall>("customer");
    paths.add_with_verbs::<DomainCall>("domain");
    paths.add_with_verbs::<QueueCall>("queue");
    paths.add_with_verbs::<BlacklistCall>("blacklist");
    paths.add_with_verbs::<SenderCall>("sender");
    paths.add_with_verbs::<ExplainCall>("explain");
    paths.add_with_verbs::<HostCall>("host");
    paths.add_with_verbs::<NameCall>("name");
    paths.add_with_verbs::<MigrationCall>("migration");
    paths.add_with_verbs::<NotificationCall>("notification");
    paths.add_with_verbs::<NoticeCall>("notice");
    paths.add_with_verbs::<SettingsCall>("settings");
    paths.add_with_verbs::<OperatorCall>("operator");
    paths.add_with_verbs::<ClusterCall>("cluster");
    paths.add_without_verbs::<TraceCall>("trace", "Find out what happened to mail, on all hosts");
    paths.add_without_verbs::<StatsCall>(
        "stats",
        "Show how much mail there was, over time or for billing",
    );
    paths.add_without_verbs::<ProbeCall>(
        "probe",
        "Test the mail servers of a domain from every host",
    );
    paths.add_without_verbs::<SurveyCall>("survey", "Look up the MX records of all domains");
    paths.add_without_verbs::<ForgetCall>(
        "forget",
        "Erase all records about a person on every host",
    );
    paths.add("/api/v1/doctor", "Check every host", json!({ "type": "object" }));
    let error = paths.generator.subschema_for::<ApiError>();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "mxfleet",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The operations of the `mxfleet` command line. Answers have the same \
                            fields as its JSON output. Those about the queues of several hosts \
                            have them in `result`, and in `problems` what is missing.",
        },
        "security": [{ "token": [] }],
        "paths": paths.paths,
        "components": {
            "schemas": paths.generator.take_definitions(true),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "responses": {
                "Error": {
                    "description": "The call failed",
                    "content": { "application/json": { "schema": error } },
                },
            },
        },
    })
}

/// Returns the name of the admin call for the `subject` in an API path. `queue` maps to `queues`,
/// because the API always covers the queues of all hosts.
pub(super) fn admin_call_name(subject: &str) -> &str {
    if subject == "queue" { "queues" } else { subject }
}

/// Checks that the API has the path `call`, such as `queue/list`, and that the call has all fields
/// in `names`. Without this check, a misspelled field would be ignored.
pub(super) fn check_field_names<'a>(
    call: &str,
    mut names: impl Iterator<Item = &'a String>,
) -> Result<(), ApiError> {
    let Some(operation) = DESCRIPTION["paths"].get(format!("/api/v1/{call}")) else {
        let call = call.escape_debug();
        return Err(ApiError::not_found(format!("there is no call {call}; {PATH} lists all")));
    };
    let content = &operation["post"]["requestBody"]["content"]["application/json"];
    let known = &content["schema"]["properties"];
    // A call with `oneOf` alternatives is not checked here, because deserializing it already
    // rejects unknown names.
    let has_alternatives = content["schema"].get("oneOf").is_some();
    match names.find(|name| known.get(name.as_str()).is_none() && !has_alternatives) {
        None => Ok(()),
        Some(name) => {
            let (name, known) = (name.escape_debug(), known.as_object());
            let known: Vec<&str> =
                known.into_iter().flat_map(Map::keys).map(String::as_str).collect();
            let known = match known.is_empty() {
                true => "no fields".to_owned(),
                false => known.join(", "),
            };
            Err(ApiError::invalid(format!("{call} has no field {name}; it has {known}")))
        }
    }
}

/// Checks that the values in `fields` have the JSON types that the OpenAPI description gives them.
pub(super) fn check_types(call: &str, fields: &Map<String, Value>) -> Result<(), ApiError> {
    let operation = &DESCRIPTION["paths"][format!("/api/v1/{call}")]["post"];
    let known = &operation["requestBody"]["content"]["application/json"]["schema"]["properties"];
    for (name, value) in fields {
        let found = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let kinds: Vec<&str> = match &known[name.as_str()]["type"] {
            Value::String(kind) => vec![kind],
            Value::Array(kinds) => kinds.iter().filter_map(Value::as_str).collect(),
            _ => continue,
        };
        if !kinds.iter().any(|kind| *kind == found || (*kind, found) == ("number", "integer")) {
            let kinds = kinds.join(" or ");
            return Err(ApiError::invalid(format!("{name}: expected {kinds}, not {found}")));
        }
    }
    Ok(())
}

/// Rewrites the descriptions of `*_ms` fields for the API, which takes milliseconds where the
/// command line accepts texts such as `30d`.
fn describe_times(fields: &mut Map<String, Value>) {
    for field in fields.values_mut().filter(|field| field["format"] == "date-time") {
        let mut text = field["description"].as_str().unwrap_or_default().to_owned();
        if let (Some(start), Some(end)) = (text.find(": "), text.find("SSZ")) {
            text.replace_range(start..end + "SSZ".len(), "");
        }
        field["description"] = text.into();
    }
}

/// Rewrites the schema of alternatives without fields into the form that the API expects:
/// `{"list": null}`.
fn describe_alternatives(schema: &mut Value) {
    for alternative in schema["oneOf"].as_array_mut().into_iter().flatten() {
        if let Some(name) = alternative["const"].as_str().map(str::to_owned) {
            let description = alternative["description"].take();
            *alternative = json!({
                "type": "object",
                "description": description,
                "properties": { &name: { "type": ["null", "object"], "maxProperties": 0 } },
                "required": [name],
            });
        }
    }
}

struct PathsBuilder {
    generator: SchemaGenerator,
    paths: Map<String, Value>,
}

impl PathsBuilder {
    /// Adds a path `/api/v1/SUBJECT/VERB` for each variant of the enum `T`.
    fn add_with_verbs<T: JsonSchema>(&mut self, subject: &str) {
        let schema = T::json_schema(&mut self.generator).to_value();
        let variants = schema["oneOf"].as_array().cloned().unwrap_or_default();
        for mut variant in variants {
            self.inline(&mut variant);
            let verb = variant["properties"]["verb"].take();
            let verb = verb["const"].as_str().or(verb["enum"][0].as_str()).unwrap_or_default();
            let path = format!("/api/v1/{subject}/{}", verb.replace('_', "-"));
            if let Some(properties) = variant["properties"].as_object_mut() {
                properties.remove("verb");
                if subject == "queue" {
                    let host =
                        json!({ "type": ["string", "null"], "description": "Only on this host" });
                    properties.insert("host".to_owned(), host);
                    let about = "Only this customer's kept mail, or for `retry` without conditions \
                                 all its queued mail";
                    let customer = json!({ "type": ["string", "null"], "description": about });
                    properties.entry("customer").or_insert(customer);
                }
            }
            if let Some(required) = variant["required"].as_array_mut() {
                required.retain(|name| name != "verb");
                if required.is_empty() {
                    variant.as_object_mut().map(|variant| variant.remove("required"));
                }
            }
            let summary = variant["description"].take();
            let summary = summary.as_str().unwrap_or_default().lines().next().unwrap_or_default();
            self.add(&path, summary, variant);
        }
    }

    /// Replaces a `$ref` in `schema` with the fields of the referenced type.
    fn inline(&self, schema: &mut Value) {
        let Some(reference) = schema.as_object_mut().and_then(|schema| schema.remove("$ref"))
        else {
            return;
        };
        let name = reference.as_str().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let Some(definition) = self.generator.definitions().get(name) else { return };
        if let (Some(fields), Some(more)) =
            (schema["properties"].as_object_mut(), definition["properties"].as_object())
        {
            fields.extend(more.clone());
        }
        let required = definition["required"].as_array().cloned().unwrap_or_default();
        match schema["required"].as_array_mut() {
            Some(names) => names.extend(required),
            None => schema["required"] = Value::Array(required),
        }
    }

    /// Adds the path `/api/v1/SUBJECT` for a call that has no verbs.
    fn add_without_verbs<T: JsonSchema>(&mut self, subject: &str, summary: &str) {
        let schema = T::json_schema(&mut self.generator).to_value();
        self.add(&format!("/api/v1/{subject}"), summary, schema);
    }

    /// Returns the schema of the response to the call at `path`. A call whose response type depends
    /// on the request gets an `anyOf`.
    fn response_schema(&mut self, path: &str) -> Value {
        let call = path.trim_start_matches("/api/v1/").split('/');
        let words: Vec<&str> = call.map(admin_call_name).collect();
        let mut schemas = Vec::new();
        add_schemas(&words, &mut self.generator, &mut schemas);
        schemas.dedup();
        match schemas.as_slice() {
            [one] => json!(one),
            several => json!({ "anyOf": several }),
        }
    }

    fn add(&mut self, path: &str, summary: &str, mut schema: Value) {
        describe_alternatives(&mut schema);
        if let Some(fields) = schema["properties"].as_object_mut() {
            describe_times(fields);
        }
        if let Some(schema) = schema.as_object_mut() {
            schema.retain(|_, value| !value.is_null());
        }
        let content = json!({ "application/json": { "schema": schema } });
        let answer = json!({ "application/json": { "schema": self.response_schema(path) } });
        let operation = json!({
            "summary": summary,
            "requestBody": { "content": content },
            "responses": {
                "200": { "description": "The answer", "content": answer },
                "default": { "$ref": "#/components/responses/Error" },
            },
        });
        self.paths.insert(path.to_owned(), json!({ "post": operation }));
    }
}

#[cfg(test)]
mod tests;
