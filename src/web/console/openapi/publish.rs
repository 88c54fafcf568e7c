//! Prepares the OpenAPI description for publication, with the details that client generators need.

use mxfleet_admin::protocol::{EXPECTED_VERSION_HEADER, IDEMPOTENCY_KEY};
use serde_json::{Value, json};

/// The calls that are available only from the command line on a host, and so are not published. A
/// test checks this list against the permissions.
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
            complete_operation(path.trim_start_matches(PREFIX), &mut item["post"]);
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
    flatten_string_enums(&mut description);
    description
}

fn complete_operation(call: &str, operation: &mut Value) {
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
    // The required fields of `domain/add` are set by hand, because its type is shared with
    // `domain/set`, which needs only the name. An alias passes `null` as its route.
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

/// Replaces each `oneOf` of string constants with an `enum`, because some client generators accept
/// only the first alternative.
fn flatten_string_enums(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(flatten_string_enums),
        Value::Object(schema) => {
            if let Some(words) = schema.get("oneOf").and_then(string_constants) {
                schema.remove("oneOf");
                schema.insert("type".to_owned(), "string".into());
                schema.insert("enum".to_owned(), words.into());
            }
            schema.values_mut().for_each(flatten_string_enums);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn string_constants(alternatives: &Value) -> Option<Vec<Value>> {
    let mut words = Vec::new();
    for one in alternatives.as_array()? {
        match one.get("const") {
            Some(word) => words.push(word.clone()),
            None => words.extend(one.get("enum")?.as_array()?.iter().cloned()),
        }
    }
    words.iter().all(Value::is_string).then_some(words)
}
