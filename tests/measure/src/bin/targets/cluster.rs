//! Measures the performance of three brokers on one machine.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flowstone_chaos::{Process, free_address};
use flowstone_client::{Client, NewTopic, Record};
use serde_json::Value;

use crate::running::{Broker, Figures, Folder, Programs, field, json, resident_mib, terminate};
use crate::{Cli, Failure};

const BROKERS: usize = 3;
const IDLE_PARTITIONS: u32 = 10_000;
/// Duration of the measurement of an idle cluster.
const IDLE_FOR: Duration = Duration::from_secs(30);
/// How long partition leaders must stay unchanged for the cluster to count as settled. The time is longer than the
/// delay after which leadership returns to a preferred replica.
const SETTLED_FOR: Duration = Duration::from_secs(20);
/// Timeout for partition leaders to stop changing.
const SETTLED_WITHIN: Duration = Duration::from_secs(900);
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Number of repetitions of each failover measurement: killing the leader, and transferring leadership.
const FAILOVERS: usize = 10;
/// Timeout for the cluster to become healthy, and for a write to be acknowledged.
const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(20);
/// Duration of one producer benchmark. Such benchmarks run back to back while a restarted broker catches up.
const CATCH_UP_PART: Duration = Duration::from_secs(3);
/// Timeout for a restarted broker to catch up with the leader.
const CATCH_UP_MAX: Duration = Duration::from_secs(900);
/// Cap on the produce rate while a broker catches up, in 1000-byte records per second. It must stay below the rate at
/// which that broker copies the log (`limits.pull_bytes_per_second`, 67 MB/s by default).
const CATCH_UP_LOAD_MAX: u64 = 20_000;
/// Name of the file for a broker's log messages. It is in the same folder as the broker's configuration file.
const MESSAGES: &str = "messages.txt";

/// Compares the throughput of three brokers, with three replicas and `acks=quorum`, to the throughput of a single
/// broker. Returns the lines to print.
pub(crate) fn replicated(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let (mut one, mut three, mut ratio) = (Figures::default(), Figures::default(), Figures::default());
    for pair in 0..cli.pairs {
        let alone = Broker::start(programs, &folder.0.join(format!("alone-{pair}")))?;
        let base = field(&alone.bench("produce", 1000, cli.megabytes, 8, "quorum")?, "mb_per_second")?;
        alone.stop()?;
        let cluster = Cluster::start(programs, folder, &format!("replicated-{pair}"))?;
        let got = field(&cluster.bench(1000, cli.megabytes, 8)?, "mb_per_second")?;
        cluster.stop()?;
        one.push(base);
        three.push(got);
        ratio.push(got / base);
    }
    Ok(vec![one.line("one broker, MB/s"), three.line("three brokers, three replicas, MB/s"), ratio.line("three / one")])
}

/// Measures a cluster with ten thousand partitions and no traffic. Returns the lines to print.
pub(crate) fn idle(programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let cluster = Cluster::start(programs, folder, "idle")?;
    let before: Vec<f64> = cluster.each(resident_mib)?;
    let began = Instant::now();
    // The partitions belong to several topics, as in a real cluster.
    for part in 0..10 {
        let partitions = (IDLE_PARTITIONS / 10).to_string();
        cluster.flowstone(&["topic", "create", &format!("idle-{part}"), "-p", &partitions, "-r", "3"])?;
    }
    cluster.healthy()?;
    let created = began.elapsed();
    cluster.settled()?;
    let processor_before: Vec<f64> = cluster.each(processor_seconds)?;
    let watched = Instant::now();
    std::thread::sleep(IDLE_FOR);
    let seconds = watched.elapsed().as_secs_f64();
    let processor_after: Vec<f64> = cluster.each(processor_seconds)?;
    let after: Vec<f64> = cluster.each(resident_mib)?;
    let (mut busy, mut memory) = (Figures::default(), Figures::default());
    for broker in 0..BROKERS {
        busy.push((processor_after[broker] - processor_before[broker]) / seconds * 100.0);
        memory.push((after[broker] - before[broker]) * 1024.0 / f64::from(IDLE_PARTITIONS));
    }
    cluster.stop()?;
    Ok(vec![
        format!("{IDLE_PARTITIONS} partitions of three replicas, created and led after {:.1} s", created.as_secs_f64()),
        busy.line("each broker, % of one core"),
        memory.line("each broker, KiB per replica"),
    ])
}

/// Measures how long writes stall in two cases: a killed leader, and a leadership transfer. Returns the lines to print.
pub(crate) fn failover(_cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let mut cluster = Cluster::start(programs, folder, "failover")?;
    let topic = "failover";
    let writer = Writer::start(&cluster.servers(), topic)?;
    let (mut killed, mut handed) = (Figures::default(), Figures::default());
    for _ in 0..FAILOVERS {
        cluster.healthy()?;
        let leader = cluster.leader(topic)?;
        writer.goes_on()?;
        writer.longest_gap.store(0, Ordering::Relaxed);
        let to = (leader % BROKERS + 1).to_string();
        cluster.flowstone(&["partition", "transfer-leader", topic, "0", "--to", &to])?;
        writer.goes_on()?;
        handed.push(writer.longest_gap.load(Ordering::Relaxed) as f64 / 1e3);
    }
    // The kills come last, because they put brokers on trial, and those take no leadership.
    for _ in 0..FAILOVERS {
        cluster.healthy()?;
        let leader = cluster.leader(topic)?;
        writer.goes_on()?;
        let at = Instant::now();
        cluster.kill(leader);
        killed.push(writer.next_after(at)?.as_secs_f64() * 1e3);
        cluster.restart(programs, leader)?;
    }
    writer.stop()?;
    cluster.stop()?;
    Ok(vec![
        killed.line("leader killed: next acknowledged write, ms"),
        handed.line("handed over: longest gap between acks, ms"),
    ])
}

/// Measures how fast a restarted follower catches up with its leader. Returns the lines to print.
///
/// While the follower is down, 2.5 times the amount given by `--megabytes` is written, which is 5 GB by default. During
/// the catch-up, clients keep writing at a quarter of the other two brokers' peak throughput, capped at
/// [`CATCH_UP_LOAD_MAX`]. The disk must hold three copies of the data.
pub(crate) fn catch_up(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let mut cluster = Cluster::start(programs, folder, "catch-up")?;
    let topic = "behind";
    cluster.flowstone(&["topic", "create", topic, "-p", "1", "-r", "3"])?;
    cluster.healthy()?;
    let leader = cluster.leader(topic)?;
    let away = leader % BROKERS + 1;
    cluster.kill(away);
    let megabytes = cli.megabytes * 5 / 2;
    let produce = |cluster: &Cluster, records: u64, rate: Option<u64>| {
        let (records, rate) = (records.to_string(), rate.map(|rate| rate.to_string()));
        let mut arguments = vec!["bench", "produce", "--topic", topic, "--size", "1000", "--records", &records];
        arguments.extend(rate.iter().flat_map(|rate| ["--rate", rate]));
        cluster.flowstone(&arguments)
    };
    let without = field(&produce(&cluster, megabytes * 1_000, None)?, "mb_per_second")?;
    let rate = ((without * 1_000.0 / 4.0) as u64).clamp(1, CATCH_UP_LOAD_MAX);
    let part = rate * CATCH_UP_PART.as_secs();
    let p99 = |told: &Value| field(&told["latency_ms"], "p99");
    let mut calm = Figures::default();
    for _ in 0..3 {
        calm.push(p99(&produce(&cluster, part, Some(rate))?)?);
    }
    let back = Instant::now();
    cluster.restart(programs, away)?;
    // Clients continue to write until the returned broker has caught up.
    let (mut meanwhile, mut late, mut written) = (Figures::default(), Figures::default(), 0);
    let seconds = std::thread::scope(|scope| {
        let cluster = &cluster;
        let waiting = scope.spawn(move || cluster.healthy_within(CATCH_UP_MAX).map(|()| back.elapsed().as_secs_f64()));
        while !waiting.is_finished() {
            let told = produce(cluster, part, Some(rate))?;
            meanwhile.push(field(&told, "mb_per_second")?);
            late.push(p99(&told)?);
            written += part / 1_000;
        }
        waiting.join().map_err(|_| Failure::from("waiting for the cluster panicked"))?
    })?;
    let behind = megabytes + 3 * part / 1_000;
    let pulled = cluster.metric(away, "flowstone_pulled_bytes_total")? / 1e6;
    cluster.stop()?;
    Ok(vec![
        format!("behind by {behind} MB, some {written} MB written meanwhile, caught up after {seconds:.1} s"),
        format!("pulled from others: {pulled:.0} MB, MB/s: {:.0}", pulled / seconds),
        format!("less behind, what is written meanwhile taken off, MB/s: {:.0}", behind as f64 / seconds),
        format!("producing with two brokers as fast as it goes, MB/s: {without:.0}"),
        meanwhile.line("producing while the third catches up, MB/s"),
        calm.line("p99 before it came back, ms"),
        late.line("p99 while it catches up, ms"),
    ])
}

/// A cluster of three brokers. Each one is a process with its own configuration file.
pub(crate) struct Cluster {
    brokers: Vec<Member>,
    flowstone: PathBuf,
    folder: PathBuf,
    /// Addresses of the seed brokers. All brokers get the same list.
    seeds: String,
}

struct Member {
    process: Process,
    /// Folder with the broker's configuration file, data directory and log messages.
    folder: PathBuf,
    client: SocketAddr,
    admin: SocketAddr,
}

impl Cluster {
    pub(crate) fn start(programs: &Programs, folder: &Folder, name: &str) -> Result<Self, Failure> {
        let folder = folder.0.join(name);
        let listeners = [(); BROKERS].map(|()| free_addresses());
        let seeds: Vec<String> = listeners.iter().map(|[_, peer, _]| format!("\"{peer}\"")).collect();
        let flowstone = programs.folder.join("flowstone");
        let mut cluster = Self { brokers: Vec::new(), flowstone, folder, seeds: seeds.join(", ") };
        for addresses in listeners {
            cluster.start_one(programs, addresses)?;
        }
        cluster.healthy()?;
        Ok(cluster)
    }

    fn start_one(&mut self, programs: &Programs, [client, peer, admin]: [SocketAddr; 3]) -> Result<(), Failure> {
        let number = self.brokers.len() + 1;
        let folder = self.folder.join(format!("broker-{number}"));
        fs::create_dir_all(&folder)?;
        fs::write(
            folder.join("broker.toml"),
            format!(
                "[node]\nid = {number}\ndata_dir = \"{}\"\n[listen]\nclient = \"{client}\"\npeer = \"{peer}\"\n\
                 admin = \"{admin}\"\n[cluster]\nseeds = [{}]\n",
                folder.join("data").display(),
                self.seeds
            ),
        )?;
        let process = spawn(programs, &folder)?;
        self.brokers.push(Member { process, folder, client, admin });
        Ok(())
    }

    /// Starts an additional broker that joins this cluster. Returns its id.
    pub(crate) fn add(&mut self, programs: &Programs) -> Result<usize, Failure> {
        self.start_one(programs, free_addresses())?;
        Ok(self.brokers.len())
    }

    /// Shuts down one broker of the cluster gracefully. Brokers are numbered from 1.
    pub(crate) fn stop_one(&mut self, broker: usize) -> Result<(), Failure> {
        terminate(&mut self.brokers[broker - 1].process)
    }

    /// Reads the metric `name` from one broker, and returns its sum over all labels. Brokers are numbered from 1.
    pub(crate) fn metric(&self, broker: usize, name: &str) -> Result<f64, Failure> {
        let mut socket = TcpStream::connect(self.brokers[broker - 1].admin)?;
        write!(socket, "GET /metrics HTTP/1.1\r\nhost: broker\r\nconnection: close\r\n\r\n")?;
        let mut text = String::new();
        socket.read_to_string(&mut text)?;
        let of = |line: &str| {
            let rest = line.strip_prefix(name)?;
            (rest.starts_with(['{', ' '])).then(|| rest.rsplit(' ').next()?.parse::<f64>().ok())?
        };
        Ok(text.lines().filter_map(of).sum())
    }

    /// Builds a `flowstone` command that targets this cluster, without starting it.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.flowstone);
        command.args(args).args(["--server", &self.servers(), "-o", "json"]);
        command.stdin(Stdio::null()).stderr(Stdio::inherit());
        command
    }

    pub(crate) fn servers(&self) -> String {
        let servers: Vec<String> = self.brokers.iter().map(|broker| broker.client.to_string()).collect();
        servers.join(",")
    }

    pub(crate) fn flowstone(&self, args: &[&str]) -> Result<Value, Failure> {
        self.flowstone_within("120s", args)
    }

    /// Runs a command of the `flowstone` binary with this timeout. Returns its JSON output.
    pub(crate) fn flowstone_within(&self, timeout: &str, args: &[&str]) -> Result<Value, Failure> {
        let servers = self.servers();
        json(Command::new(&self.flowstone).args(args).args(["--server", &servers, "--timeout", timeout, "-o", "json"]))
    }

    fn bench(&self, size: u64, megabytes: u64, partitions: u32) -> Result<Value, Failure> {
        self.flowstone(&[
            "bench",
            "produce",
            "--records",
            &(megabytes * 1_000_000 / size).to_string(),
            "--size",
            &size.to_string(),
            "--partitions",
            &partitions.to_string(),
        ])
    }

    fn is_healthy(&self) -> Result<bool, Failure> {
        let asked = Command::new(&self.flowstone)
            .args(["cluster", "health", "--timeout", "5s", "--server", &self.servers()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()?;
        Ok(asked.success())
    }

    /// Waits until every partition has a leader, and all of its replicas are in sync.
    pub(crate) fn healthy(&self) -> Result<(), Failure> {
        self.healthy_within(PATIENCE)
    }

    fn healthy_within(&self, patience: Duration) -> Result<(), Failure> {
        let from = Instant::now();
        while !self.is_healthy()? {
            if let Some(ended) = self.brokers.iter().find(|broker| has_ended(broker.process.child.id())) {
                let messages = fs::read_to_string(ended.folder.join(MESSAGES))?;
                let last = messages.lines().last().unwrap_or("nothing");
                return Err(format!("the broker in {} exited; its last output: {last}", ended.folder.display()).into());
            }
            if from.elapsed() > patience {
                return Err("the cluster does not become healthy: start three brokers by hand to see why".into());
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Waits until leaders have stopped changing and all Raft groups are idle. After many partitions are created,
    /// dozens of leaderships per second move back to their preferred replicas. That activity would distort a CPU
    /// measurement.
    fn settled(&self) -> Result<(), Failure> {
        // Returns the leaders of all partitions. Returns `None` if the cluster is not healthy, because a partition has
        // no leader while its leadership moves.
        let leaders = || -> Option<Vec<Value>> {
            let health = self.flowstone(&["cluster", "health"]).ok()?;
            Some(health["brokers"].as_array()?.iter().map(|broker| broker["leaders"].clone()).collect())
        };
        let (from, mut since) = (Instant::now(), Instant::now());
        let mut before = leaders();
        while since.elapsed() < SETTLED_FOR {
            if from.elapsed() > SETTLED_WITHIN {
                return Err(
                    "leaderships keep moving: look at `flowstone cluster health --watch` to see where to".into()
                );
            }
            std::thread::sleep(LOOK_EVERY);
            let now = leaders();
            if now.is_none() || now != before {
                before = now;
                since = Instant::now();
            }
        }
        // The health checks above have woken the Raft groups, which need a moment to quiesce again.
        std::thread::sleep(LOOK_EVERY);
        Ok(())
    }

    /// Returns the number of the broker that leads partition 0 of a topic. Numbers begin at 1.
    fn leader(&self, topic: &str) -> Result<usize, Failure> {
        let topic = self.flowstone(&["topic", "describe", topic])?;
        let leader = topic["partitions"][0]["leader"].as_u64().ok_or_else(|| format!("no leader in {topic}"))?;
        Ok(usize::try_from(leader)?)
    }

    fn kill(&mut self, broker: usize) {
        self.brokers[broker - 1].process.kill();
    }

    fn restart(&mut self, programs: &Programs, broker: usize) -> Result<(), Failure> {
        let member = &mut self.brokers[broker - 1];
        member.process = spawn(programs, &member.folder)?;
        Ok(())
    }

    fn each(&self, figure: fn(u32) -> Result<f64, Failure>) -> Result<Vec<f64>, Failure> {
        self.brokers.iter().map(|broker| figure(broker.process.child.id())).collect()
    }

    pub(crate) fn stop(mut self) -> Result<(), Failure> {
        for broker in &mut self.brokers {
            // The broker may have been stopped before.
            if broker.process.child.try_wait()?.is_none() {
                terminate(&mut broker.process)?;
            }
        }
        Ok(())
    }
}

/// Returns addresses for the client, peer and admin listeners of a broker.
fn free_addresses() -> [SocketAddr; 3] {
    [(); 3].map(|()| free_address())
}

/// Starts the broker whose configuration file is in this folder. The broker's log messages are written to the same
/// folder.
fn spawn(programs: &Programs, folder: &Path) -> Result<Process, Failure> {
    let messages = fs::OpenOptions::new().create(true).append(true).open(folder.join(MESSAGES))?;
    let mut command = Command::new(programs.folder.join("flowstone"));
    command.args(["broker", "--config"]).arg(folder.join("broker.toml"));
    Ok(Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(messages))?)
}

/// Returns the fields of `/proc/PID/stat`, beginning with the process state. The earlier fields are skipped, because
/// they include the process name, which may contain spaces.
fn status(pid: u32) -> Result<Vec<String>, Failure> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let after = stat.rsplit_once(')').ok_or("no name in /proc/PID/stat")?.1;
    Ok(after.split_whitespace().map(str::to_owned).collect())
}

/// Returns whether a child process has exited unexpectedly, which is the case if it is a zombie. A process that was
/// stopped on purpose is never a zombie here, because it has already been reaped.
fn has_ended(pid: u32) -> bool {
    status(pid).is_ok_and(|fields| fields.first().is_some_and(|state| state == "Z"))
}

/// Returns the processor time that a process has used so far, in seconds. This is the sum of user time and system time.
fn processor_seconds(pid: u32) -> Result<f64, Failure> {
    let fields = status(pid)?;
    let [user, system] = [11, 12].map(|field| fields.get(field).and_then(|ticks| ticks.parse::<f64>().ok()));
    let ticks = user.zip(system).map(|(user, system)| user + system).ok_or("no times in /proc/PID/stat")?;
    // The unit of these times, USER_HZ, is 100 per second on every supported Linux system.
    Ok(ticks / 100.0)
}

/// A thread that writes one record after the other, and records when each one is acknowledged.
struct Writer {
    thread: std::thread::JoinHandle<Result<(), String>>,
    stop: Arc<AtomicBool>,
    /// Time of the last acknowledgement, in microseconds since the thread was started.
    last_ack: Arc<AtomicU64>,
    /// Longest time between two acknowledgements, in microseconds. Reset to 0 before each measurement.
    longest_gap: Arc<AtomicU64>,
    began: Instant,
}

impl Writer {
    fn start(servers: &str, topic: &str) -> Result<Self, Failure> {
        let (stop, last_ack, longest_gap) =
            (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let began = Instant::now();
        let writing = {
            let (stop, last_ack, longest_gap) = (Arc::clone(&stop), Arc::clone(&last_ack), Arc::clone(&longest_gap));
            let (servers, topic) = (servers.to_owned(), topic.to_owned());
            async move {
                let client = Client::builder(servers).client_id("failover").connect().await?;
                client.admin().create_topic(NewTopic::new(&topic).partitions(1).replicas(3)).await?;
                let producer = client.producer().linger(Duration::ZERO).build().await?;
                while !stop.load(Ordering::Relaxed) {
                    producer.send(Record::to(&topic).value(b"a record")).await?.await?;
                    let now = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
                    let before = last_ack.swap(now, Ordering::Release);
                    longest_gap.fetch_max(now - before, Ordering::Relaxed);
                }
                Ok::<(), flowstone_client::Error>(())
            }
        };
        let thread = std::thread::Builder::new().name("writer".into()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|error| format!("no runtime: {error}"))?;
            runtime.block_on(writing).map_err(|error| format!("the writer failed: {error}"))
        })?;
        let writer = Self { thread, stop, last_ack, longest_gap, began };
        writer.goes_on()?;
        Ok(writer)
    }

    /// Waits until the cluster acknowledges another record from this writer thread.
    fn goes_on(&self) -> Result<(), Failure> {
        self.next_after(Instant::now()).map(drop)
    }

    /// Waits until the cluster acknowledges one of this writer's records after the time `at`. Returns how long after
    /// `at` that happened.
    fn next_after(&self, at: Instant) -> Result<Duration, Failure> {
        loop {
            let last = self.began + Duration::from_micros(self.last_ack.load(Ordering::Acquire));
            if last > at {
                return Ok(last - at);
            }
            if self.thread.is_finished() || at.elapsed() > PATIENCE {
                return Err("no record is acknowledged any more".into());
            }
            std::thread::sleep(Duration::from_micros(200));
        }
    }

    fn stop(self) -> Result<(), Failure> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| "the writer panicked")??;
        Ok(())
    }
}
