//! Where `flowstone dev` opens the port.

use std::net::TcpListener;

use flowstone_test_support::free_block;

use crate::support::running::{Running, greeting};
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
    let port = free_block();
    let (first, usual) = (port.to_string(), format!("127.0.0.1:{}", port + 3));
    let console = async |kafka_port: u16| {
        let (kafka_port, data) = (kafka_port.to_string(), tempfile::tempdir().expect("a folder"));
        let data_dir = data.path().to_str().expect("text");
        let mut dev = Running::start(&["dev", "--port", &first, "--kafka-port", &kafka_port, "--data-dir", data_dir]);
        let greeting = greeting(&mut dev);
        let address = greeting.lines().find_map(|line| line.strip_prefix("  console     http://")).expect("a URL");
        Api::at(address).get("session").await.ok();
        address.to_owned()
    };
    assert_eq!(console(0).await, usual);
    assert_ne!(console(port + 3).await, usual);
    let _taken = TcpListener::bind(&usual).expect("free again");
    assert_ne!(console(0).await, usual);
}
