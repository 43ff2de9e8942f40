//! Reads configuration values from the file, the environment and the command line, and reports the source of each
//! value.

use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_coordination::config::topic::{self, TOPIC_KEYS, TopicOverrides};
use flowstone_coordination::config::units::did_you_mean;

use super::archive::ArchiveConfig;
use super::file::read_file;
use super::http::HttpConfig;
use super::keys::KEYS;
use super::machine::Machine;
use super::origin::{ConfigError, Explained, Origin};
use super::paths::data_dir_warning;
use super::settings::{
    Addresses, ClusterConfig, Config, GroupConfig, HistoryConfig, KafkaConfig, KeyIndexConfig, LimitsConfig,
    LocalSocket, LogConfig, NodeConfig, OidcConfig, ProducerConfig, QueuesConfig, SecurityConfig, StorageConfig,
    TlsConfig, TransactionConfig, UpgradeConfig,
};

/// Prefix of environment variables that set configuration keys. After the prefix, `__` must separate the section from
/// the key, as in `FLOWSTONE_NODE__DATA_DIR`.
const ENV_PREFIX: &str = "FLOWSTONE_";

impl Config {
    /// Loads a configuration. Later sources override earlier ones: the defaults, the TOML file (if any), the
    /// environment variables (pass `std::env::vars()`), and `sets`, which are texts of the form `key=value` from the
    /// option `--set`.
    ///
    /// # Errors
    /// Fails at the first invalid setting. The error says where the setting came from and what a valid one looks like.
    pub fn load(
        file: Option<&Path>,
        env: impl IntoIterator<Item = (String, String)>,
        sets: &[String],
    ) -> Result<Config, ConfigError> {
        Self::load_with_warnings(file, env, sets).map(|(config, _)| config)
    }

    /// Loads a configuration like [`Config::load`]. Also returns a warning for each setting that is accepted, but is
    /// probably a mistake.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_with_warnings(
        file: Option<&Path>,
        env: impl IntoIterator<Item = (String, String)>,
        sets: &[String],
    ) -> Result<(Config, Vec<String>), ConfigError> {
        let mut config = Config::built_in();
        let mut warnings = Vec::new();
        if let Some(path) = file {
            for (key, value) in read_file(path)? {
                match value {
                    Some(value) => config.set(&key, &value, Origin::File(path.to_owned()))?,
                    None if is_section(&key) => {}
                    None => warnings.push(format!(
                        "the empty section `[{key}]` in {} is unknown and has no effect; `flowstone config explain` \
                         lists all keys",
                        path.display()
                    )),
                }
            }
        }
        for (name, value) in env {
            if let Some(key) = env_key(&name) {
                let key = key_of_env(&key).unwrap_or(key);
                config.set(&key, &value, Origin::Env(name))?;
            } else if let Some(meant) = env_name_meant(&name) {
                warnings.push(format!("the variable {name} has no effect; did you mean {meant}?"));
            }
        }
        for assignment in sets {
            let Some((key, value)) = assignment.split_once('=') else {
                return Err(ConfigError::Invalid {
                    key: assignment.clone(),
                    value: String::new(),
                    origin: Origin::Set,
                    reason: "write --set section.key=value".to_owned(),
                });
            };
            config.set(key.trim(), value.trim(), Origin::Set)?;
        }
        config.check()?;
        warnings.extend(data_dir_warning(&config.node.data_dir));
        warnings.extend(config.shared_bucket_warning());
        Ok((config, warnings))
    }

    /// Returns the configuration for a single broker that only this machine can reach. Its gRPC server for clients uses
    /// `port`. The server for other brokers uses the next port, and the one for probes and metrics the port after that.
    /// With port 0, the system chooses each port.
    pub fn dev(data_dir: impl Into<PathBuf>, port: u16) -> Config {
        let mut config = Config::built_in();
        let at = |ahead: u16| format!("127.0.0.1:{}", if port == 0 { 0 } else { port.saturating_add(ahead) });
        config.node.data_dir = data_dir.into();
        config.listen = Addresses { client: at(0), peer: at(1), admin: at(2) };
        config.cluster.dense_offsets = Some(true);
        config.undelete.window = Duration::ZERO;
        config.group.initial_delay = Duration::ZERO;
        for key in [
            "node.data_dir",
            "listen.client",
            "listen.peer",
            "listen.admin",
            "cluster.dense_offsets",
            "cluster.undelete_window",
            "group.initial_delay",
        ] {
            config.origins.push((key.to_owned(), Origin::Program));
        }
        config
    }

    /// Sets one configuration key to a value, like the option `--set`. For programs that embed a broker.
    ///
    /// # Errors
    /// If the key does not exist, or the value is not valid for it.
    pub fn set_key(&mut self, key: &str, value: &str) -> Result<(), ConfigError> {
        self.set(key, value, Origin::Program)
    }

    /// Returns every configuration key, its effective value and the source of that value, in the order of
    /// `docs/reference/configuration.md`.
    pub fn explain(&self) -> Vec<Explained> {
        let origin = |key: &str| {
            self.origins.iter().rev().find(|(known, _)| known == key).map_or(Origin::Default, |(_, o)| o.clone())
        };
        let fixed = KEYS.iter().map(|key| Explained {
            key: key.name.to_owned(),
            value: (key.show)(self),
            origin: origin(key.name),
        });
        let topics = topic::inheritable_keys().map(|key| {
            let name = format!("topic.{}", key.name);
            let value = self.topic.get(key.name).map_or(key.default, String::as_str).to_owned();
            let origin = origin(&name);
            Explained { key: name, value, origin }
        });
        fixed.chain(topics).collect()
    }

    /// Returns the default configuration. The values are parsed from the table [`KEYS`], so they cannot differ from the
    /// documented defaults.
    pub(super) fn built_in() -> Config {
        let mut config = Config {
            node: NodeConfig::default(),
            listen: Addresses::default(),
            local_socket: LocalSocket::InDataDir,
            advertise: Addresses::default(),
            kafka: KafkaConfig::default(),
            http: HttpConfig::default(),
            history: HistoryConfig::default(),
            archive: ArchiveConfig::default(),
            parcels: Default::default(),
            key_index: KeyIndexConfig::default(),
            queues: QueuesConfig::default(),
            cluster: ClusterConfig::default(),
            upgrade: UpgradeConfig::default(),
            undelete: Default::default(),
            security: SecurityConfig::default(),
            tls: TlsConfig::default(),
            oidc: OidcConfig::default(),
            storage: StorageConfig::default(),
            limits: LimitsConfig::default(),
            group: GroupConfig::default(),
            transaction: TransactionConfig::default(),
            producer: ProducerConfig::default(),
            topic: TopicOverrides::default(),
            log: LogConfig::default(),
            origins: Vec::new(),
            machine: Machine::UNKNOWN,
        };
        for key in KEYS {
            if let Err(reason) = (key.set)(&mut config, key.default) {
                unreachable!("the default of {} is malformed: {reason}", key.name);
            }
        }
        config
    }

    fn set(&mut self, key: &str, value: &str, origin: Origin) -> Result<(), ConfigError> {
        let invalid = |reason: String, origin: Origin| ConfigError::Invalid {
            key: key.to_owned(),
            value: value.to_owned(),
            origin,
            reason,
        };
        if let Some(topic_key) = key.strip_prefix("topic.").and_then(topic::topic_key) {
            match topic::canonical_value(topic_key.name, value) {
                Ok(canonical) => self.topic.insert(topic_key.name.to_owned(), canonical),
                Err(error) => return Err(invalid(error.message, origin)),
            };
        } else if let Some(known) = KEYS.iter().find(|known| known.name == key) {
            (known.set)(self, value).map_err(|reason| invalid(reason, origin.clone()))?;
        } else {
            let topics: Vec<String> = TOPIC_KEYS.iter().map(|key| format!("topic.{}", key.name)).collect();
            let names = KEYS.iter().map(|key| key.name).chain(topics.iter().map(String::as_str));
            let suggestion = did_you_mean(key, names).map(str::to_owned);
            return Err(ConfigError::UnknownKey { key: key.to_owned(), origin, suggestion });
        }
        self.origins.push((key.to_owned(), origin));
        Ok(())
    }

    /// Returns whether `key` was set explicitly, in a configuration source or by the program that embeds the broker.
    pub(super) fn is_set(&self, key: &str) -> bool {
        let differs = || KEYS.iter().any(|known| known.name == key && (known.show)(self) != known.default);
        self.origins.iter().any(|(known, _)| known == key) || differs()
    }
}

/// Converts the name of an environment variable to a key, such as `FLOWSTONE_NODE__DATA_DIR` to `node.data_dir`.
/// Returns `None` for variables that do not set a key.
fn env_key(name: &str) -> Option<String> {
    let rest = name.strip_prefix(ENV_PREFIX)?;
    let (section, key) = rest.split_once("__")?;
    Some(format!("{}.{}", section.to_ascii_lowercase(), key.to_ascii_lowercase()))
}

/// Restores the dots in a key taken from an environment variable: `topic.retention_ms` becomes `topic.retention.ms`.
/// Returns `None` if there is no such key.
fn key_of_env(key: &str) -> Option<String> {
    let plain = |name: &str| name.replace('.', "_");
    let wanted = plain(key);
    key_names().find(|known| plain(known) == wanted)
}

/// Returns the right name of a variable that has `_` instead of `__` after its section, such as
/// `FLOWSTONE_NODE_DATA_DIR`. Returns `None` for any other variable.
fn env_name_meant(name: &str) -> Option<String> {
    let key = key_of_env(&name.strip_prefix(ENV_PREFIX)?.to_ascii_lowercase())?;
    Some(format!("{ENV_PREFIX}{}", key.replacen('.', "__", 1).replace('.', "_").to_ascii_uppercase()))
}

/// Returns the names of all keys, as `section.key`.
fn key_names() -> impl Iterator<Item = String> {
    let fixed = KEYS.iter().map(|known| known.name.to_owned());
    fixed.chain(TOPIC_KEYS.iter().map(|known| format!("topic.{}", known.name)))
}

/// Returns whether a section with this name has any keys.
fn is_section(name: &str) -> bool {
    key_names().any(|key| key.strip_prefix(name).is_some_and(|rest| rest.starts_with('.')))
}
