//! `flowstone dev -n N`: starts each broker as a separate process. The brokers end when this process ends, even if it
//! is killed.

use super::directory::Stores;
use super::greeting::{Address, Greeting};
use super::secure::Secure;
use super::{DevArgs, PORT, PORTS_APART, http_port, kafka_port, own_port};
use crate::commands::broker::SHUTDOWN_DEADLINE;
use crate::connect::health_file::HealthFile;
use crate::connect::probe;
use crate::failure::{Failure, Outcome};
use crate::output::shell;
use crate::output::stdio::{remark, say};
use crate::signals::StopSignals;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Number of ports of each broker, apart from the console's: for clients, peers, admin HTTP and Kafka clients.
const PORTS_EACH: usize = 4;
/// Position of the Kafka listener's port in each broker's list of ports, counted from 0.
const KAFKA: u16 = 3;
/// Racks of the brokers with `--parcels`, in turn.
const RACKS: [&str; 3] = ["a", "b", "c"];
/// Time between two checks of the brokers' processes.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Time after which `flowstone dev` prints which brokers are not ready yet.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Addresses and files of a broker that will be started.
#[derive(Debug)]
struct Planned {
    id: usize,
    /// The broker's ports for clients, peers, admin HTTP and Kafka clients.
    ports: [u16; PORTS_EACH],
    /// The broker's advertised address, to which clients connect.
    client: String,
    /// Address on which the broker listens for clients.
    listens: SocketAddr,
    /// Address to which Kafka clients connect.
    kafka: String,
    http: Http,
    config: PathBuf,
    data_dir: PathBuf,
    /// Path of the broker's Unix socket. If the path is too long, the broker runs without this socket.
    socket: PathBuf,
    /// Whether the broker's data directory has data of an earlier run.
    has_data: bool,
}

/// Where a broker serves the HTTP API and the console.
#[derive(Debug, Default)]
struct Http {
    port: u16,
    /// `HOST:PORT` to which clients connect.
    address: String,
    url: String,
}

impl Planned {
    fn peer(&self) -> String {
        format!("127.0.0.1:{}", self.ports[1])
    }

    fn admin(&self) -> String {
        format!("127.0.0.1:{}", self.ports[2])
    }
}

/// The process of a broker.
#[derive(Debug)]
struct Process {
    planned: Planned,
    child: Child,
    /// Exit status of the process; `None` while it runs.
    ended: Option<ExitStatus>,
}

impl Process {
    /// Polls the broker's process. Returns true only once: in the first call after the process has exited.
    fn ends_now(&mut self) -> bool {
        if self.ended.is_none() {
            // This call cannot fail, because only this process waits for its child.
            self.ended = self.child.try_wait().ok().flatten();
            return self.ended.is_some();
        }
        false
    }

    fn address(&self) -> Address {
        Address {
            id: self.planned.id,
            process: self.child.id(),
            client: self.planned.client.clone(),
            listens: self.planned.listens.to_string(),
            kafka: self.planned.kafka.clone(),
            http: self.planned.http.address.clone(),
            console: self.planned.http.url.clone(),
            peer: Some(self.planned.peer()),
            admin: self.planned.admin(),
            socket: self.planned.socket.exists().then(|| self.planned.socket.display().to_string()),
        }
    }

    fn signal(&self, signal: rustix::process::Signal) {
        if self.ended.is_none() {
            // The process may end at this moment. The error does not matter then.
            let _ = rustix::process::kill_process(rustix::process::Pid::from_child(&self.child), signal);
        }
    }
}

/// The processes of all brokers. Dropping this value kills them.
#[derive(Debug)]
struct Processes(Vec<Process>);

impl Drop for Processes {
    fn drop(&mut self) {
        for process in self.0.iter_mut().filter(|process| process.ended.is_none()) {
            // This call has no effect if the process has ended since.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }
}

/// Starts the brokers and waits until a signal arrives. Then stops them.
pub(super) async fn run(
    args: &DevArgs,
    port: u16,
    mut signals: StopSignals,
    data_dir: &Path,
    stores: Stores<'_>,
    greeting: Greeting,
) -> Outcome {
    let planned = plan(args, port, data_dir)?;
    let seeds: Vec<String> = planned.iter().map(|broker| format!("{:?}", broker.peer())).collect();
    let secure = args.prepare_security(data_dir)?;
    let mut processes = Processes(Vec::new());
    for mut planned in planned {
        if let Some(secure) = &secure {
            planned.socket = secure.socket(planned.id, &planned.data_dir);
        }
        write_config(&planned, &seeds.join(", "), &args.log, secure.as_ref(), stores)?;
        let child = start(&planned)?;
        processes.0.push(Process { planned, child, ended: None });
    }
    tokio::select! {
        ready = all_ready(&mut processes) => ready?,
        () = signals.next() => return stop(processes, signals).await,
    }
    let running = processes.0.iter().filter(|process| process.ended.is_none());
    let addresses: Vec<Address> = running.map(Process::address).collect();
    let _access = tokio::select! {
        access = greeting.set_up_and_say(&addresses, secure.as_ref()) => access?,
        () = signals.next() => return stop(processes, signals).await,
    };
    let _health_file = addresses.first().and_then(|first| HealthFile::write(&first.admin));
    loop {
        tokio::select! {
            () = signals.next() => return stop(processes, signals).await,
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
        for process in &mut processes.0 {
            if process.ends_now() {
                say(format_args!("{}; {} starts it again", ended(process), restart_command(&process.planned)));
            }
        }
        if processes.0.iter().all(|process| process.ended.is_some()) {
            let again = if greeting.is_temporary() {
                ""
            } else {
                "; the data are kept: restart the cluster with the same --data-dir"
            };
            return Err(Failure::failed(format!("all brokers ended{again}")));
        }
    }
}

/// Chooses the ports, addresses and directories of all brokers.
fn plan(args: &DevArgs, first_port: u16, data_dir: &Path) -> Outcome<Vec<Planned>> {
    if data_dir.join("manifest").exists() {
        return Err(Failure::failed(format!(
            "{} holds the data of one broker; run `flowstone dev` without -n there, or choose another --data-dir",
            data_dir.display()
        )));
    }
    std::fs::create_dir_all(data_dir)
        .map_err(|error| Failure::failed(format!("cannot create {}: {error}", data_dir.display())))?;
    // The configuration needs an absolute path, so that a broker can be restarted from any directory.
    let data_dir = std::path::absolute(data_dir).map_err(|error| {
        Failure::failed(format!("cannot determine the absolute path of {}: {error}", data_dir.display()))
    })?;
    // The listeners are kept until all ports are known, so that no port is chosen twice. The brokers bind the ports
    // later.
    let mut held = Vec::new();
    let mut planned = Vec::new();
    for number in 0..args.brokers {
        let mut ports = [0; PORTS_EACH];
        for (port, step) in ports.iter_mut().zip(0..) {
            if step == KAFKA {
                *port = kafka_port::choose(args.listen, args.kafka_port, first_port == PORT, number)?;
            } else if first_port > 0 {
                let past_all = || {
                    Failure::usage(format!(
                        "--port {first_port} leaves no ports for {} brokers; choose a lower one",
                        args.brokers
                    ))
                };
                let ahead = number.checked_mul(PORTS_APART).and_then(|ahead| ahead.checked_add(step));
                *port = ahead.and_then(|ahead| first_port.checked_add(ahead)).ok_or_else(past_all)?;
            }
            // Clients may connect from other machines. The ports for peers and admin HTTP are used on this machine
            // only.
            let is_for_clients = step == 0 || step == KAFKA;
            let address = SocketAddr::new(if is_for_clients { args.listen } else { Ipv4Addr::LOCALHOST.into() }, *port);
            let listener = own_port::bind(address).map_err(|error| {
                Failure::failed(format!(
                    "cannot listen on {address}: {error}; choose other ports with --port, or stop what listens there"
                ))
            })?;
            *port = listener
                .local_addr()
                .map_err(|error| Failure::failed(format!("cannot read the port that the system assigned: {error}")))?
                .port();
            held.push(listener);
        }
        let id = usize::from(number) + 1;
        let own_dir = data_dir.join(format!("broker-{id}"));
        planned.push(Planned {
            id,
            ports,
            client: args.address(ports[0]),
            listens: SocketAddr::new(args.listen, ports[0]),
            kafka: args.address(ports[usize::from(KAFKA)]),
            http: Http::default(),
            config: data_dir.join(format!("broker-{id}.toml")),
            has_data: own_dir.exists(),
            socket: own_dir.join("admin.sock"),
            data_dir: own_dir,
        });
    }
    // These ports come last, because they give way to all others.
    for planned in &mut planned {
        let client_port = if first_port == 0 { 0 } else { planned.ports[0] };
        let (listener, port) = http_port::bind(args.listen, client_port, planned.ports[usize::from(KAFKA)])?;
        planned.http = Http { port, address: args.address(port), url: args.console(port) };
        held.push(listener);
    }
    Ok(planned)
}

fn write_config(planned: &Planned, seeds: &str, log: &str, secure: Option<&Secure>, stores: Stores<'_>) -> Outcome {
    let data_dir = planned.data_dir.to_string_lossy();
    let mut security = String::new();
    if let Some(secure) = secure {
        security = format!("local = {}\n[tls]\n", toml_string(&planned.socket.to_string_lossy()));
        security.extend(secure.tls_section().map(|(key, value)| format!("{key} = {}\n", toml_string(&value))));
    }
    let section = |name: &str, path: Option<&Path>| {
        path.map(|path| format!("[{name}]\nurl = {}\n", toml_string(&path.to_string_lossy()))).unwrap_or_default()
    };
    let (archive, parcels) = (section("archive", stores.archive), section("parcels", stores.parcels));
    let rack = stores.parcels.map(|_| format!("rack = {:?}\n", RACKS[(planned.id - 1) % RACKS.len()]));
    let rack = rack.unwrap_or_default();
    let text = format!(
        "# Written by `flowstone dev -n`.\n[node]\nid = {}\ndata_dir = {}\n{rack}[listen]\nclient = {:?}\npeer = {:?}\n\
         admin = {:?}\nkafka = {:?}\nhttp = {:?}\n{security}[advertise]\nclient = {}\nkafka = {}\nhttp = {}\n\
         [kafka]\nauto_create_topics = true\n[cluster]\nseeds = [{seeds}]\nupgrade_wait = \"0\"\n\
         undelete_window = \"0\"\n[security]\ninsecure = {}\n\
         [group]\ninitial_delay = \"0\"\n[log]\nlevel = {}\n{archive}{parcels}",
        planned.id,
        toml_string(&data_dir),
        planned.listens.to_string(),
        planned.peer(),
        planned.admin(),
        SocketAddr::new(planned.listens.ip(), planned.ports[usize::from(KAFKA)]).to_string(),
        SocketAddr::new(planned.listens.ip(), planned.http.port).to_string(),
        toml_string(&planned.client),
        toml_string(&planned.kafka),
        toml_string(&planned.http.url),
        !planned.listens.ip().is_loopback() && secure.is_none(),
        toml_string(log),
    );
    std::fs::write(&planned.config, text)
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", planned.config.display())))
}

/// Returns `text` as a TOML string literal, with quotes and escapes.
fn toml_string(text: &str) -> String {
    toml_edit::Value::from(text).to_string()
}

fn binary() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| PathBuf::from("flowstone"))
}

fn start(planned: &Planned) -> Outcome<Child> {
    let mut command = Command::new(binary());
    command.arg("broker").arg("--config").arg(&planned.config);
    command.arg("--end-with-parent").arg(std::process::id().to_string());
    // The file contains a broker's whole configuration. An environment variable would give all brokers the same id or
    // directory.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("FLOWSTONE_") {
            command.env_remove(name);
        }
    }
    // Each broker gets a separate process group. So Ctrl-C reaches only this process, which then stops the brokers in
    // order.
    command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
    command.spawn().map_err(|error| Failure::failed(format!("cannot start broker {}: {error}", planned.id)))
}

/// Waits until every broker is ready.
///
/// Fails if a broker that started without data exits before it is ready: a new cluster needs all its brokers to form. A
/// broker with data from an earlier run may exit, because it may have been decommissioned. Also fails if all brokers
/// have exited.
async fn all_ready(processes: &mut Processes) -> Outcome {
    let began = Instant::now();
    let mut told = false;
    let mut waiting: Vec<usize> = (0..processes.0.len()).collect();
    while !waiting.is_empty() {
        let mut reasons = Vec::new();
        for number in std::mem::take(&mut waiting) {
            let process = &mut processes.0[number];
            if process.ends_now() {
                let what = format!("{} before it was ready; see its messages above", ended(process));
                let is_alone = processes.0.iter().all(|process| process.ended.is_some());
                if is_alone || !processes.0[number].planned.has_data {
                    return Err(Failure::failed(what));
                }
                say(format_args!("{what}. The others continue without it"));
                continue;
            }
            match probe::readiness(&process.planned.admin(), Duration::from_secs(1)).await {
                Ok(readiness) if readiness.ready => {}
                Ok(readiness) => {
                    reasons.push(format!("broker {}: {}", process.planned.id, readiness.reasons));
                    waiting.push(number);
                }
                Err(error) => {
                    reasons.push(format!("broker {}: {error}", process.planned.id));
                    waiting.push(number);
                }
            }
        }
        if !told && began.elapsed() > SLOW_AFTER {
            remark(format_args!("waiting for {}", reasons.join("; ").replace('\n', ", ")));
            told = true;
        }
        if !waiting.is_empty() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    Ok(())
}

fn ended(process: &Process) -> String {
    let how = process.ended.map_or_else(|| "still running".to_owned(), |status| status.to_string());
    format!("broker {} (process {}) ended: {how}", process.planned.id, process.child.id())
}

fn restart_command(planned: &Planned) -> String {
    let binary = shell::quoted(&binary().to_string_lossy());
    format!("`{binary} broker --config {}`", shell::quoted(&planned.config.to_string_lossy()))
}

/// Sends SIGTERM to all brokers and waits until they have ended. A second signal, or the deadline, kills the remaining
/// brokers.
async fn stop(mut processes: Processes, mut signals: StopSignals) -> Outcome {
    for process in &processes.0 {
        process.signal(rustix::process::Signal::TERM);
    }
    let deadline = Instant::now() + SHUTDOWN_DEADLINE + Duration::from_secs(1);
    let mut again = std::pin::pin!(signals.again());
    loop {
        for process in &mut processes.0 {
            process.ends_now();
        }
        if processes.0.iter().all(|process| process.ended.is_some()) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::failed(
                "some brokers did not stop in time and were killed; acknowledged records are kept",
            ));
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            () = &mut again => {
                return Err(Failure::failed("stopped at once, without draining, by a second signal"));
            }
        }
    }
}
