//! Tests the shipped `docker-compose.yml` without a container engine. The three brokers of the file run as three
//! processes, with the environment, ports and health check from the file.

use crate::dev_cluster::until;
use crate::running::{FLOWSTONE, Running};
use flowstone_test_support::free_address;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

#[derive(Deserialize)]
struct Compose {
    services: BTreeMap<String, Service>,
    volumes: BTreeMap<String, Option<serde_json::Value>>,
}

#[derive(Deserialize)]
struct Service {
    image: String,
    build: Option<String>,
    pull_policy: String,
    environment: BTreeMap<String, String>,
    ports: Vec<String>,
    volumes: Vec<String>,
    healthcheck: HealthCheck,
    restart: String,
}

#[derive(Deserialize)]
struct HealthCheck {
    test: Vec<String>,
}

/// Maps each host and port in the Docker Compose file to the local address that the test uses instead.
#[derive(Default)]
struct Ports {
    by_place: BTreeMap<(String, String), SocketAddr>,
}

impl Ports {
    fn of(&mut self, host: &str, port: &str) -> String {
        self.by_place.entry((host.to_owned(), port.to_owned())).or_insert_with(free_address).to_string()
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn compose_file_runs_as_three_processes() {
    let text = std::fs::read_to_string(root().join("docker-compose.yml")).expect("it is there");
    let compose: Compose = serde_saphyr::from_str(&text).expect("it is what compose files are");
    assert_eq!(compose.services.len(), 3);
    let shipped = root().join("packaging/broker.toml");
    let data_dir = std::fs::read_to_string(&shipped).expect("it is there");
    let data_dir = data_dir.lines().find_map(|line| line.strip_prefix("data_dir = ")).expect("a data_dir");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut ports = Ports::default();

    // Replace every address in the file by an address with a free port of this machine.
    let mut environments: BTreeMap<&str, BTreeMap<String, String>> = BTreeMap::new();
    let mut servers = Vec::new();
    for (name, service) in &compose.services {
        let mut environment = BTreeMap::new();
        // `FLOWSTONE_SERVER` is for commands in the container, and does not configure the broker.
        for (key, value) in service.environment.iter().filter(|(key, _)| *key != "FLOWSTONE_SERVER") {
            let mut replace = |address: &str| {
                let (listener, address) = address.split_at(address.find('=').map_or(0, |at| at + 1));
                let (host, port) = address.split_once(':').expect("host and port");
                let address = if key.starts_with("FLOWSTONE_LISTEN__") {
                    assert_eq!(host, "0.0.0.0", "other containers must reach it");
                    ports.of(name, port)
                } else if key == "FLOWSTONE_ADVERTISE__CLIENT" || listener == "host=" {
                    // Clients on the host connect to the published port.
                    assert_eq!(host, "localhost");
                    let published = service.ports.iter().find_map(|published| {
                        let rest = published.strip_prefix("127.0.0.1:").expect("published on this machine alone");
                        rest.split_once(':').filter(|(outside, _)| *outside == port).map(|(_, inside)| inside)
                    });
                    ports.of(name, published.expect("the advertised port is published"))
                } else {
                    assert!(compose.services.contains_key(host), "{address} is no service");
                    ports.of(host, port)
                };
                format!("{listener}{address}")
            };
            let items = value.split(',').map(|item| if item.contains(':') { replace(item) } else { item.to_owned() });
            let value = items.collect::<Vec<_>>().join(",");
            if key == "FLOWSTONE_ADVERTISE__CLIENT" {
                servers.push(value.clone());
            }
            environment.insert(key.clone(), value);
        }
        environment.insert("FLOWSTONE_NODE__DATA_DIR".into(), folder.path().join(name).to_string_lossy().into_owned());
        environments.insert(name, environment);
        // The broker's data is on a volume, so it is kept when the container is removed.
        let (volume, target) = service.volumes[0].split_once(':').expect("volume and target");
        assert!(compose.volumes.contains_key(volume), "{volume} is not declared");
        assert_eq!(format!("{target:?}"), data_dir);
        assert_eq!(service.restart, "unless-stopped");
    }

    let command = |environment: &BTreeMap<String, String>, arguments: &[&str]| {
        let mut command = Command::new(FLOWSTONE);
        let arguments = arguments.iter().map(|argument| match *argument {
            "/etc/flowstone/broker.toml" => shipped.to_str().expect("text"),
            other => other,
        });
        command.args(arguments).envs(environment).env_remove("FLOWSTONE_SERVER");
        command
    };
    let brokers: Vec<Running> = environments
        .values()
        .map(|environment| {
            let mut broker =
                Running::spawn(command(environment, &["broker", "--config", "/etc/flowstone/broker.toml"]));
            let mut stderr = broker.child.stderr.take().expect("stderr is piped");
            // Keep reading stderr, because a broker blocks if nothing reads its messages.
            std::thread::spawn(move || std::io::copy(&mut stderr, &mut std::io::sink()));
            broker
        })
        .collect();
    for (name, service) in &compose.services {
        let (kind, check) = service.healthcheck.test.split_first().expect("a check");
        let (program, check) = check.split_first().expect("a program");
        assert_eq!((kind.as_str(), program.as_str()), ("CMD", "flowstone"));
        let check: Vec<&str> = check.iter().map(String::as_str).collect();
        until("a broker to be ready", || {
            Running::spawn(command(&environments[name.as_str()], &check)).end().status.success()
        });
    }
    let servers = servers.join(",");
    let ask = |arguments: &[&str]| Running::start(&[arguments, &["--server", &servers]].concat());
    ask(&["topic", "create", "t", "-r", "3"]).end().ok();
    ask(&["produce", "t"]).with_input(b"one\ntwo\n").ok();
    assert_eq!(ask(&["consume", "t", "-e", "--rack", "b"]).end().text(), "one\ntwo\n");
    let brokers_told = ask(&["cluster", "info", "-o", "json"]).end().json();
    let racks: Vec<_> = brokers_told["brokers"].as_array().expect("a list").iter().map(|told| &told["rack"]).collect();
    assert_eq!(racks, ["a", "b", "c"]);
    // After the brokers have stopped, the health check fails.
    drop(brokers);
    let (name, service) = compose.services.first_key_value().expect("a service");
    let check: Vec<&str> = service.healthcheck.test[2..].iter().map(String::as_str).collect();
    Running::spawn(command(&environments[name.as_str()], &check)).end().fails(4, &["running?"]);
}

#[test]
fn image_is_built_once_and_never_pulled() {
    let compose = std::fs::read_to_string(root().join("docker-compose.yml")).expect("it is there");
    let compose: Compose = serde_saphyr::from_str(&compose).expect("it is what compose files are");
    assert_eq!(compose.services.values().filter(|service| service.build.is_some()).count(), 1);
    for service in compose.services.values() {
        assert_eq!((service.image.as_str(), service.pull_policy.as_str()), ("flowstone", "never"));
    }
}

#[test]
fn image_and_compose_file_have_same_health_check() {
    let dockerfile = std::fs::read_to_string(root().join("Dockerfile")).expect("it is there");
    let compose = std::fs::read_to_string(root().join("docker-compose.yml")).expect("it is there");
    let compose: Compose = serde_saphyr::from_str(&compose).expect("it is what compose files are");
    let check = compose.services["flowstone-1"].healthcheck.test[1..].iter().map(|word| format!("{word:?}"));
    let check = format!("CMD [{}]", check.collect::<Vec<_>>().join(", "));
    assert!(dockerfile.contains(&check), "{check}");
    // The image does not run as root, and it stops with the signal that the broker expects.
    let (_, image) = dockerfile.rsplit_once("\nFROM ").expect("a last stage");
    assert!(image.contains(" ca-certificates ") && image.contains(" --uid 10001 "));
    assert!(image.contains("\nUSER 10001\n") && dockerfile.contains("\nSTOPSIGNAL SIGTERM\n"));
    // Without this setting, `docker run -p 7070:7070 flowstone dev` would listen on loopback, which published ports do
    // not reach.
    assert!(dockerfile.contains("\nENV FLOWSTONE_DEV_LISTEN=0.0.0.0\n"));
    // Without this one, the health check would not find `dev --port 9000`.
    assert!(dockerfile.contains("\nENV FLOWSTONE_DEV_HEALTH_FILE="));
}

#[test]
fn shipped_configuration_is_valid() {
    let shipped = root().join("packaging/broker.toml");
    let mut command = Command::new(FLOWSTONE);
    command.args(["config", "check", "--config"]).arg(shipped);
    Running::spawn(command).end().ok();
}
