//! Tests of the settings of parcels.

use super::commands::{AlterClusterConfig, AlterTopic, MetadataCommand};
use super::testing::Cluster;
use crate::access::Authority;
use crate::config::parcels::{REPLICATION, uses_parcels};

/// Sets the keys in `settings`, as `key=value key=value`, for a topic or else for the cluster. Returns the refusal.
fn refusal(cluster: &mut Cluster, topic: Option<&str>, settings: &str) -> Option<String> {
    let pairs = settings.split(' ').filter_map(|setting| setting.split_once('='));
    let (set, unset) = (pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(), Vec::new());
    let command = match topic.map(str::to_owned) {
        Some(name) => {
            MetadataCommand::AlterTopic(AlterTopic { name, set, unset, partitions: 0, seed: 1, validate_only: false })
        }
        None => {
            let authority = Authority::Local;
            MetadataCommand::AlterClusterConfig(AlterClusterConfig { set, unset, authority, validate_only: false })
        }
    };
    cluster.run(command).err().map(|error| error.message)
}

#[test]
fn settings_are_checked() {
    let cluster = &mut Cluster::of(1);
    cluster.create("t", 1, 1);
    for (topic, settings, cause) in [
        (Some("t"), "flowstone.replication=s3", "direct, bucket"),
        (Some("__consumer_offsets"), "flowstone.replication=bucket", "`__consumer_offsets`"),
        (None, "topic.flowstone.replication=bucket", "cannot be a default"),
        (None, "parcels.gather=0s", "at least 1ms"),
        (None, "parcels.gather=501ms", "at least twice"),
        (None, "parcels.deadline=499ms", "at least twice"),
        (None, "parcels.deadline=61s", "at most 1m"),
    ] {
        let why = refusal(cluster, topic, settings).unwrap_or_default();
        assert!(why.contains(cause), "{settings}: {why}");
    }
    assert_eq!(refusal(cluster, None, "parcels.gather=2s parcels.deadline=4s"), None);
    assert_eq!(cluster.table().config().parcel_times().gather.as_secs(), 2);
    assert!(!uses_parcels(&cluster.topic("t").overrides));
    assert_eq!(refusal(cluster, Some("t"), &format!("{REPLICATION}=Bucket")), None);
    assert!(uses_parcels(&cluster.topic("t").overrides));
}
