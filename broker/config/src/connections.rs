//! Derives the limits on connections from the configuration and the machine, and divides the process's open files.
//!
//! ```text
//!   |---- logs and journal ----|---- connections of clients ----|- reserve -|
//!     a half, at least a quarter   shared by all listeners        other brokers, the admin port, the archive
//! ```
//!
//! Clients get more than the rest of the second half only if the limits that are set, or the minimums of `auto`, need
//! it. Of their part, each protocol keeps its minimum. The spare connections go to the clients that come first.

use std::fmt;

use flowstone_coordination::limits::{Limit, LimitOverrides};

use super::machine::Machine;
use super::settings::{Config, LimitsConfig};

/// Value of a limit's field that stands for `auto`.
pub(super) const AUTO: usize = 0;
/// Memory of the machine for each connection that `auto` allows. An idle connection takes a third of it at most.
const MEMORY_PER_CONNECTION: u64 = 100 << 10;
/// Memory of the machine for each gRPC connection that has not logged in. It can hold a quarter of it in one frame.
const MEMORY_PER_GRPC_LOGIN: u64 = 4 << 20;
/// With `auto`, one address leaves one in this many of a listener's connections to other addresses.
const KEPT_FOR_OTHERS: usize = 64;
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
    /// A setting of the cluster, which overrides the broker's configuration.
    Cluster,
}

impl fmt::Display for LimitSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set => f.write_str("set"),
            Self::Cluster => f.write_str("set for the cluster"),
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
    /// Returns this limit with the cluster's value; `None` if the cluster does not set it.
    fn of_cluster(self, overrides: &LimitOverrides) -> Option<Self> {
        let value = overrides.or(Limit::set_by(self.key)?, AUTO);
        (value != AUTO).then_some(Self { value, source: LimitSource::Cluster, raised_by: self.key, ..self })
    }

    /// Returns how an operator raises this limit.
    pub fn remedy(&self) -> String {
        let key = self.raised_by;
        let how = match self.source {
            LimitSource::Cluster => return format!("raise `{key}` with `flowstone cluster config set`"),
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

    /// Returns these limits as the cluster's settings change them.
    #[must_use]
    pub fn under(mut self, overrides: &LimitOverrides) -> Self {
        if let Some(total) = self.total.of_cluster(overrides) {
            if self.per_address.raised_by == total.key {
                let value = (total.value - total.value / KEPT_FOR_OTHERS).max(self.per_address.value);
                self.per_address = ConnectionLimit { value, key: self.per_address.key, ..total };
            }
            // Waiting logins take memory, so they grow only to what every machine allows.
            self.logins = self.logins.max(total.value.min(GRPC.1).div_ceil(4));
            self.total = total;
        }
        self.per_address = self.per_address.of_cluster(overrides).unwrap_or(self.per_address);
        self
    }

    /// Returns the total limit, and the limit per address unless that follows from the total.
    pub fn independent(self) -> impl Iterator<Item = ConnectionLimit> {
        let is_own = self.per_address.raised_by != self.total.key;
        std::iter::once(self.total).chain(is_own.then_some(self.per_address))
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
    /// The parts of `shared` that only gRPC, only Kafka's protocol and only HTTP may use; 0 without a listener.
    pub kept: [usize; 3],
    /// Number of files that logs and the journal may keep open.
    pub log_files: usize,
}

impl ConnectionLimits {
    /// Returns the limits of the five keys that may be `auto`.
    pub fn keys(&self) -> [ConnectionLimit; 5] {
        [self.grpc.total, self.grpc.per_address, self.kafka.total, self.kafka.per_address, self.http.total]
    }

    /// Returns the part of `shared` that any protocol may use.
    pub fn spare(&self) -> usize {
        self.shared.value - self.kept.iter().sum::<usize>()
    }

    /// Returns a warning for each limit of a listener that is set higher than the open files allow.
    pub fn warnings(&self) -> Vec<String> {
        let totals = [self.grpc.total, self.kafka.total, self.http.total].into_iter().zip(self.kept);
        let warning = |(ConnectionLimit { key, value, .. }, kept): (ConnectionLimit, usize)| {
            let (allowed, remedy) = (kept + self.spare(), self.shared.remedy());
            (kept > 0 && value > allowed)
                .then(|| format!("`{key}` is {value}, but the open files allow {allowed} connections; {remedy}"))
        };
        totals.filter_map(warning).collect()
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
        let protocols = [
            (GRPC, self.limits.connections, true),
            (KAFKA, self.kafka.connections, !self.kafka.listen.is_empty()),
            (HTTP, self.http.connections, !self.http.listen.is_empty()),
        ];
        let (shared, kept) = divide(protocols, by_files, files - files / 4 - reserve);
        let spare = shared - kept.iter().sum::<usize>();
        let [grpc, kafka, http] = [0, 1, 2].map(|at: usize| {
            let (key, set, is_used) = protocols[at];
            let (total, allowed) = (limit(key, set, of_machine), kept[at] + spare);
            if is_used && set == AUTO && allowed < total.value {
                ConnectionLimit { value: allowed, source: LimitSource::OpenFiles, ..total }
            } else {
                total
            }
        });
        let mut grpc = listener(grpc, GRPC_PER_ADDRESS, self.limits.connections_per_address);
        if grpc.total.source != LimitSource::Set {
            grpc.logins = grpc.logins.min(self.machine.memory_in(MEMORY_PER_GRPC_LOGIN)).max(GRPC.1 / 4);
        }
        ConnectionLimits {
            grpc,
            kafka: listener(kafka, KAFKA_PER_ADDRESS, self.kafka.connections_per_address),
            http: ListenerLimits::new(http, http),
            shared: limit(SHARED, AUTO, (shared, LimitSource::OpenFiles)),
            kept,
            log_files: files - reserve - shared,
        }
    }
}

/// Returns the number of connections of all protocols together, between `usual` and `most`, and how many of them each
/// protocol keeps. A protocol is given by its key, the value of that key's field, and whether it has a listener.
fn divide(protocols: [(LimitKey, usize, bool); 3], usual: usize, most: usize) -> (usize, [usize; 3]) {
    let (mut wanted, mut minimums) = (0_usize, [0_usize; 3]);
    for (at, (LimitKey(_, minimum), set, is_used)) in protocols.into_iter().enumerate() {
        if is_used {
            let own = if set == AUTO { minimum } else { set };
            wanted = wanted.saturating_add(own);
            minimums[at] = own.min(minimum);
        }
    }
    // The protocol with the highest minimum can have the usual number, beside the minimums of the others.
    let (all, highest) = (minimums.iter().sum::<usize>(), minimums.into_iter().fold(0, usize::max));
    let shared = wanted.max(usual + all - highest).min(most);
    (shared, minimums.map(|minimum| if all <= shared { minimum } else { minimum * shared / all }))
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
        assert_eq!(values(&ordinary), [62_914, 61_931, 62_914, 61_931, 62_914].map(|value| (value, Memory)));
        assert_eq!((ordinary.grpc.logins, ordinary.kafka.logins), (1536, 15_729));
        let few_files = limits(Some(6 * GIB), 20_000, &[]);
        assert_eq!(values(&few_files), [2207, 2173, 9375, 9229, 9375].map(|value| (value, OpenFiles)));
        assert_eq!((few_files.shared.value, few_files.log_files), (10_399, 8976));
    }

    #[test]
    fn each_protocol_keeps_its_minimum_or_its_share_of_too_few_files() {
        let all = limits(Some(6 * GIB), 20_000, &[("listen.http", "127.0.0.1:7073")]);
        assert_eq!((all.kept, all.spare(), all.log_files), ([1024, 8192, 4096], 1063, 5000));
        assert_eq!(values(&all), [2087, 2055, 9255, 9111, 5159].map(|value| (value, OpenFiles)));
        let few = limits(Some(6 * GIB), 1024, &[]);
        assert_eq!((few.kept, few.grpc.total.value, few.kafka.total.value), ([56, 455, 0], 57, 456));
        assert!(all.warnings().is_empty() && few.warnings().is_empty());
    }

    #[test]
    fn limit_above_the_open_files_is_warned_of_and_leaves_the_other_minimums() {
        let limits = limits(Some(6 * GIB), 20_000, &[("limits.kafka_connections", "100000")]);
        assert_eq!(limits.kept, [1024, 8192, 0]);
        let warnings = limits.warnings();
        let said = "`limits.kafka_connections` is 100000, but the open files allow 13351 connections; ";
        assert!(warnings.len() == 1 && warnings[0].starts_with(said), "{warnings:?}");
    }

    #[test]
    fn small_or_unknown_machine_gets_the_limits_of_earlier_releases() {
        for (memory, files) in [(Some(32 << 20), 1 << 20), (None, u64::MAX)] {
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
        assert_eq!(values(&limits), [(6400, Set), (6300, Key(GRPC.0)), (6000, Set), (7, Set), (50_000, Set)]);
        assert_eq!((limits.shared.value, limits.log_files), (12_400, 6975), "HTTP has no listener");
        assert_eq!(limits.grpc.logins, 1600);
        assert!(limits.warnings().is_empty());
        assert!(limits.grpc.per_address.remedy().starts_with("raise `limits.connections`,"));
    }

    #[test]
    fn clients_never_get_the_files_of_logs_or_the_reserve() {
        let most = usize::MAX.to_string();
        for files in (0..300).chain([1024, 4096, 65_535, 1 << 20]) {
            for sets in [&[][..], &[("limits.connections", &*most), ("limits.kafka_connections", &*most)]] {
                let ConnectionLimits { shared, kept, log_files, .. } = limits(Some(64 * GIB), files, sets);
                let (files, used) = (files as usize, shared.value + log_files);
                assert!(kept.iter().sum::<usize>() <= shared.value, "{files}: {kept:?}");
                assert!(log_files >= files / 4 && used + files / 32 <= files, "{files}: {shared}, {log_files}");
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
