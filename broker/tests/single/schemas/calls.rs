//! Identity, compatibility, references and limits, through the gRPC service.

use flowstone_protocol::pb::SchemaCompatibility::*;
use flowstone_protocol::pb::SchemaFormat::{Json, Protobuf};
use flowstone_protocol::{ErrorCode, pb};
use futures::future::join_all;

use super::{Registry, answer, avro, record, referring, source};
use crate::single::world::{World, assert_refused, channel};

async fn started(sets: &[(&str, &str)]) -> (World, Registry) {
    let world = World::with(sets).await;
    let registry = Registry::at(channel(&world.broker).await).await;
    (world, registry)
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_schemas_share_an_id_that_survives_a_restart() {
    let (world, mut registry) = started(&[]).await;
    let order = record("Order", r#"{"name":"id","type":"string","b":1,"a":2}"#);
    assert_eq!(registry.add("a", &order).await, Ok((1, 1)));
    let saved = format!("\u{feff}{}\r\n", order.replace(',', ",\r\n  ").replace(r#""string""#, r#"{"type":"string"}"#));
    assert_eq!(registry.add("a", &saved).await, Ok((1, 1)));
    assert_eq!(registry.add("b", &saved).await, Ok((1, 1)));
    let reordered = order.replace(r#""b":1,"a":2"#, r#""a":2,"b":1"#);
    assert_eq!(registry.look_up("a", avro(&reordered)).await, Ok(1));
    let documented = order.replace(r#""b":1"#, r#""doc":"the key","b":1"#);
    assert_refused(registry.look_up("a", avro(&documented)).await, ErrorCode::UnknownSchema, "does not have");
    assert_eq!(registry.add("a", &documented).await, Ok((2, 2)));

    // The GUID is stored in records, so the way in which it is derived must not change.
    let guid = registry.register("plain", avro(r#""string""#)).await.expect("registered").guid;
    assert_eq!(guid[..], 0x95d070406edb84c20897a66f1df35235_u128.to_be_bytes());
    let source = Some(avro(r#""string""#));
    let sent_back =
        pb::RegisterSchemaRequest { subject: "plain".into(), source, id: Some(3), guid, ..Default::default() };
    assert_eq!(registry.send(sent_back).await.map(|it| it.id), Ok(3));
    registry.delete("plain", false).await.expect("deleted");
    registry.delete("plain", true).await.expect("deleted");

    let world = world.restart().await;
    let mut registry = Registry::at(channel(&world.broker).await).await;
    let found = registry.get(1).await.expect("found");
    assert_eq!(found.source.expect("a source").text, order);
    assert_eq!(found.versions.iter().map(|it| it.subject.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    let by_guid = pb::GetSchemaRequest { guid: found.guid, ..Default::default() };
    assert_eq!(answer(registry.0.get_schema(by_guid).await).map(|it| it.id), Ok(1));
    assert_refused(registry.get(3).await, ErrorCode::UnknownSchema, "the id 3");
    assert_eq!(registry.add("plain", r#""string""#).await, Ok((1, 4)));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_level_compares_its_versions_and_directions() {
    let (world, mut registry) = started(&[]).await;
    let [a, optional_b, b] =
        [r#"{"name":"a","type":"int"}"#, r#"{"name":"b","type":"int","default":0}"#, r#"{"name":"b","type":"int"}"#];
    let optional_a = r#"{"name":"a","type":"int","default":0}"#;
    let with = |fields: &[&str]| record("R", &fields.join(","));
    // The candidates break: nothing; backward; forward; backward with version 1; forward with version 1.
    let c = r#"{"name":"c","type":"int"}"#;
    let d = r#"{"name":"d","type":"int"}"#;
    let candidates = [with(&[a, d]), with(&[a, d, c]), with(&[a]), with(&[a, d, b]), with(&[d])];
    for (level, expected) in [
        (None, [true, true, true, true, true]),
        (Backward, [true, false, true, true, true]),
        (Forward, [true, true, false, true, true]),
        (Full, [true, false, false, true, true]),
        (BackwardTransitive, [true, false, true, false, true]),
        (ForwardTransitive, [true, true, false, true, false]),
        (FullTransitive, [true, false, false, false, false]),
    ] {
        for (index, candidate) in candidates.iter().enumerate() {
            let subject = format!("{level:?}-{index}");
            registry.add(&subject, &with(&[d, a])).await.expect("version 1");
            registry.add(&subject, &with(&[d, optional_a, optional_b])).await.expect("version 2");
            registry.set_level(&subject, level).await;
            let request = pb::CheckSchemaRequest {
                subject: subject.clone(),
                source: Some(avro(candidate)),
                ..Default::default()
            };
            let reasons = answer(registry.0.check_schema(request).await).expect("checked").reasons;
            let added = registry.add(&subject, candidate).await;
            assert_eq!((reasons.is_empty(), added.is_ok()), (expected[index], expected[index]), "{subject}");
        }
    }
    // An earlier version can be registered again, but the check still says that it cannot read the latest one.
    registry.add("rollback", &with(&[a])).await.expect("version 1");
    registry.add("rollback", &with(&[])).await.expect("version 2");
    let request =
        pb::CheckSchemaRequest { subject: "rollback".into(), source: Some(avro(&with(&[a]))), ..Default::default() };
    assert_eq!(answer(registry.0.check_schema(request).await).expect("checked").reasons.len(), 1);
    let refused = registry.add("Backward-1", &candidates[1]).await;
    assert_refused(refused, ErrorCode::IncompatibleSchema, "version 2: `c` is new and has no default");
    let refused = registry.register("Backward-1", source(Json, "{}")).await;
    assert_refused(refused, ErrorCode::IncompatibleSchema, "from Avro to JSON Schema");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_versions_are_checked_one_after_the_other() {
    let (world, mut registry) = started(&[]).await;
    registry.add("s", &record("R", "")).await.expect("registered");
    // Each agrees with version 1, and with no other.
    let rivals = ["int", "string", "boolean"].into_iter().cycle().take(12).map(async |kind| {
        let default = match kind {
            "int" => "0",
            "string" => r#""""#,
            _ => "true",
        };
        let field = format!(r#"{{"name":"a","type":"{kind}","default":{default}}}"#);
        Registry(registry.0.clone()).add("s", &record("R", &field)).await.map_err(|error| error.code)
    });
    let results = join_all(rivals).await;
    let count = |wanted| results.iter().filter(|result| **result == wanted).count();
    assert_eq!((count(Ok((2, 2))), count(Err(ErrorCode::IncompatibleSchema))), (4, 8), "{results:?}");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_version_inherits_the_rules_and_is_found_without_them() {
    let (world, mut registry) = started(&[]).await;
    let ruled = |text: &str, rule_set: &str| pb::SchemaSource { rule_set: rule_set.into(), ..avro(text) };
    let rules = r#"{"domainRules":[{"name":"encrypt"}]}"#;
    registry
        .register("s", ruled(r#""int""#, r#"{ "migrationRules": null, "domainRules": [{"name": "encrypt"}] }"#))
        .await
        .expect("registered");
    assert_eq!(registry.add("s", r#""int""#).await, Ok((1, 1)));
    assert_eq!(registry.add("s", r#""long""#).await, Ok((2, 2)));
    assert_eq!(registry.get(2).await.expect("found").source, Some(ruled(r#""long""#, rules)));
    assert_eq!(registry.look_up("s", avro(r#""long""#)).await, Ok(2));
    registry.register("s", ruled("", "{}")).await.expect("registered");
    assert_eq!(registry.get(3).await.expect("found").source, Some(avro(r#""long""#)));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn references_are_resolved_and_limited() {
    let (world, mut registry) = started(&[]).await;
    let link = |number: usize| {
        let own = record(&format!("R{number}"), &format!(r#"{{"name":"a","type":"R{}"}}"#, number - 1));
        referring(avro(&own), &format!("R{}", number - 1), &format!("s{}", number - 1))
    };
    assert_refused(registry.register("s1", link(1)).await, ErrorCode::InvalidSchema, "there is no subject `s0`");
    registry.add("s0", &record("R0", "")).await.expect("registered");
    for number in 1..=16 {
        registry.register(&format!("s{number}"), link(number)).await.expect("registered");
    }
    assert_refused(registry.register("s17", link(17)).await, ErrorCode::InvalidSchema, "more than 16 deep");
    assert_refused(registry.delete("s0", false).await, ErrorCode::SchemaReferenced, "`s1` refers");
    let mixed = referring(source(Json, "{}"), "other", "s0");
    assert_refused(registry.register("j", mixed).await, ErrorCode::InvalidSchema, "it is Avro, not JSON Schema");

    // The same text and reference mean another schema once the referenced version is another one.
    let user = referring(avro(&record("User", r#"{"name":"a","type":"T"}"#)), "T", "t");
    let mut guids = Vec::new();
    for fields in ["", r#"{"name":"a","type":"int"}"#] {
        registry.add("t", &record("T", fields)).await.expect("registered");
        guids.push(registry.register("user", user.clone()).await.expect("registered").guid);
        for (subject, permanent) in [("user", false), ("user", true), ("t", false), ("t", true)] {
            registry.delete(subject, permanent).await.expect("deleted");
        }
    }
    assert_ne!(guids[0], guids[1]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_schemas_are_refused_and_the_broker_lives() {
    let (world, mut registry) = started(&[("limits.schemas", "2")]).await;
    let file = world.dir.path().join("secret.proto");
    std::fs::write(&file, "syntax = \"proto3\"; message Secret {}").expect("written");
    let nested = |open: &str, close: &str| open.repeat(20_000) + &close.repeat(20_000);
    let import = format!("syntax = \"proto3\"; import \"{}\"; message M {{ Secret a = 1; }}", file.display());
    for (bad, part) in [
        (avro("{\n  \"type\": \"recrod\"}"), "line 2, column"),
        (avro(""), "empty"),
        (avro(&nested("[", "]")), "levels"),
        (source(Json, &nested("[", "]")), "levels"),
        (source(Json, r##"{"$ref":"#"}"##), "line 1"),
        (source(Json, r#"{"$ref":"http://127.0.0.1:1/schema.json"}"#), "reference"),
        (source(Json, &format!(r#"{{"$ref":"file://{}"}}"#, file.display())), "reference"),
        (source(Protobuf, &format!("option (a) = {};", nested("{a:", "}"))), "levels"),
        (source(Protobuf, &import), "must be relative"),
        (source(Protobuf, "edition = \"2023\";"), "dition"),
    ] {
        assert_refused(registry.register("s", bad).await, ErrorCode::InvalidSchema, part);
    }
    let large = |bytes: usize| format!(r#"{{"type":"int","doc":"{}"}}"#, "x".repeat(bytes - 23));
    assert_refused(registry.add("s", &large((1 << 20) + 1)).await, ErrorCode::SchemaTooLarge, "1048577 bytes");
    assert_eq!(registry.add("s", &large(1 << 20)).await, Ok((1, 1)));
    for subject in ["", "a\nb", ":.context:s", &"x".repeat(513)] {
        assert_refused(registry.add(subject, r#""int""#).await, ErrorCode::InvalidSubject, "subject");
    }

    // An import accepts what an old registry holds, and its producers can still register that.
    let old = record("R", r#"{"name":"a","type":"int","default":"none"}"#);
    assert_refused(registry.add("old", &old).await, ErrorCode::InvalidSchema, "default");
    let source = Some(avro(&old));
    let import = pb::RegisterSchemaRequest { subject: "old".into(), source, id: Some(7), ..Default::default() };
    assert_refused(registry.send(import.clone()).await, ErrorCode::SchemaChangeRefused, "needs the mode IMPORT");
    registry.send(pb::RegisterSchemaRequest { import: true, ..import }).await.expect("imported");
    assert_eq!(registry.add("old", &old).await, Ok((1, 7)));
    assert_refused(registry.add("third", r#""int""#).await, ErrorCode::SchemaTooLarge, "limits.schemas");
    world.stop().await;
}
