//! Where `flowstone dev` opens the port.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;

use crate::support::running::Running;
use crate::support::{Api, Cluster};

#[tokio::test]
async fn each_broker_has_a_port_of_its_own() {
    let cluster = Cluster::open();
    assert_eq!(cluster.ready["console"], format!("http://{}", cluster.api(1).address));
    for broker in 1..=3 {
        assert_eq!(cluster.api(broker).get("session").await.ok()["broker"], broker);
    }
}

#[tokio::test]
async fn port_follows_the_client_port_unless_it_is_taken() {
    // The system hands out no port this low.
    let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let port = (21_000..22_000).step_by(4).find(|port| (*port..*port + 4).all(free)).expect("four free ports");
    let (first, usual) = (port.to_string(), format!("127.0.0.1:{}", port + 3));
    let console = async |kafka_port: u16| {
        let (kafka_port, data) = (kafka_port.to_string(), tempfile::tempdir().expect("a folder"));
        let data_dir = data.path().to_str().expect("text");
        let mut dev = Running::start(&["dev", "--port", &first, "--kafka-port", &kafka_port, "--data-dir", data_dir]);
        let mut lines =
            BufReader::new(dev.child.stdout.as_mut().expect("stdout is piped")).lines().map_while(Result::ok);
        let address =
            lines.find_map(|line| Some(line.strip_prefix("  console     http://")?.to_owned())).expect("a URL");
        Api::at(&address).get("session").await.ok();
        address
    };
    assert_eq!(console(0).await, usual);
    assert_ne!(console(port + 3).await, usual);
    let _taken = TcpListener::bind(&usual).expect("free again");
    assert_ne!(console(0).await, usual);
}
