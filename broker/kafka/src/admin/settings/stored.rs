//! Finds the values that are stored for a setting of a topic or a broker, including those that it inherits.

use flowstone_coordination::config::cluster::ClusterConfig;
use flowstone_coordination::config::given;
use flowstone_coordination::config::topic::TopicOverrides;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::BrokerId;

use super::key::{Key, Place};

/// The stored settings that apply to one resource.
pub(super) struct Stored {
    pub(super) place: Place,
    /// The topic's own settings; empty for other resources.
    pub(super) topic: TopicOverrides,
    pub(super) cluster: ClusterConfig,
    /// The broker that serves the request. As in Kafka, a topic shows this broker's settings as inherited.
    pub(super) broker: BrokerId,
}

impl Stored {
    /// Returns the settings of a broker, of the cluster, or of a topic that has none of its own.
    pub(super) fn new(place: Place, cluster: ClusterConfig, broker: BrokerId) -> Self {
        Self { place, topic: TopicOverrides::new(), cluster, broker }
    }

    pub(super) fn of_topic(topic: &Topic, cluster: ClusterConfig, broker: BrokerId) -> Self {
        let cluster = if topic.internal { ClusterConfig::default() } else { cluster };
        Self { place: Place::Topic, topic: topic.overrides.clone(), cluster, broker }
    }

    /// Returns each place that sets `key`, with its text, highest precedence first.
    pub(super) fn values(&self, key: &Key) -> impl Iterator<Item = (Place, &str)> {
        let places = [Place::Topic, Place::Broker(self.broker), Place::Cluster];
        places.into_iter().skip_while(|place| *place != self.place).filter_map(move |place| {
            let settings = if place == Place::Topic { &self.topic } else { self.cluster.settings() };
            let text = key.read_name(place).and_then(|name| given::text(settings, &name));
            let dormant = || settings.get(&key.dormant_key(place)?).map(String::as_str);
            Some((place, text.or_else(dormant)?))
        })
    }
}
