//! Lets Kafka clients read and change the settings of topics and brokers, with Kafka's names and value formats.
//!
//! | Kafka | Flowstone |
//! |---|---|
//! | topic settings | topic settings with the same names |
//! | defaults of all brokers, such as `log.retention.ms` | the cluster's topic defaults, such as `topic.retention.ms` |
//! | other broker settings | the broker's own configuration; read-only |
//! | settings that do not apply to Flowstone | accepted, but not stored |

pub(super) mod alter;
mod broker_keys;
pub(super) mod changes;
pub(super) mod describe;
mod entry;
mod ignored_keys;
pub(super) mod resources;
mod topic_keys;

pub(super) use topic_keys::topic_settings;
