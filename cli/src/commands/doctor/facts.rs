//! Collects the facts about a cluster that the checks of `flowstone doctor` need. Queries each broker directly and
//! concurrently, so that it gets results even if many brokers are down.

use super::certificates::{self, Expiry};
use super::keys::{self, Samples};
use super::readers::{self, FarReaders};
use crate::command_line::args::{Common, SOCKET_PREFIX};
use crate::connect;
use crate::connect::http::{self, Answer};
use crate::connect::login::Prepared;
use crate::failure::{Exit, Outcome, chain, exit_of};
use crate::output::status;
use crate::values::moment;
use flowstone_client::spaces::SpaceDescription;
use flowstone_client::{Admin, BrokerAnswer, BrokerState};
use futures::future::join_all;
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// Maximum time that `flowstone doctor` waits for each broker's answer, so that a dead broker does not hold up the
/// report. Half of `--timeout` applies if that is longer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Maximum size of a response from a broker's admin HTTP listener, in bytes. It must hold the metrics of the largest
/// brokers: 100 000 series of a few hundred bytes each.
const ADMIN_ANSWER_BYTES_MAX: usize = 64 << 20;
/// Maximum number of topics that are described in parallel.
const DESCRIBED_AT_ONCE: usize = 16;
/// Reason that `flowstone doctor` gives for missing metrics when a broker's admin HTTP listener refuses `/metrics`.
pub(super) const METRICS_REFUSED: &str = "its admin HTTP refuses /metrics";
/// A transaction that stays open for this long is reported as hanging, because it blocks `read_committed` consumers.
pub(super) const HANGING: Duration = Duration::from_secs(15 * 60);

/// Everything that `flowstone doctor` has collected about the cluster, as input for its checks.
#[derive(Debug)]
pub(crate) struct Facts {
    /// Where the addresses in `servers` came from, such as `--server`.
    pub(crate) origin: String,
    /// Result of probing each bootstrap address that the user gave.
    pub(crate) servers: Vec<Probe>,
    /// Brokers listed in the cluster metadata, reachable or not, sorted by id.
    pub(crate) brokers: Vec<Broker>,
    /// The controller's view of the cluster, or the reason why it is missing.
    pub(crate) health: Result<Health, String>,
    /// Transactional ids whose transaction has been open for so long that it counts as hanging ([`HANGING`]), or the
    /// error if listing them failed.
    pub(crate) hanging: Result<Vec<String>, String>,
    /// Expiry of each broker certificate and client-side certificate that could be read. Empty without TLS.
    pub(crate) certificates: Vec<Expiry>,
    /// The topics with fewer than three replicas, as far as they were found in time.
    pub(crate) few_replicas: FewReplicas,
    /// How the keys of topics are placed.
    pub(crate) keys: Samples,
    pub(crate) far_readers: FarReaders,
    /// The producers whose requests always wait for parcels, each as its client id and its user.
    pub(crate) held_up_producers: Vec<String>,
    /// The spaces of a user who owns some, and may not describe the cluster; otherwise none.
    pub(crate) own_spaces: Vec<SpaceDescription>,
}

/// Sorted names of the topics that have a partition with exactly one replica, and with exactly two.
#[derive(Debug, Default)]
pub(crate) struct FewReplicas {
    pub(crate) one: Vec<String>,
    pub(crate) two: Vec<String>,
    /// And of those that have a partition without a leader.
    pub(crate) leaderless: Vec<String>,
}

/// What the controller knows about the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    /// Descriptions of the archive's problems; `None` if it is not enabled.
    pub(crate) archive_problems: Option<Vec<String>>,
    pub(crate) controller: Option<i32>,
    pub(crate) partitions: i32,
    pub(crate) leaderless: i32,
    pub(crate) under_replicated: i32,
    pub(crate) brokers: Vec<ControllerView>,
    pub(crate) notes: Vec<Note>,
    /// Description and remedy of each reason why the cluster is not healthy.
    pub(crate) causes: Vec<(String, String)>,
}

/// What the controller remarks, although it does not make the cluster unhealthy.
#[derive(Clone, Debug)]
pub(crate) struct Note {
    pub(crate) is_about_racks: bool,
    pub(crate) broker: Option<i32>,
    pub(crate) what: String,
    pub(crate) remedy: String,
}

/// What the controller knows about a broker.
#[derive(Clone, Debug)]
pub(crate) struct ControllerView {
    pub(crate) id: i32,
    pub(crate) is_alive: bool,
    pub(crate) disk_free: u64,
    /// Size of the broker's disk in bytes; 0 if the broker has not reported it to this controller.
    pub(crate) disk_total: u64,
    /// The controller's description of any problems with the broker. Empty if there are none.
    pub(crate) detail: String,
}

/// A probed address, with the broker's response or the reason why there was none.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    pub(crate) address: String,
    pub(crate) place: Locality,
    pub(crate) told: Result<BrokerInfo, ProbeFailure>,
}

/// Whether an address refers to the machine that runs `flowstone doctor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Locality {
    /// A loopback address, which other machines cannot use to reach this one.
    Loopback,
    /// A non-loopback address of the machine that runs `flowstone doctor`. Unlike a loopback address, it lets other
    /// machines connect to this one.
    Here,
    /// The address belongs to a machine other than the one that runs `flowstone doctor`, or to no machine.
    Elsewhere,
}

/// What a broker answered about itself.
#[derive(Clone, Debug)]
pub(crate) struct BrokerInfo {
    pub(crate) id: i32,
    pub(crate) cluster: String,
    pub(crate) feature_level: i32,
    pub(crate) uptime_ms: i64,
    /// Estimate of how far the broker's clock is ahead of this machine's clock, and the margin of error of that
    /// estimate. Both are in milliseconds. `None` if the broker did not send its time.
    pub(crate) clock_ahead: Option<(i64, i64)>,
    /// Address of the broker's admin HTTP listener, as reachable from this machine.
    pub(crate) admin_address: Option<String>,
    /// Id, address and version of every broker that the probed broker lists in its cluster metadata.
    pub(crate) brokers: Vec<(i32, String, String)>,
}

/// Why no broker answered at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeFailure {
    /// The host name cannot be resolved on this machine.
    NoName(String),
    /// The connection failed: nothing listens at the address, or a firewall blocks it.
    Unreachable(String),
    /// A server at the address accepted the connection, but it is not a Flowstone broker: it uses another protocol.
    NoBroker(String),
    /// A server at the address accepted the connection, but did not answer in time.
    Hangs,
    /// A broker answered the probe with an error. The string is the broker's reason for not serving requests.
    Refused(String),
    /// The login failed, the user may not describe the cluster, or the broker's certificate is not trusted.
    Denied(String),
}

/// A broker of the cluster, with the results of probing its client and admin listeners.
#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) version: String,
    /// Result of probing the broker's advertised client address.
    pub(crate) asked: Probe,
    /// The broker's answer to `/readyz`, or the reason why there is none.
    pub(crate) ready: Result<Answer, String>,
    /// The broker's answer to `/metrics`, or the reason why there is none.
    pub(crate) metrics: Result<String, String>,
}

impl Broker {
    /// Returns the value of one of the broker's metrics, if the broker has it.
    pub(crate) fn metric(&self, name: &str) -> Option<f64> {
        let metrics = self.metrics.as_ref().ok()?;
        metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split(' ').next()?.parse().ok())
    }
}

impl Facts {
    /// Returns whether a broker responded at any of the bootstrap addresses.
    pub(crate) fn is_reached(&self) -> bool {
        self.servers.iter().any(|server| server.told.is_ok())
    }

    /// Returns the exit code to use if no broker could be queried: `Denied` if one refused access, else `Unreachable`.
    pub(crate) fn exit_if_not_reached(&self) -> Exit {
        let is_denied = self.servers.iter().any(|server| matches!(server.told, Err(ProbeFailure::Denied(_))));
        if is_denied { Exit::Denied } else { Exit::Unreachable }
    }

    /// Returns whether the cluster was reached through a broker's local socket.
    pub(crate) fn is_local(&self) -> bool {
        self.servers.iter().any(|server| server.address.starts_with(SOCKET_PREFIX))
    }

    /// Returns the id of the cluster being diagnosed, as reported by the first bootstrap address that answered.
    pub(crate) fn cluster(&self) -> Option<&str> {
        self.servers.iter().find_map(|server| Some(server.told.as_ref().ok()?.cluster.as_str()))
    }

    /// Returns whether the controller receives heartbeats from broker `id`. Returns `None` if the controller's view of
    /// the cluster is unavailable or does not list that broker.
    pub(crate) fn is_heard(&self, id: i32) -> Option<bool> {
        let health = self.health.as_ref().ok()?;
        health.brokers.iter().find(|broker| broker.id == id).map(|broker| broker.is_alive)
    }
}

impl From<flowstone_client::ClusterHealth> for Health {
    fn from(health: flowstone_client::ClusterHealth) -> Self {
        let heard = |broker: flowstone_client::BrokerHealth| ControllerView {
            id: broker.id,
            is_alive: broker.state == BrokerState::Alive,
            disk_free: broker.disk_free_bytes,
            disk_total: broker.disk_total_bytes,
            detail: broker.detail,
        };
        let noted = |note: flowstone_client::HealthNote| Note {
            is_about_racks: note.kind == "racks",
            broker: note.broker,
            what: note.what,
            remedy: note.remedy,
        };
        Health {
            notes: health.notes.into_iter().map(noted).collect(),
            causes: health.causes.into_iter().map(|cause| (cause.what, cause.remedy)).collect(),
            controller: health.controller,
            partitions: health.partitions_total,
            leaderless: health.leaderless,
            under_replicated: health.under_replicated,
            brokers: health.brokers.into_iter().map(heard).collect(),
            archive_problems: health.archive.map(|archive| archive.problems.into_iter().map(|it| it.what).collect()),
        }
    }
}

async fn held_up_producers(admin: &Admin) -> Vec<String> {
    let connections = admin
        .accepting_partial_usage()
        .list_connections(None)
        .await
        .map(|listed| listed.connections)
        .unwrap_or_default();
    let held_up = connections.iter().filter(|connection| connection.is_held_up_by_parcels);
    let mut names = Vec::from_iter(held_up.map(|it| format!("client {:?} of {}", it.client_id, it.principal)));
    // The list is sorted, and a producer has a connection to each broker.
    names.dedup();
    names
}

/// Queries all brokers for the information that `flowstone doctor` needs for its checks.
///
/// # Errors
/// Fails if an address on the command line is invalid.
pub(crate) async fn gather(common: &Common) -> Outcome<Facts> {
    let servers = common.servers()?;
    let timeout = common.timeout.min(ANSWER_MAX).max(common.timeout / 2);
    let client = connect::quiet_lazy(common, timeout)?;
    let admin = client.admin();
    let asking = async {
        let servers = join_all(servers.into_iter().map(|address| ask(&admin, address, timeout))).await;
        if servers.iter().all(|server| server.told.is_err()) {
            let why = why_not_reached(&servers);
            return (servers, Vec::new(), Err(why.clone()), Err(why), FewReplicas::default(), Samples::default());
        }
        let brokers = known(&servers).into_iter().map(|(id, (address, version))| {
            probe_broker((&admin, &common.login), id, address, version, &servers, timeout)
        });
        let health = async { admin.cluster_health().await.map(Health::from).map_err(|error| chain(&error)) };
        let hanging = async {
            let found = admin.list_transactions(Some(HANGING)).await.map_err(|error| chain(&error))?;
            Ok(found.into_iter().map(|transaction| transaction.transactional_id).collect())
        };
        let few_replicas = with_few_replicas(&admin, timeout);
        let keys = keys::sample(&admin, timeout);
        let (brokers, health, hanging, few_replicas, keys) =
            tokio::join!(join_all(brokers), health, hanging, few_replicas, keys);
        (servers, brokers, health, hanging, few_replicas, keys)
    };
    let (servers, brokers, health, hanging, few_replicas, keys) =
        status::during("waiting for the brokers' answers", asking).await;
    // Without a controller, the question would only use up another timeout.
    let far_readers = if health.is_ok() { readers::find(&admin, timeout).await } else { FarReaders::default() };
    let held_up_producers = if health.is_ok() { held_up_producers(&admin).await } else { Vec::new() };
    let may_be_owner = health.is_err() && servers.iter().any(|server| server.told.is_ok());
    let own_spaces = if may_be_owner { client.spaces().describe_own().await.unwrap_or_default() } else { Vec::new() };
    let credentials = &common.login.credentials;
    let presented = brokers.iter().filter(|broker| broker.asked.told.is_ok()).map(|broker| {
        let days = broker.metric("flowstone_tls_certificate_expiry_days");
        certificates::of_broker((broker.id, &broker.asked.address), days, credentials, timeout)
    });
    let certificates =
        join_all(presented).await.into_iter().flatten().chain(certificates::of_files(credentials)).collect();
    Ok(Facts {
        origin: common.origin.to_string(),
        servers,
        brokers,
        health,
        hanging,
        certificates,
        few_replicas,
        keys,
        far_readers,
        held_up_producers,
        own_spaces,
    })
}

/// Returns the topics that have a partition with one or two replicas. Stops looking after `timeout`.
async fn with_few_replicas(admin: &Admin, timeout: Duration) -> FewReplicas {
    let time_is_up = tokio::time::sleep(timeout);
    let mut topics = admin.list_all_topics().await.unwrap_or_default();
    // The list has only the fewest replicas of a partition.
    topics.sort_by_key(|topic| (topic.replication_factor != 2, topic.replication_factor));
    let found = stream::iter(topics).map(|topic| async move {
        let partitions = admin.describe_topic(&topic.name).await.ok()?.partitions;
        let counts = Vec::from_iter(partitions.iter().map(|partition| partition.replicas.len()));
        Some((topic.name, (counts, partitions.iter().any(|partition| partition.leader.is_none()))))
    });
    let found = found.buffer_unordered(DESCRIBED_AT_ONCE).take_until(time_is_up).filter_map(std::future::ready);
    let found: BTreeMap<String, (Vec<usize>, bool)> = found.collect().await;
    let having = |replicas: usize| -> Vec<String> {
        found.iter().filter(|(_, (counts, _))| counts.contains(&replicas)).map(|(name, _)| name.clone()).collect()
    };
    let leaderless = found.iter().filter(|(_, (_, lacks_leader))| *lacks_leader).map(|(name, _)| name.clone());
    FewReplicas { one: having(1), two: having(2), leaderless: leaderless.collect() }
}

/// Returns why none of `servers` could be queried. Includes the broker's reason if one of them denied access.
pub(crate) fn why_not_reached(servers: &[Probe]) -> String {
    let denial = servers.iter().find_map(|server| match &server.told {
        Err(ProbeFailure::Denied(reason)) => Some(format!("access was refused ({reason})")),
        _ => None,
    });
    denial.unwrap_or_else(|| "no broker answers".to_owned())
}

/// Returns the address and version of each broker, by broker id. Merges the cluster metadata that the probed bootstrap
/// addresses (`servers`) returned. If two of them disagree, the first one wins.
fn known(servers: &[Probe]) -> BTreeMap<i32, (String, String)> {
    let cluster = servers.iter().find_map(|server| Some(server.told.as_ref().ok()?.cluster.clone()));
    let mut known = BTreeMap::new();
    for told in servers.iter().filter_map(|server| server.told.as_ref().ok()) {
        for (id, address, version) in told.brokers.iter().filter(|_| Some(&told.cluster) == cluster.as_ref()) {
            known.entry(*id).or_insert_with(|| (address.clone(), version.clone()));
        }
    }
    known
}

async fn ask(admin: &Admin, address: String, timeout: Duration) -> Probe {
    if address.starts_with(SOCKET_PREFIX) {
        let told = match admin.ask_broker(&address).await {
            Ok(answer) => Ok(BrokerInfo::new(answer, "localhost:0")),
            Err(error) if error.is_unreachable() => Err(ProbeFailure::Unreachable(chain(&error))),
            Err(error) => Err(refusal(&error)),
        };
        return Probe { address, place: Locality::Loopback, told };
    }
    let place = match resolve(&address, timeout).await {
        Ok(resolved) => place(resolved.iter().map(SocketAddr::ip)),
        Err(reason) => return Probe { address, place: Locality::Elsewhere, told: Err(ProbeFailure::NoName(reason)) },
    };
    let began = Instant::now();
    let told = match admin.ask_broker(&address).await {
        Ok(answer) => Ok(BrokerInfo::new(answer, &address)),
        Err(error) if !error.is_unreachable() => Err(refusal(&error)),
        Err(error) => {
            let is_late = began.elapsed() >= timeout;
            match tokio::time::timeout(timeout, TcpStream::connect(&address)).await {
                Ok(Ok(_)) if is_late => Err(ProbeFailure::Hangs),
                Ok(Ok(_)) => Err(ProbeFailure::NoBroker(chain(&error))),
                _ => Err(ProbeFailure::Unreachable(chain(&error))),
            }
        }
    };
    Probe { address, place, told }
}

fn refusal(error: &flowstone_client::Error) -> ProbeFailure {
    if exit_of(error) == Exit::Denied {
        ProbeFailure::Denied(chain(error))
    } else {
        ProbeFailure::Refused(chain(error))
    }
}

async fn resolve(address: &str, timeout: Duration) -> Result<Vec<SocketAddr>, String> {
    match tokio::time::timeout(timeout, tokio::net::lookup_host(address)).await {
        Ok(resolved) => resolved.map(Iterator::collect).map_err(|error| error.to_string()),
        Err(_) => Err(format!("no resolver answered within {timeout:?}")),
    }
}

fn place(addresses: impl Iterator<Item = IpAddr>) -> Locality {
    // Only an address of this machine can be bound.
    let is_here = |ip: IpAddr| TcpListener::bind((ip, 0)).is_ok();
    match addresses.into_iter().next() {
        Some(ip) if ip.is_loopback() => Locality::Loopback,
        Some(ip) if is_here(ip) => Locality::Here,
        _ => Locality::Elsewhere,
    }
}

/// Probes a broker's client and admin listeners. `servers` holds the results of probing the bootstrap addresses; an
/// address in that list is not probed again.
async fn probe_broker(
    (admin, login): (&Admin, &Prepared),
    id: i32,
    address: String,
    version: String,
    servers: &[Probe],
    timeout: Duration,
) -> Broker {
    let mut asked = match servers.iter().find(|server| server.address == address) {
        Some(asked) => asked.clone(),
        None => ask(admin, address, timeout).await,
    };
    // A command that uses a broker's socket may have no login for the network. The refusal shows that the address leads
    // to a broker, and the socket has told the rest.
    let is_its_socket = |server: &&Probe| {
        server.address.starts_with(SOCKET_PREFIX) && server.told.as_ref().is_ok_and(|told| told.id == id)
    };
    if let (Err(ProbeFailure::Refused(_) | ProbeFailure::Denied(_)), Some(socket)) =
        (&asked.told, servers.iter().find(is_its_socket))
    {
        asked.told = socket.told.clone();
    }
    let at = match &asked.told {
        Ok(told) if told.id != id => Err(format!("broker {} answers at its address", told.id)),
        Ok(told) => told.admin_address.clone().ok_or_else(|| "it does not report its admin HTTP address".to_owned()),
        Err(_) => Err("it does not answer".to_owned()),
    };
    let get = async |path: &str| {
        let at = at.clone()?;
        let answer = http::get((&at, path), (&asked.address, login), timeout, ADMIN_ANSWER_BYTES_MAX).await;
        answer.map_err(|error| format!("its admin HTTP at {at} does not answer from here: {error}"))
    };
    let (ready, metrics) = tokio::join!(get("/readyz"), get("/metrics"));
    let metrics = metrics.and_then(|answer| match answer.status {
        200 => Ok(answer.body),
        400 | 401 | 403 => Err(METRICS_REFUSED.to_owned()),
        status => Err(format!("its admin HTTP answers /metrics with {status}")),
    });
    Broker { id, version, asked, ready, metrics }
}

impl BrokerInfo {
    fn new(answer: BrokerAnswer, address: &str) -> BrokerInfo {
        let cluster = answer.cluster;
        let round_trip = i64::try_from(answer.round_trip.as_millis()).unwrap_or(i64::MAX);
        BrokerInfo {
            id: cluster.answered_by,
            cluster: cluster.cluster_id,
            feature_level: cluster.feature_level,
            uptime_ms: cluster.uptime_ms,
            clock_ahead: answer.clock_ms.map(|clock| {
                // The broker read its clock at some moment between the request and the answer.
                let exact = round_trip / 2 + 1;
                (clock - (moment::now_ms() - round_trip / 2), exact)
            }),
            admin_address: answer.admin_address.map(|admin| reached_by(&admin, address)),
            brokers: cluster.brokers.into_iter().map(|broker| (broker.id, broker.address, broker.version)).collect(),
        }
    }
}

/// Returns the address at which to reach a broker's admin listener. A wildcard host in `admin`, such as `0.0.0.0`, is
/// replaced with the host of the broker's `client` address.
fn reached_by(admin: &str, client: &str) -> String {
    let is_every = admin.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    match (is_every, client.rsplit_once(':'), admin.rsplit_once(':')) {
        (true, Some((host, _)), Some((_, port))) => format!("{host}:{port}"),
        _ => admin.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_listener_on_all_addresses_is_reached_at_client_host() {
        for (admin, client, reached) in [
            ("0.0.0.0:7072", "b1.example:7070", "b1.example:7072"),
            ("[::]:7072", "[fd00::1]:7070", "[fd00::1]:7072"),
            ("10.0.0.1:7072", "b1.example:7070", "10.0.0.1:7072"),
            ("admin.example:7072", "b1.example:7070", "admin.example:7072"),
        ] {
            assert_eq!(reached_by(admin, client), reached);
        }
    }

    #[test]
    fn loopback_and_foreign_addresses_are_told_apart() {
        let of = |ip: &str| place([ip.parse().expect("an address")].into_iter());
        assert_eq!(of("127.0.0.1"), Locality::Loopback);
        assert_eq!(of("::1"), Locality::Loopback);
        // This address is reserved for documentation, so no machine has it.
        assert_eq!(of("192.0.2.1"), Locality::Elsewhere);
        assert_eq!(place(std::iter::empty()), Locality::Elsewhere);
    }
}
