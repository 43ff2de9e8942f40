//! Advice about the network between brokers.

use super::operator::{DOCTOR, HEALTH, Operator, until};
use flowstone_chaos::{Node, free_address};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};

/// Waits until the health that the HTTP API returns has `text`.
#[track_caller]
fn http_health_says(http: SocketAddr, text: &str) {
    until(&format!("the HTTP API to say `{text}`"), || {
        let mut socket = TcpStream::connect(http).expect("connected");
        let request = format!("GET /api/v1/cluster/health HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).expect("sent");
        let response = std::io::read_to_string(socket).expect("a response");
        if response.contains(text) { Ok(()) } else { Err(response) }
    });
}

#[test]
#[ignore = "long: waits until brokers give up on links"]
fn cut_links_are_mended() {
    let mut operator = Operator::prepare_with_proxies(4).started();
    operator.create_on("t", "1,2,4");
    let controller = operator.json(HEALTH)["controller"].as_i64().expect("a controller") as i32;
    operator.cluster.network().cut(Node::Broker(controller), Node::Broker(4));
    operator.is_told(HEALTH, "check the network, the firewalls and `advertise.peer`");
    operator.is_told("cluster health -o wide", "check the network between it and broker");
    operator.cluster.isolate(4);
    operator.is_told("doctor", "allow connections between the brokers");
    operator.cluster.network().heal();
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for a controller that cannot come"]
fn brokers_that_cannot_elect_a_controller_are_connected() {
    let http = free_address();
    let mut operator = Operator::prepare_with_proxies(3);
    operator.set(1, &format!("listen.http={http}"));
    let mut operator = operator.started();
    operator.cluster.isolate(1);
    operator.cluster.isolate(2);
    operator.is_told(DOCTOR, "if it lasts, check the network between the brokers");
    http_health_says(http, "and check the network between them");
    operator.cluster.network().heal();
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for the timeouts of calls"]
fn late_controller_gets_its_network_back() {
    let http = free_address();
    let mut operator = Operator::prepare_with_proxies(4);
    operator.set(4, &format!("listen.http={http}"));
    let mut operator = operator.started();
    http_health_says(http, r#""healthy":true"#);
    // Broker 4 still hears the controller, but its questions do not arrive.
    (1..=3).for_each(|id| operator.cluster.network().cut_one_way(Node::Broker(4), Node::Broker(id)));
    http_health_says(http, "if this lasts, check that broker's load and network");
    operator.cluster.network().heal();
    http_health_says(http, r#""healthy":true"#);
    operator.is_mended();
}
