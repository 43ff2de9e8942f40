//! Configuration of the broker. Later sources override earlier ones: defaults, a TOML file, variables
//! `FLOWSTONE_SECTION__KEY` of the environment, and `--set section.key=value`. [`Config::explain`] shows the source of
//! each value.
//!
//! Every key is one row of [`KEYS`], with its name, first version, default, description, parser and formatter. The
//! reference in `docs/reference/configuration.md` is generated from this table.

#![forbid(unsafe_code)]

mod archive;
mod check;
mod check_archive;
mod check_parcels;
mod check_security;
mod clock;
mod connections;
mod file;
mod http;
mod kafka_addresses;
mod keys;
mod machine;
mod origin;
mod parcels;
mod paths;
mod settings;
mod sources;
mod syntax;
#[cfg(test)]
mod tests;
mod tls_files;
mod values;
mod windows;

pub use self::archive::ArchiveConfig;
pub use self::check_security::is_off_loopback;
pub use self::clock::now;
pub use self::connections::{ConnectionLimit, ConnectionLimits, LimitSource, ListenerLimits};
pub use self::http::{HttpConfig, Network, WebAddress};
pub use self::keys::{KEYS, Key};
pub use self::machine::Machine;
pub use self::origin::{ConfigError, Explained, Origin};
pub use self::parcels::ParcelsConfig;
pub use self::paths::{data_dir_warning, expand_home, resolve_data_dir};
pub use self::settings::{
    Addresses, ClusterConfig, Config, GroupConfig, HistoryConfig, KafkaAddress, KafkaConfig, KeyIndexConfig,
    LimitsConfig, LocalSocket, LogConfig, LogFormat, NodeConfig, OidcConfig, ProducerConfig, QueuesConfig,
    SecurityConfig, StorageConfig, TlsConfig, TlsMode, TransactionConfig, UpgradeConfig,
};
pub use self::syntax::split_address;
pub use self::tls_files::{TlsFiles, TlsMaterial};
