//! Completes the description for generators of clients.

use mxfleet_admin::protocol::{EXPECTED_VERSION_HEADER, IDEMPOTENCY_KEY};
use serde_json::{Value, json};

/// Calls that need the command line on a host. A test compares this with the permissions.
pub(super) const LOCAL_CALLS: [&str; 12] = [
    "cluster/activate",
    "cluster/backup",
    "cluster/finalize",
    "cluster/prefer",
    "cluster/remove",
    "cluster/rotate-ca",
    "cluster/token",
    "operator/add",
    "operator/link",
    "operator/logout",
    "operator/remove",
    "operator/token",
];
const PREFIX: &str = "/api/v1/";

pub(super) fn published(mut description: Value) -> Value {
    if let Some(paths) = description["paths"].as_object_mut() {
        paths.retain(|path, _| !LOCAL_CALLS.contains(&path.trim_start_matches(PREFIX)));
        for (path, item) in paths {
            complete(path.trim_start_matches(PREFIX), &mut item["post"]);
        }
    }
    description["components"]["parameters"] = json!({
        "IdempotencyKey": {
            "name": IDEMPOTENCY_KEY,
            "in": "header",
            "description": "Any text. A change that is repeated with the same key is applied once. \
                            X-Request-Id, which proxies add, is ignored.",
            "schema": { "type": "string" },
        },
        "ExpectedVersion": {
            "name": EXPECTED_VERSION_HEADER,
            "in": "header",
            "description": "Change a customer, domain or setting only if it still has this \
                            version; 0 means that it must not exist yet.",
            "schema": { "type": "integer", "minimum": 0 },
        },
    });
    plain_enums(&mut description);
    description
}

fn complete(call: &str, operation: &mut Value) {
    operation["operationId"] = call.replace(['/', '-'], "_").into();
    operation["tags"] = json!([call.split('/').next()]);
    // Only changes of the replicated state have a request ID and a version.
    if operation["responses"]["200"].to_string().contains("/Changed\"") {
        operation["parameters"] = json!([
            { "$ref": "#/components/parameters/IdempotencyKey" },
            { "$ref": "#/components/parameters/ExpectedVersion" },
        ]);
    }
    let schema = &mut operation["requestBody"]["content"]["application/json"]["schema"];
    // `domain/set` has the same type, and needs only the name. The route of an alias is `null`.
    if call == "domain/add" {
        schema["required"] = json!(["name", "customer", "route"]);
    }
    let has_alternatives = schema.get("oneOf").is_some();
    if !has_alternatives {
        schema["additionalProperties"] = false.into();
    }
    let is_required = has_alternatives || schema.get("required").is_some();
    operation["requestBody"]["required"] = is_required.into();
}

/// Replace alternatives that are all words by `enum`. Some generators accept only the first one.
fn plain_enums(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(plain_enums),
        Value::Object(schema) => {
            if let Some(words) = schema.get("oneOf").and_then(words) {
                schema.remove("oneOf");
                schema.insert("type".to_owned(), "string".into());
                schema.insert("enum".to_owned(), words.into());
            }
            schema.values_mut().for_each(plain_enums);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn words(alternatives: &Value) -> Option<Vec<Value>> {
    let mut words = Vec::new();
    for one in alternatives.as_array()? {
        match one.get("const") {
            Some(word) => words.push(word.clone()),
            None => words.extend(one.get("enum")?.as_array()?.iter().cloned()),
        }
    }
    words.iter().all(Value::is_string).then_some(words)
}
