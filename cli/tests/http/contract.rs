//! Tests that `web/openapi.json` has the routes of the program. Every request of every test checks its answer.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_web::Web;
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::contract::{CONTRACT, fits_schema, resolved};

/// Returns the contract's operations by method and path, each with the parameters of its query.
fn operations() -> BTreeMap<(String, &'static str), Vec<&'static Value>> {
    let mut operations = BTreeMap::new();
    for (path, item) in CONTRACT["paths"].as_object().expect("paths") {
        for (method, operation) in item.as_object().expect("methods").iter().filter(|(key, _)| *key != "parameters") {
            let parameters = operation["parameters"].as_array().into_iter().flatten().map(resolved);
            operations
                .insert((method.to_uppercase(), &path[1..]), parameters.filter(|it| it["in"] == "query").collect());
        }
    }
    operations
}

#[test]
fn contract_has_the_routes_and_parameters_of_the_table() {
    let mut written = BTreeSet::new();
    for ((method, path), parameters) in operations() {
        if !path.starts_with("session") && path != "openapi.json" {
            written.insert((method, path, parameters.iter().filter_map(|it| it["name"].as_str()).collect()));
        }
    }
    let served =
        Web::routes().into_iter().map(|it| (it.method.to_string(), it.path, it.parameters.iter().copied().collect()));
    let served: BTreeSet<(String, &str, BTreeSet<&str>)> = served.collect();
    let (only_written, only_served) = (&written - &served, &served - &written);
    assert!(written == served, "only in the contract: {only_written:?}\nonly in the table: {only_served:?}");
}

/// Returns every object in `value`, each with its place. With `follows_references`, also those that it refers to.
fn objects(place: String, value: &'static Value, follows_references: bool) -> Vec<(String, &'static Value)> {
    let mut inner: Vec<_> = match value {
        Value::Object(members) => members.iter().map(|(name, it)| (format!("{place}/{name}"), it)).collect(),
        Value::Array(items) => items.iter().enumerate().map(|(at, it)| (format!("{place}/{at}"), it)).collect(),
        _ => Vec::new(),
    };
    inner.extend(value["$ref"].as_str().filter(|_| follows_references).map(|to| (to.to_owned(), resolved(value))));
    let inner = inner.into_iter().flat_map(|(place, it)| objects(place, it, follows_references));
    value.is_object().then_some((place, value)).into_iter().chain(inner).collect()
}

#[test]
fn answers_may_gain_fields() {
    let is_received = |place: &str| place.ends_with("/responses") || place.ends_with("Event");
    let answers = objects("#".to_owned(), &CONTRACT, false).into_iter().filter(|(place, _)| is_received(place));
    let schemas = answers.flat_map(|(place, answer)| objects(place, answer, true));
    let closed: BTreeSet<_> = schemas.filter(|(_, it)| it["additionalProperties"] == false).map(|it| it.0).collect();
    assert!(closed.is_empty(), "generated clients would refuse a new field in {closed:#?}");
}

/// `tests/http-contract/generate` runs the generators themselves.
#[test]
fn contract_has_no_form_that_generators_fail_on() {
    let (mut mistakes, mut names) = (Vec::new(), BTreeSet::new());
    for (place, it) in objects("#".to_owned(), &CONTRACT, false) {
        let has = |keyword: &str| it.get(keyword).is_some();
        let may_be =
            |name: &str| it["type"] == name || it["type"].as_array().is_some_and(|all| all.contains(&json!(name)));
        let choices = || ["oneOf", "anyOf"].into_iter().filter_map(|keyword| it[keyword].as_array()).flatten();
        let has_inner_type = |choice: &Value| {
            let fields = choice["properties"].as_object().into_iter().flat_map(|fields| fields.values());
            fields
                .flat_map(|field| [field, &field["items"]])
                .any(|it| it.get("properties").or(it.get("enum")).is_some())
        };
        let is_small = it["maximum"].as_i64().is_some_and(|maximum| maximum <= i64::from(i32::MAX));
        let rules = [
            (
                it["$ref"].as_str().is_some_and(|to| to.split('/').count() != 4),
                "refers into a component; name that part",
            ),
            // Without a format, clients in Java and C# take 32 bits, which hold neither a timestamp nor every offset.
            (may_be("integer") && !may_be("string") && !is_small && !has("format"), "needs the format `int64`"),
            (may_be("array") && !has("items"), "is an array without `items`"),
            (choices().count() > 0 && has("properties"), "has choices beside `properties`"),
            (choices().any(has_inner_type), "has a choice with an object or an enum in it; name that schema"),
            (has("operationId") && it["tags"].as_array().is_none_or(|tags| tags.len() != 1), "needs one tag"),
            (it["operationId"].as_str().is_some_and(|name| !names.insert(name)), "has the name of another operation"),
        ];
        mistakes.extend(rules.iter().filter(|(is_broken, _)| *is_broken).map(|(_, what)| format!("{place} {what}")));
    }
    // In Go, components of all kinds become types of one package.
    let mut types = BTreeSet::new();
    for kind in ["schemas", "parameters", "responses", "headers"] {
        for (name, it) in CONTRACT["components"][kind].as_object().expect("components") {
            if !types.insert(it["x-go-name"].as_str().unwrap_or(name).replace(['-', '_'], "").to_lowercase()) {
                mistakes
                    .push(format!("{kind}/{name} has the name of another component; rename it, or add `x-go-name`"));
            }
        }
    }
    assert!(mistakes.is_empty(), "{mistakes:#?}");
    assert_eq!(names.len(), operations().len(), "every operation needs an `operationId`");
}

#[tokio::test]
async fn program_serves_the_contract_and_every_order_in_it() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    assert_eq!(api.get("openapi.json").await.ok(), *CONTRACT);
    for ((_, path), parameters) in operations() {
        let Some(sort) = parameters.iter().find(|it| it["name"] == "sort") else { continue };
        let orders: Vec<_> =
            sort["schema"]["enum"].as_array().expect("a list").iter().filter_map(Value::as_str).collect();
        let ascending: Vec<_> = orders.iter().copied().filter(|order| !order.starts_with('-')).collect();
        api.get(&format!("{path}?sort=nothing")).await.fails(400, &format!("one of {};", ascending.join(", ")));
        api.get(&format!("{path}?limit=1&sort={}", orders[orders.len() - 1])).await.ok();
    }
}

#[test]
fn check_of_answers_finds_each_kind_of_difference() {
    let list = |role: Value| json!({"items": [role], "total": 1, "cursor": null, "missing": [], "allowed": ["read"]});
    assert_eq!(fits_schema("RoleList", &list(json!({"role": "r", "built_in": true, "members": []}))), Ok(()));
    for (schema, value, mistake) in [
        ("RoleList", list(json!({"role": "r", "built_in": true})), "\"members\" is missing"),
        ("RoleList", list(json!({"role": "r", "built_in": 1, "members": []})), "built_in: 1 is not of type"),
        ("RoleList", list(json!({"role": "r", "built_in": true, "members": [], "new": 1})), "`new` is not in"),
        ("Allowed", json!(["fly"]), "is not one of"),
        ("Lag", json!(1.5), "is not of type"),
        ("Trim", json!({}), "no choice fits"),
    ] {
        assert!(fits_schema(schema, &value).is_err_and(|why| why.contains(mistake)), "{value}");
    }
}
