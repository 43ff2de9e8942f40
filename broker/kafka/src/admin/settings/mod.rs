//! Lets Kafka clients read and change the settings of topics, brokers and groups, with Kafka's names and value formats.
//!
//! | Kafka | Flowstone |
//! |---|---|
//! | topic settings | topic settings with the same names |
//! | defaults of all brokers, such as `log.retention.ms` | the cluster's topic defaults, such as `topic.retention.ms` |
//! | `num.partitions`, `default.replication.factor` | the cluster's settings with the same names |
//! | settings of share groups | the settings of queues |
//! | other broker settings | the broker's own configuration; read-only |
//! | settings that do not apply to Flowstone | stored, but without effect |
//!
//! Tools compare what they read with what they have set, as text. So the client's text is stored beside the canonical
//! value if the two differ, see [`flowstone_coordination::config::given`].

pub(super) mod alter;
mod broker_keys;
mod census;
mod changes;
pub(super) mod describe;
mod entry;
mod groups;
mod guards;
mod ignored_keys;
mod key;
mod lineage;
mod listeners;
pub(super) mod new_topic;
pub(super) mod resources;
mod stored;
mod topic_keys;
mod value;
