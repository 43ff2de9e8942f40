//! Configuration of the broker. [`Config::load`] reads it, and [`KEYS`] lists its keys.

pub use flowstone_broker_config::{
    Addresses, ArchiveConfig, ClusterConfig, Config, ConfigError, ConnectionLimit, ConnectionLimits, Explained,
    GroupConfig, HistoryConfig, HttpConfig, KEYS, KafkaAddress, KafkaConfig, Key, KeyIndexConfig, LimitSource,
    LimitsConfig, ListenerLimits, LocalSocket, LogConfig, LogFormat, Machine, Network, NodeConfig, OidcConfig, Origin,
    ParcelsConfig, ProducerConfig, SecurityConfig, StorageConfig, TlsConfig, TlsMode, TransactionConfig, UpgradeConfig,
    WebAddress, data_dir_warning, expand_home, resolve_data_dir,
};

/// Returns the resources that a broker with `config` would find if this process started it. See [`Config::fit_to`].
pub fn this_machine(config: &Config) -> Machine {
    flowstone_broker_net::sockets::machine::read(config.limits.open_files)
}
