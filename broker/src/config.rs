//! Configuration of the broker. [`Config::load`] reads it, and [`KEYS`] lists its keys.

pub use flowstone_broker_config::{
    Addresses, ArchiveConfig, ClusterConfig, Config, ConfigError, Explained, GroupConfig, HistoryConfig, HttpConfig,
    KEYS, KafkaAddress, KafkaConfig, Key, KeyIndexConfig, LimitsConfig, LocalSocket, LogConfig, LogFormat, NEW_KEYS,
    Network, NodeConfig, OidcConfig, Origin, ProducerConfig, SecurityConfig, StorageConfig, TlsConfig, TlsMode,
    TransactionConfig, UpgradeConfig, WebAddress, data_dir_warning, expand_home, resolve_data_dir,
};
