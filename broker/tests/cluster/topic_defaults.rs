//! Tests of the cluster's defaults for topic settings, which override the configuration files of the brokers.

use flowstone_protocol::{Error, ErrorCode, pb};

use super::world::{Client, Topic, World, batch, error_of, soon, until};

const KEY: &str = "max.message.bytes";

async fn configure(client: &mut Client, set: &[(&str, &str)]) -> Result<Vec<pb::ConfigValue>, Error> {
    let set = set.iter().map(|(key, value)| pb::ConfigEntry { key: (*key).to_owned(), value: (*value).to_owned() });
    let request = pb::AlterClusterConfigRequest { set: set.collect(), ..Default::default() };
    let response = soon("alter", client.admin.alter_cluster_config(request)).await.map_err(error_of)?;
    Ok(response.into_inner().configs)
}

/// Transfers the topic's leadership to each broker in turn. Checks that each leader accepts batches of up to
/// `bytes_max` bytes. Also checks that each leader reports the cluster's configuration as the source of this limit.
async fn all_take(world: &World, topic: &Topic, bytes_max: usize) {
    for id in world.ids() {
        until("the leader follows", async || {
            // The transfer is repeated in each attempt, because the leadership returns to the preferred broker after a
            // while.
            world.hand_over(&topic.name, 0, id).await;
            let mut client = world.client(id);
            let described = client.describe(&topic.name).await.map_err(|error| error.to_string())?;
            let config = described.configs.into_iter().find(|config| config.key == KEY).expect("every key is listed");
            if (config.value.as_str(), config.source()) != (bytes_max.to_string().as_str(), pb::ConfigSource::Cluster) {
                return Err(format!("broker {id}: {config:?}"));
            }
            client.produce(topic, 0, batch(&["small"])).await.map_err(|error| error.to_string())?;
            client
                .produce(topic, 0, batch(&[&"x".repeat(bytes_max - 100)]))
                .await
                .map_err(|error| error.to_string())?;
            match client.produce(topic, 0, batch(&[&"x".repeat(bytes_max)])).await {
                Err(error) if error.code == ErrorCode::BatchTooLarge => Ok(()),
                other => Err(format!("broker {id}: {other:?}")),
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_default_overrides_broker_files() {
    // Broker 1 forms the cluster, and the others join it.
    let mut world = World::places(1).await;
    world.set(1, "topic.max.message.bytes", "1000");
    world.start(1).await;
    for id in [2, 3] {
        world.add_place(id).await;
    }
    world.set(3, "topic.max.message.bytes", "5000");
    world.start_all(&[2, 3]).await;
    let topic = world.client(3).create("orders", 1, 3).await.expect("created");
    all_take(&world, &topic, 1_000).await;

    // One request to any broker changes the limit on all of them.
    let configs = configure(&mut world.client(2), &[("topic.max.message.bytes", "3000")]).await.expect("changed");
    let told = configs.iter().find(|config| config.key == "topic.max.message.bytes").expect("every key is listed");
    assert_eq!((told.value.as_str(), told.source()), ("3000", pb::ConfigSource::Cluster));
    all_take(&world, &topic, 3_000).await;

    let own = world.client(3).describe("__cluster_metadata").await.expect("described");
    assert!(own.configs.iter().all(|config| config.source() != pb::ConfigSource::Cluster), "{:?}", own.configs);
    let refused = configure(&mut world.client(3), &[("topic.min.insync.replicas", "3")]).await.expect_err("no quorum");
    assert_eq!((refused.code, refused.topic.as_deref()), (ErrorCode::InvalidConfig, Some("orders")), "{refused}");
}
