//! Tests of the schema registry's log: its coordinator dies, its majority is lost, or it has an old form of a schema.

use std::collections::BTreeSet;

use flowstone_client::schemas::{AlterSettings, Format, LookUpSchema, Mode, RegisterSchema, Source};
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_worlds::registry::{name_of, register};
use futures::future::{join, join_all};

use super::world::{World, error_of, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn id_keeps_its_schema_when_the_coordinator_dies_and_the_majority_is_lost() {
    let mut world = World::of(3).await;
    let addresses = [1, 2, 3].map(|id| world.running[&id].client_addr);
    let at_once = addresses.into_iter().zip(["a", "a", "b"]).map(|(ask, subject)| register(ask, subject, "Same"));
    assert_eq!(join_all(at_once).await, [1, 1, 1]);
    let topic = world.described(1, "__schemas").await;
    assert!(topic.internal && topic.partitions.len() == 1 && topic.replication_factor == 3, "{topic:?}");
    assert_eq!(world.any().delete("__schemas").await.expect_err("internal").code, ErrorCode::InternalTopic);

    let dead = world.leader(1, "__schemas", 0).await;
    let (survivor, other) = (dead % 3 + 1, (dead + 1) % 3 + 1);
    let ask = world.running[&survivor].client_addr;
    let names: Vec<String> = (0..20).map(|number| format!("R{number}")).collect();
    // The kill comes when the first of them is acknowledged, and the others are on their way.
    let kill = async {
        register(ask, &names[0], &names[0]).await;
        world.kill(dead).await;
    };
    let (ids, ()) = join(join_all(names.iter().map(|name| register(ask, name, name))), kill).await;
    assert_eq!(BTreeSet::from_iter(ids.iter().copied()), (2..=21).collect());
    // Both brokers that are left have stored this one, and so all earlier ones.
    assert_eq!(register(ask, "last", "Last").await, 22);

    world.kill(other).await;
    for topic in ["__cluster_metadata", "__schemas"] {
        let request =
            pb::RecoverPartitionRequest { topic: topic.into(), from_broker_id: survivor, ..Default::default() };
        until("the recovery", async || {
            let answered = soon("recover", world.any().admin.recover_partition(request.clone())).await;
            answered.map(drop).map_err(|status| error_of(status).to_string())
        })
        .await;
    }
    for (id, name) in ids.into_iter().zip(&names) {
        assert_eq!((name_of(ask, id).await.as_ref(), register(ask, name, name).await), (Some(name), id));
    }
    assert_eq!((register(ask, "c", "C").await, register(ask, "d", "D").await), (200_023, 200_024));
}

#[tokio::test(flavor = "multi_thread")]
async fn javas_spelling_of_maps_gets_its_own_id_and_still_finds_a_stored_short_form() {
    let text = "syntax = 'proto3'; message A { repeated TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; string key = 1; string value = 2; } message B {} }";
    let java = || Source::new(Format::Protobuf, text);
    let (registration, settings) = (|| RegisterSchema::new("a", java()), || AlterSettings::new(Some("a")));
    let world = World::of(1).await;
    let client = flowstone_client::Client::connect(&world.running[&1].client_addr.to_string()).await;
    let schemas = client.expect("connected").schemas();
    // An import stores what release 0.3.0 made of Java's spelling: `map<K, V>`, not known to be the text that was sent.
    let short =
        Source::new(Format::Protobuf, "syntax = 'proto3'; message A { map<string, string> tags = 1; message B {} }");
    let old = schemas.register(RegisterSchema::new("a", short).id(1).import(true)).await.expect("imported");
    assert!(old.source.text.contains("map<") && old.warnings.len() == 1, "{old:?}");
    schemas.alter_settings(settings().mode(Some(Mode::ReadOnly))).await.expect("altered");

    assert_eq!(schemas.look_up(LookUpSchema::new("a", java())).await.expect("found").version, old.version);
    for repeated in [registration(), registration().id(old.version.id).import(true)] {
        assert_eq!(schemas.register(repeated).await.expect("known").version, old.version);
    }
    schemas.alter_settings(settings().mode(None)).await.expect("altered");
    let new = schemas.register(registration()).await.expect("registered");
    assert!(new.version.id != old.version.id && new.source.text.contains("message TagsEntry"), "{new:?}");
}
