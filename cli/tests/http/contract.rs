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
