//! `flowstone dev`: starts one or several brokers for development, without any configuration.

mod archive;
mod cluster;
mod directory;
mod greeting;
mod http_port;
mod kafka_port;
mod name;
mod own_port;
mod secure;
mod stdin;

use crate::command_line::args::Common;
use crate::commands::broker::{FOR_DEVELOPMENT, init_log, serve, start_failure};
use crate::connect::health_file::HealthFile;
use crate::failure::{Failure, Outcome, chain};
use crate::output::stdio::{say, waiting_for};
use crate::signals::StopSignals;
use crate::web::start_broker;
use clap::Args;
use directory::{Directory, Stores};
use flowstone_broker::config::{KafkaAddress, LocalSocket};
use flowstone_broker::{Config, StartError};
use greeting::{Address, Greeting};
use secure::Secure;
use std::net::{AddrParseError, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Port for clients if none is given.
const PORT: u16 = 7070;
/// Highest allowed client port. The two ports after it are needed for peers and admin HTTP.
const PORT_MAX: u16 = u16::MAX - 2;
/// Distance between the port numbers of consecutive brokers in a development cluster.
const PORTS_APART: u16 = 100;
const PORT_VARIABLE: &str = "FLOWSTONE_DEV_PORT";

const EXAMPLES: &str = "\
Examples:
  flowstone dev                          One broker, whose data are removed at the end
  flowstone dev --data-dir ./data        One broker, whose data are kept
  flowstone dev -n 3                     A cluster of three
  flowstone dev --secure                 With TLS, a login and permissions, and a profile to connect
  flowstone dev --archive                With backups, in a folder beside the data
  flowstone dev -n 3 --parcels           Three racks, and a folder as the bucket between them
  flowstone dev --for-tests              For a test suite: free ports, a line of JSON, and an end with stdin
  flowstone dev --listen 0.0.0.0         Reachable from outside of a container, as with docker run -p 7070:7070";

/// Run a broker or a small cluster for development, without any setup; Ctrl-C stops it
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DevArgs {
    /// Number of brokers. Several brokers run as separate processes and form a real cluster
    #[arg(short = 'n', long = "brokers", value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=99))]
    brokers: u16,

    /// Require TLS and a login, and enforce permissions. Creates certificates, the user admin and a profile
    #[arg(long)]
    secure: bool,

    /// For a test suite: take free ports, print the addresses as one line of JSON when ready, and stop when stdin closes
    #[arg(long)]
    for_tests: bool,

    /// Folder for the data. Without this flag, the data goes to a temporary folder that is removed at the end
    #[arg(long, value_name = "DIR", env = "FLOWSTONE_DEV_DATA_DIR")]
    data_dir: Option<PathBuf>,

    /// Enable the archive in this folder, for backups and old records. Without DIR: a folder beside the data, which is kept
    /// if they are
    #[arg(long, value_name = "DIR", num_args = 0..=1)]
    archive: Option<Option<PathBuf>>,

    /// Spread the brokers over the racks a, b and c, and use this folder as the bucket of topics with
    /// flowstone.replication=bucket. Without DIR: a folder beside the data
    #[arg(long, value_name = "DIR", num_args = 0..=1)]
    parcels: Option<Option<PathBuf>>,

    /// Port for clients. The next three ports are for peers, admin HTTP and the console. Each further broker adds 100
    /// to all four. With 0, any free ports are used [env: FLOWSTONE_DEV_PORT] [default: 7070]
    // `port_of_variable` reads the variable, because clap would refuse the one that Kubernetes sets.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(..=i64::from(PORT_MAX)))]
    port: Option<u16>,

    /// Port for Kafka clients; that of the next broker is 100 higher. 0 takes any free port [default: 9092; any free
    /// port if 9092 is in use or --port is not 7070]
    #[arg(long, value_name = "PORT")]
    kafka_port: Option<u16>,

    /// Address on which clients connect; 0.0.0.0 is every network interface. Without --secure, everyone who can reach
    /// it can read, write and delete everything
    #[arg(long, value_name = "ADDRESS", env = "FLOWSTONE_DEV_LISTEN", default_value_t = Ipv4Addr::LOCALHOST.into(),
          value_parser = listen)]
    listen: IpAddr,

    /// Host name that clients are told to connect to. Without this flag: the address of --listen if that is a loopback
    /// address, otherwise localhost
    #[arg(long, value_name = "HOST", env = "FLOWSTONE_DEV_ADVERTISE", value_parser = host)]
    advertise: Option<String>,

    /// What the broker logs on stderr: error, warn, info, debug, trace, or per module
    #[arg(long, value_name = "LEVEL", env = "FLOWSTONE_DEV_LOG", default_value = "warn")]
    log: String,
}

impl DevArgs {
    /// Returns the host name that the broker gives to clients: that of `--advertise`, or else `localhost` if `--listen`
    /// is not a loopback address. `None` means that clients are given the listen address.
    fn advertised(&self) -> Option<&str> {
        self.advertise
            .as_deref()
            .filter(|host| !host.is_empty())
            .or((!self.listen.is_loopback()).then_some("localhost"))
    }

    /// Creates the certificates and the password for `--secure`. Returns `None` without that flag.
    fn prepare_security(&self, data_dir: &Path) -> Outcome<Option<Secure>> {
        if !self.secure && secure::has_used(data_dir) {
            return Err(Failure::failed(format!(
                "{} holds the data of a cluster that needs a login; add --secure, or choose another --data-dir",
                data_dir.display()
            )));
        }
        let mut hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
        let listen = (!self.listen.is_unspecified()).then(|| self.listen.to_string());
        for host in self.advertised().map(str::to_owned).into_iter().chain(listen) {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        self.secure.then(|| Secure::prepare(data_dir, &hosts)).transpose()
    }

    /// Returns the `HOST:PORT` to which clients connect.
    fn address(&self, port: u16) -> String {
        match self.advertised() {
            Some(host) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
            Some(host) => format!("{host}:{port}"),
            None => SocketAddr::new(self.listen, port).to_string(),
        }
    }

    /// Returns the URL of the console. On loopback it needs no TLS, which spares the browser's warning of the CA.
    fn console(&self, port: u16) -> String {
        let scheme = if self.secure && !self.listen.is_loopback() { "https" } else { "http" };
        format!("{scheme}://{}", self.address(port))
    }
}

/// Parses the address on which to listen. An empty text, as from an empty environment variable, gives 127.0.0.1.
fn listen(text: &str) -> Result<IpAddr, AddrParseError> {
    if text.is_empty() { Ok(Ipv4Addr::LOCALHOST.into()) } else { text.parse() }
}

/// Parses the value of `--advertise`: a host name or an IP address, without a port. Accepts an empty text, which later
/// counts as if the flag were not set.
fn host(text: &str) -> Result<String, String> {
    let is_name = !text.contains([':', '/', ' ']);
    if is_name || text.parse::<Ipv6Addr>().is_ok() {
        Ok(text.to_owned())
    } else {
        Err("write a host name alone; clients are told the port of --port with it".to_owned())
    }
}

/// Parses the value of `FLOWSTONE_DEV_PORT` as a port. A URL is ignored, because Kubernetes sets a variable of this
/// name to the URL of any service called `flowstone-dev`.
fn port_of_variable(value: Option<&str>) -> Outcome<Option<u16>> {
    match value {
        None | Some("") => Ok(None),
        Some(url) if url.contains("://") => Ok(None),
        Some(port) => match port.parse() {
            Ok(port @ ..=PORT_MAX) => Ok(Some(port)),
            _ => Err(Failure::usage(format!("{PORT_VARIABLE}={port} is not a port; write a number up to {PORT_MAX}"))),
        },
    }
}

pub(crate) async fn run(args: DevArgs, common: &Common) -> Outcome {
    let began = Instant::now();
    let port = match args.port {
        Some(port) => port,
        None if args.for_tests => 0,
        None => port_of_variable(std::env::var(PORT_VARIABLE).ok().as_deref())?.unwrap_or(PORT),
    };
    if args.parcels.is_some() && args.brokers == 1 {
        return Err(Failure::usage("--parcels needs brokers in several racks; add -n 3"));
    }
    // Install the handlers before the first file is created, so that an early Ctrl-C also cleans up.
    let signals = StopSignals::new()?;
    if flowstone_platform::IS_PORTABLE {
        say(format_args!("note: {FOR_DEVELOPMENT}"));
    }
    if args.for_tests {
        stdin::stop_at_end();
    }
    let temporary;
    let data_dir = match &args.data_dir {
        Some(data_dir) => data_dir.clone(),
        None => {
            temporary = tempfile::Builder::new().prefix("flowstone-dev-").tempdir().map_err(|error| {
                Failure::failed(format!("cannot create a temporary folder: {error}; use --data-dir"))
            })?;
            temporary.path().to_owned()
        }
    };
    let create = |flag: &str, asked: &Option<Option<PathBuf>>| {
        asked.as_ref().map(|given| Directory::create(flag, given.as_deref(), args.data_dir.as_deref())).transpose()
    };
    let (archive, parcels) = (create("archive", &args.archive)?, create("parcels", &args.parcels)?);
    let stores = Stores {
        archive: archive.as_ref().map(|directory| directory.path.as_path()),
        parcels: parcels.as_ref().map(|directory| directory.path.as_path()),
    };
    let format = (!args.for_tests).then_some(common.output);
    let greeting = Greeting::new(&data_dir, args.data_dir.is_none(), stores, format, began);
    if args.brokers > 1 {
        return cluster::run(&args, port, signals, &data_dir, stores, greeting).await;
    }
    if data_dir.join("broker-1.toml").exists() {
        return Err(Failure::failed(format!(
            "{} holds the data of several brokers; say how many with -n, or choose another --data-dir",
            data_dir.display()
        )));
    }
    let mut config = Config::dev(&data_dir, port);
    config.archive.url = stores.archive.map(|path| path.display().to_string()).unwrap_or_default();
    let kafka_port = kafka_port::choose(args.listen, args.kafka_port, port == PORT, 0)?;
    let is_told = args.advertised().is_some();
    // The advertised address needs the port before the broker starts. So a free port is chosen here if the port is 0.
    let known = |port| if is_told && port == 0 { free_port(args.listen) } else { Ok(port) };
    let (port, kafka_port) = (known(port)?, known(kafka_port)?);
    let for_kafka = |address| vec![KafkaAddress { name: KafkaAddress::DEFAULT_NAME.to_owned(), address }];
    config.kafka.listen = for_kafka(SocketAddr::new(args.listen, kafka_port).to_string());
    config.kafka.auto_create_topics = true;
    config.listen.client = SocketAddr::new(args.listen, port).to_string();
    if is_told {
        config.advertise.client = args.address(port);
        config.kafka.advertise = for_kafka(args.address(kafka_port));
    }
    let (_, http_port) = http_port::bind(args.listen, port, kafka_port)?;
    // If the system chooses the ports, it could give this one to another listener before the broker binds it.
    config.http.listen = vec![SocketAddr::new(args.listen, if port == 0 { 0 } else { http_port }).to_string()];
    if is_told {
        config.http.advertise.extend(args.console(http_port).parse());
    }
    let secure = args.prepare_security(&data_dir)?;
    config.security.insecure = !args.listen.is_loopback() && secure.is_none();
    if let Some(secure) = &secure {
        config.local_socket = LocalSocket::At(secure.socket(1, &data_dir));
        for (key, value) in secure.tls_section() {
            config.set_key(&format!("tls.{key}"), &value).map_err(|error| Failure::usage(chain(&error)))?;
        }
    }
    let advertised = config.advertise.client.clone();
    config.log.level = args.log.clone();
    let level = init_log(&config)?;
    let started = waiting_for(|| "waiting for the broker to check its data".to_owned(), start_broker(config)).await;
    let broker = started.map_err(|error| match error {
        // The error's own advice names a configuration key, but `dev` has no configuration file.
        StartError::Bind { address, source, .. } => Failure::failed(format!(
            "cannot listen on {address}: {source}; choose other ports with --port, or stop what listens there"
        )),
        error => start_failure(error),
    })?;
    let listens = broker.client_addr.to_string();
    let addresses = [Address {
        id: 1,
        process: std::process::id(),
        client: if advertised.is_empty() { listens.clone() } else { advertised },
        listens,
        kafka: args.address(broker.kafka_addrs[0].port()),
        http: args.address(broker.http_addrs[0].port()),
        console: args.console(broker.http_addrs[0].port()),
        peer: None,
        admin: broker.admin_addr.to_string(),
        socket: broker.local_socket.as_ref().map(|socket| socket.display().to_string()),
    }];
    let _access = greeting.set_up_and_say(&addresses, secure.as_ref()).await?;
    let _health_file = HealthFile::write(&addresses[0].admin);
    serve(broker, level, signals, None).await
}

fn free_port(address: IpAddr) -> Outcome<u16> {
    let found = TcpListener::bind((address, 0)).and_then(|listener| listener.local_addr());
    found
        .map(|address| address.port())
        .map_err(|error| Failure::failed(format!("cannot listen on {address}: {error}; choose another --listen")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_service_url_is_ignored_as_port() {
        for (value, port) in [
            (None, None),
            (Some(""), None),
            (Some("tcp://10.96.0.9:7070"), None),
            (Some("udp://10.96.0.9:7070"), None),
            (Some("7171"), Some(7171)),
            (Some("0"), Some(0)),
        ] {
            assert_eq!(port_of_variable(value).expect("valid"), port, "{value:?}");
        }
        for value in ["10.96.0.9:7070", "70000", "65534", "-1", "seven"] {
            assert!(port_of_variable(Some(value)).is_err(), "{value}");
        }
    }

    #[test]
    fn advertised_host_without_port_or_scheme_is_accepted() {
        for text in ["localhost", "broker-1.example.com", "10.0.0.1", "::1"] {
            assert_eq!(host(text).as_deref(), Ok(text));
        }
        for text in ["localhost:7070", "http://localhost", "a b"] {
            assert!(host(text).is_err(), "{text}");
        }
    }

    #[test]
    fn empty_variables_count_as_not_set() {
        assert_eq!(listen(""), Ok(Ipv4Addr::LOCALHOST.into()));
        assert!(listen("localhost").is_err());
        let args = DevArgs {
            brokers: 1,
            secure: false,
            for_tests: false,
            data_dir: None,
            archive: None,
            parcels: None,
            port: None,
            kafka_port: None,
            listen: Ipv4Addr::UNSPECIFIED.into(),
            advertise: Some(host("").expect("no host")),
            log: String::new(),
        };
        assert_eq!(args.address(7070), "localhost:7070");
    }
}
