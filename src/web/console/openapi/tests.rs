//! Tests of the OpenAPI description.

use mxfleet_admin::access::table::rule_of;
use mxfleet_admin::permission::Permission;

use super::*;

#[test]
fn the_description_has_every_call_with_its_fields() {
    let description = description();
    let paths = description["paths"].as_object().unwrap();
    let add = &paths["/api/v1/customer/add"]["post"];
    assert_eq!(add["summary"], "Add a customer");
    let body = &add["requestBody"]["content"]["application/json"]["schema"];
    assert_eq!(body["properties"]["contacts"]["type"][0], "array", "{body:#}");
    let answer = &paths["/api/v1/customer/show"]["post"]["responses"]["200"]["content"];
    let answer = &answer["application/json"]["schema"]["$ref"];
    assert_eq!(answer, "#/components/schemas/CustomerRow");
    assert!(description["components"]["schemas"]["CustomerRow"]["properties"].is_object());
    assert!(body["required"].as_array().unwrap().contains(&"id".into()), "{body:#}");
    for (path, operation) in paths {
        assert!(!operation["post"]["summary"].as_str().unwrap().is_empty(), "{path}");
        let body = &operation["post"]["requestBody"]["content"]["application/json"]["schema"];
        // `check` knows only the fields in `properties`.
        for other in ["$ref", "allOf", "anyOf"] {
            assert!(body.get(other).is_none(), "{path}: {body:#}");
        }
    }
    assert!(paths.contains_key("/api/v1/name/list") && paths.len() > 60, "{}", paths.len());
}

#[test]
fn every_call_is_described_with_the_type_of_its_answer() {
    let description = description();
    let answer = |operation: &Value| {
        operation["post"]["responses"]["200"]["content"]["application/json"]["schema"].clone()
    };
    for (path, operation) in description["paths"].as_object().unwrap() {
        assert_ne!(answer(operation), json!({ "anyOf": [] }), "{path}");
    }
    let of = |call: &str| answer(&description["paths"][format!("/api/v1/{call}")]);
    assert_eq!(of("host/ok-to-stop")["$ref"], "#/components/schemas/StopRow");
    assert_eq!(of("customer/set")["$ref"], "#/components/schemas/Changed");
    assert_eq!(of("name/cert")["anyOf"].as_array().unwrap().len(), 3);
    assert!(of("queue/list")["$ref"].as_str().unwrap().contains("FromHosts"));
}

#[test]
fn fields_are_described_as_the_api_expects_them() {
    let paths = &description()["paths"];
    let body = |path: &str| {
        let body = &paths[format!("/api/v1/{path}")]["post"]["requestBody"]["content"];
        body["application/json"]["schema"].clone()
    };
    for (path, field, expected) in [
        ("blacklist/allow", "until", "Until when; by default forever"),
        ("operator/add", "expires", "When the token expires"),
    ] {
        assert_eq!(body(path)["properties"][field]["format"], "date-time");
        let found = &body(path)["properties"][field]["description"];
        let found = found.as_str().unwrap();
        assert!(found.starts_with(expected), "{found}");
        assert!(!found.contains("YYYY"), "{found}");
    }
    let cert = body("name/cert");
    let list = cert["oneOf"].as_array().unwrap().iter().find(|one| {
        one["required"] == json!(["list"]) && one["properties"]["list"]["type"][0] == "null"
    });
    assert!(list.is_some(), "{cert:#}");
}

#[test]
fn unknown_calls_and_fields_are_refused() {
    let check = |call, names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        check_field_names(call, names.iter()).map_err(|error| error.error)
    };
    assert_eq!(check("queue/delete", &["id", "domain", "all", "host"]), Ok(()));
    assert_eq!(check("domain/add", &["name", "customer", "route"]), Ok(()));
    assert_eq!(check("doctor", &[]), Ok(()));
    let refused = check("customer/show", &["id", "nmae"]);
    assert_eq!(refused.unwrap_err(), "customer/show has no field nmae; it has id");
    assert!(check("customer/shw", &[]).unwrap_err().contains("there is no call customer/shw"));
}

#[test]
fn calls_that_no_token_may_make_are_not_published() {
    let bodies = [r#"{"name":"a","role":"admin"}"#, r#"{"name":"a"}"#, "{}", r#"{"file":"a"}"#];
    let mut local = Vec::new();
    for path in DESCRIPTION["paths"].as_object().unwrap().keys() {
        let Some((subject, verb)) = path["/api/v1/".len()..].split_once('/') else { continue };
        let call = |body: &&str| {
            super::super::api::parse_call(subject, Some(verb.into()), body.as_bytes()).ok()
        };
        if bodies
            .iter()
            .find_map(call)
            .is_some_and(|call| rule_of(&call).permission == Permission::Socket)
        {
            local.push(path);
        }
    }
    assert!(local.len() >= 5, "{local:?}");
    assert!(local.iter().all(|path| PUBLISHED["paths"].get(path).is_none()), "{local:?}");
    let count = |description: &Value| description["paths"].as_object().unwrap().len();
    assert_eq!(count(&PUBLISHED) + publish::LOCAL_CALLS.len(), count(&DESCRIPTION));
}

#[test]
fn generators_of_clients_find_names_and_plain_enums() {
    let add = &PUBLISHED["paths"]["/api/v1/domain/add"]["post"];
    assert_eq!((&add["operationId"], &add["tags"]), (&json!("domain_add"), &json!(["domain"])));
    assert_eq!(add["requestBody"]["required"], true);
    let schemas = PUBLISHED["components"]["schemas"].as_object().unwrap();
    assert_eq!(schemas["CustomerStatus"]["enum"], json!(["active", "suspended"]));
    let numbered = schemas.keys().find(|name| name.ends_with(|c: char| c.is_ascii_digit()));
    assert_eq!(numbered, None);
}

#[test]
fn no_field_has_another_unit_of_time_than_seconds() {
    let text = description().to_string().to_lowercase();
    for unit in ["_ms\"", "_us\"", "_s\"", "\"nanos\"", "since 1970"] {
        let context = text.find(unit).map(|at| &text[text.floor_char_boundary(at - 80)..at]);
        assert_eq!(context, None, "{unit}");
    }
}
