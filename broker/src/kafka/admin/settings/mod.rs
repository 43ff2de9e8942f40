//! Settings of topics and brokers, under Kafka's names and in Kafka's form.
//!
//! | Kafka | Flowstone |
//! |---|---|
//! | settings of a topic | the same, under the same names |
//! | defaults of all brokers, such as `log.retention.ms` | the cluster's defaults for topics, `topic.retention.ms` |
//! | other settings of a broker | the broker's own configuration; read-only |
//! | settings that have no meaning here | accepted, but not stored |

pub(super) mod alter;
mod broker_keys;
pub(super) mod changes;
pub(super) mod describe;
mod entry;
mod ignored_keys;
pub(super) mod resources;
mod topic_keys;

pub(super) use topic_keys::topic_settings;
