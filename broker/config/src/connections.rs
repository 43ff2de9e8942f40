//! Derives the limits on connections from the configuration and the machine, and divides the process's open files.
//!
//! ```text
//!   |---- logs and journal ----|---- connections of clients ----|- reserve -|
//!     a half, at least a quarter   shared by all listeners        other brokers, the admin port, the archive
//! ```
//!
//! Clients get more than the rest of the second half only if a limit that is set, or the minimum of `auto`, needs it.

use std::fmt;

use super::settings::{Config, LimitsConfig};

/// Value of a limit's field that stands for `auto`.
pub(super) const AUTO: usize = 0;
/// Memory of the machine for each connection that `auto` allows. An idle connection takes a third of it at most.
const MEMORY_PER_CONNECTION: u64 = 100 << 10;
/// Memory of the machine for each gRPC connection that has not logged in. It can hold a quarter of it in one frame.
const MEMORY_PER_GRPC_LOGIN: u64 = 4 << 20;
/// With `auto`, one address leaves one in this many of a listener's connections to other addresses.
const KEPT_FOR_OTHERS: usize = 32;
/// Maximum number of open files that is divided.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// A key that limits connections, with the lowest value of its `auto`.
#[derive(Clone, Copy)]
struct LimitKey(&'static str, usize);

const GRPC: LimitKey = LimitKey("limits.connections", 1024);
const GRPC_PER_ADDRESS: LimitKey = LimitKey("limits.connections_per_address", 512);
const KAFKA: LimitKey = LimitKey("limits.kafka_connections", 8192);
const KAFKA_PER_ADDRESS: LimitKey = LimitKey("limits.kafka_connections_per_address", 4096);
const HTTP: LimitKey = LimitKey("limits.http_connections", 4096);
const SHARED: LimitKey = LimitKey("limits.open_files", 0);

/// The resources that a broker's process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine {
    memory_bytes: Option<u64>,
    open_files: u64,
}

impl Machine {
    /// A machine on which every `auto` has its lowest value.
    pub(super) const UNKNOWN: Self = Self::new(None, u64::MAX);

    /// Describes a machine by its memory, if that is known, and by the process's limit on open files.
    pub const fn new(memory_bytes: Option<u64>, open_files: u64) -> Self {
        Self { memory_bytes, open_files }
    }

    /// Returns how many times `bytes` fit into the memory; 0 if the memory is unknown.
    fn memory_in(self, bytes: u64) -> usize {
        self.memory_bytes.map_or(0, |memory| usize::try_from(memory / bytes).unwrap_or(usize::MAX))
    }
}

/// Where the value of a limit on connections came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LimitSource {
    /// The configuration has a number.
    Set,
    /// The memory of the machine or of the process's control group.
    Memory,
    /// The process's limit on open files.
    OpenFiles,
    /// The lowest value of `auto`. The machine suggests no higher one.
    Minimum,
    /// The value of this other key.
    Key(&'static str),
}

impl fmt::Display for LimitSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set => f.write_str("set"),
            Self::Memory => f.write_str("from the memory"),
            Self::OpenFiles => f.write_str("from the limit on open files"),
            Self::Minimum => f.write_str("the minimum of `auto`"),
            Self::Key(key) => write!(f, "from `{key}`"),
        }
    }
}

/// A limit on connections as the broker applies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionLimit {
    /// Name of the configuration key.
    pub key: &'static str,
    /// Maximum number of connections.
    pub value: usize,
    /// Where the value came from.
    pub source: LimitSource,
    /// The key to change for a higher value. It differs from `key` if this limit follows another one.
    raised_by: &'static str,
}

impl ConnectionLimit {
    /// Returns how an operator raises this limit.
    pub fn remedy(&self) -> String {
        let key = self.raised_by;
        let how = match self.source {
            LimitSource::Set => format!("raise `{key}` or set it to `auto`"),
            LimitSource::Memory => format!("give the broker more memory or set `{key}` to a higher number"),
            LimitSource::OpenFiles => {
                "raise the hard limit on open files (`LimitNOFILE=`, `ulimit -Hn`) and `limits.open_files`".to_owned()
            }
            LimitSource::Minimum => format!("set `{key}` to a higher number"),
            LimitSource::Key(_) => format!("raise `{key}`"),
        };
        format!("{how}, and restart the broker")
    }
}

impl fmt::Display for ConnectionLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.value, self.source)
    }
}

/// The limits on the connections of one protocol's listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerLimits {
    /// Limit on all connections.
    pub total: ConnectionLimit,
    /// Limit on the connections from one IP address.
    pub per_address: ConnectionLimit,
    /// Maximum number of connections that have yet to log in, where clients must do so.
    pub logins: usize,
}

impl ListenerLimits {
    fn new(total: ConnectionLimit, per_address: ConnectionLimit) -> Self {
        Self { total, per_address, logins: total.value.div_ceil(4) }
    }

    /// Returns the limits of the listener for other brokers: those of gRPC clients, with at least `total_min`
    /// connections, and `more_per_address` further ones from each address. They do not follow the machine, because
    /// these connections use the reserve of open files.
    pub fn of_peers(limits: &LimitsConfig, total_min: usize, more_per_address: usize) -> Self {
        let set_or_minimum = |LimitKey(key, minimum): LimitKey, set: usize| match set {
            AUTO => ConnectionLimit { key, value: minimum, source: LimitSource::Minimum, raised_by: key },
            value => ConnectionLimit { key, value, source: LimitSource::Key(key), raised_by: key },
        };
        let total = set_or_minimum(GRPC, limits.connections);
        let per_address = set_or_minimum(GRPC_PER_ADDRESS, limits.connections_per_address);
        Self::new(
            ConnectionLimit { value: total.value.max(total_min), ..total },
            ConnectionLimit { value: per_address.value.saturating_add(more_per_address), ..per_address },
        )
    }
}

/// All limits on the connections of clients, and the division of the open files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionLimits {
    /// Limits of `listen.client`.
    pub grpc: ListenerLimits,
    /// Limits of `listen.kafka`.
    pub kafka: ListenerLimits,
    /// Limits of `listen.http`. One address may have all connections, because it may be a proxy's.
    pub http: ListenerLimits,
    /// Limit on the connections of these listeners together.
    pub shared: ConnectionLimit,
    /// Number of connections that each protocol gets even if `shared` is reached. They come from the reserve. With them
    /// an operator can ask for the cluster's health while the clients of another protocol have all other connections.
    pub guaranteed: usize,
    /// Number of files that logs and the journal may keep open.
    pub log_files: usize,
}

impl ConnectionLimits {
    /// Returns the limits of the five keys that may be `auto`.
    pub fn keys(&self) -> [ConnectionLimit; 5] {
        [self.grpc.total, self.grpc.per_address, self.kafka.total, self.kafka.per_address, self.http.total]
    }
}

impl Config {
    /// Makes the limits that are `auto` follow `machine`. A broker calls this when it starts.
    pub fn fit_to(&mut self, machine: Machine) {
        self.machine = machine;
    }

    /// Returns the limits on connections. Before [`Config::fit_to`], each `auto` has its lowest value.
    pub fn connection_limits(&self) -> ConnectionLimits {
        let files = self.machine.open_files.min(OPEN_FILES_MAX) as usize;
        let reserve = (files / 32).max((files / 4).min(256));
        let (by_files, by_memory) = (files / 2 - reserve, self.machine.memory_in(MEMORY_PER_CONNECTION));
        let of_machine =
            if by_memory < by_files { (by_memory, LimitSource::Memory) } else { (by_files, LimitSource::OpenFiles) };
        let listener = |total: ConnectionLimit, key: LimitKey, set: usize| {
            let source = if total.source == LimitSource::Set { LimitSource::Key(total.key) } else { total.source };
            let per_address = limit(key, set, (total.value - total.value / KEPT_FOR_OTHERS, source));
            let raised_by = if set == AUTO { total.key } else { per_address.key };
            ListenerLimits::new(total, ConnectionLimit { raised_by, ..per_address })
        };
        let (grpc, kafka) = (self.limits.connections, self.kafka.connections);
        let mut grpc = listener(limit(GRPC, grpc, of_machine), GRPC_PER_ADDRESS, self.limits.connections_per_address);
        if grpc.total.source != LimitSource::Set {
            grpc.logins = grpc.logins.min(self.machine.memory_in(MEMORY_PER_GRPC_LOGIN)).max(GRPC.1 / 4);
        }
        let kafka = listener(limit(KAFKA, kafka, of_machine), KAFKA_PER_ADDRESS, self.kafka.connections_per_address);
        let http = limit(HTTP, self.http.connections, of_machine);

        let in_use =
            [(grpc.total, true), (kafka.total, !self.kafka.listen.is_empty()), (http, !self.http.listen.is_empty())];
        let (mut all_set, mut highest) = (0_usize, 0);
        for (total, _) in in_use.into_iter().filter(|(_, is_used)| *is_used) {
            all_set = all_set.saturating_add(if total.source == LimitSource::Set { total.value } else { 0 });
            highest = highest.max(total.value);
        }
        let shared = all_set.max(highest).clamp(by_files, files - files / 4 - reserve);
        ConnectionLimits {
            grpc,
            kafka,
            http: ListenerLimits::new(http, http),
            shared: limit(SHARED, AUTO, (shared, LimitSource::OpenFiles)),
            guaranteed: reserve / 16,
            log_files: files - reserve - shared,
        }
    }
}

/// Returns the limit of a key whose field has the value `set`. `derived` is what `auto` would be without its minimum.
fn limit(LimitKey(key, minimum): LimitKey, set: usize, derived: (usize, LimitSource)) -> ConnectionLimit {
    let (value, source) = match set {
        AUTO if derived.0 < minimum => (minimum, LimitSource::Minimum),
        AUTO => derived,
        set => (set, LimitSource::Set),
    };
    ConnectionLimit { key, value, source, raised_by: key }
}

#[cfg(test)]
mod tests {
    use super::LimitSource::{Key, Memory, Minimum, OpenFiles, Set};
    use super::*;

    const GIB: u64 = 1 << 30;

    fn limits(memory: Option<u64>, files: u64, sets: &[(&str, &str)]) -> ConnectionLimits {
        let mut config = Config::built_in();
        for (key, value) in [("listen.kafka", "127.0.0.1:9092")].iter().chain(sets) {
            config.set_key(key, value).expect("a valid key");
        }
        config.fit_to(Machine::new(memory, files));
        config.connection_limits()
    }

    fn values(limits: &ConnectionLimits) -> [(usize, LimitSource); 5] {
        limits.keys().map(|limit| (limit.value, limit.source))
    }

    #[test]
    fn auto_follows_the_scarcer_of_memory_and_open_files() {
        let ordinary = limits(Some(6 * GIB), 524_288, &[]);
        assert_eq!(values(&ordinary), [62_914, 60_948, 62_914, 60_948, 62_914].map(|value| (value, Memory)));
        assert_eq!((ordinary.grpc.logins, ordinary.kafka.logins), (1536, 15_729));
        let few_files = limits(Some(6 * GIB), 20_000, &[]);
        assert_eq!(values(&few_files), [9375, 9083, 9375, 9083, 9375].map(|value| (value, OpenFiles)));
        assert_eq!((few_files.shared.value, few_files.log_files), (9375, 10_000));
    }

    #[test]
    fn small_or_unknown_machine_gets_the_limits_of_earlier_releases() {
        for (memory, files) in [(Some(32 << 20), 1 << 20), (Some(64 * GIB), 1024), (None, u64::MAX)] {
            let limits = limits(memory, files, &[]);
            for (limit, earlier) in limits.keys().into_iter().zip([1024, 512, 8192, 4096, 4096]) {
                assert!((earlier..2 * earlier).contains(&limit.value) && limit.source == Minimum, "{limit:?}");
            }
            assert_eq!(limits.grpc.logins, 256);
        }
    }

    #[test]
    fn set_limits_stay_and_take_files_from_the_logs() {
        let sets = [
            ("limits.connections", "6400"),
            ("limits.kafka_connections", "6000"),
            ("limits.kafka_connections_per_address", "7"),
            ("limits.http_connections", "50000"),
        ];
        let limits = limits(Some(GIB), 20_000, &sets);
        assert_eq!(values(&limits), [(6400, Set), (6200, Key(GRPC.0)), (6000, Set), (7, Set), (50_000, Set)]);
        assert_eq!((limits.shared.value, limits.log_files), (12_400, 6975), "HTTP has no listener");
        assert_eq!(limits.grpc.logins, 1600);
        assert!(limits.grpc.per_address.remedy().starts_with("raise `limits.connections`,"));
    }

    #[test]
    fn clients_never_get_the_files_of_logs_or_the_reserve() {
        let most = usize::MAX.to_string();
        for files in (0..300).chain([1024, 4096, 65_535, 1 << 20]) {
            for sets in [&[][..], &[("limits.connections", &*most), ("limits.kafka_connections", &*most)]] {
                let ConnectionLimits { shared, guaranteed, log_files, .. } = limits(Some(64 * GIB), files, sets);
                let (files, used) = (files as usize, shared.value + 3 * guaranteed + log_files);
                assert!(log_files >= files / 4 && used + files / 40 <= files, "{files}: {shared}, {log_files}");
            }
        }
    }

    #[test]
    fn limit_is_auto_or_a_number_above_zero() {
        let mut config = Config::built_in();
        for key in config.connection_limits().keys().map(|limit| limit.key) {
            for value in ["17", "auto"] {
                config.set_key(key, value).expect("valid");
                assert!(config.explain().iter().any(|row| row.key == key && row.value == value), "{key}");
            }
            for value in ["0", "-1", "many"] {
                assert!(config.set_key(key, value).expect_err(value).to_string().contains("auto or"));
            }
        }
    }
}
