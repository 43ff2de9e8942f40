//! Chooses the port on which a development broker listens for Kafka clients.

use super::{PORTS_APART, own_port};
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use std::net::{IpAddr, SocketAddr};

const KAFKA_PORT: u16 = 9092;

/// Returns the Kafka port for broker `number`, counted from 0. A result of 0 means any free port.
///
/// The first broker's port is `given` (from `--kafka-port`), or else 9092. Each further broker adds 100. Without
/// `given`, the result is 0 if the computed port is in use, or if `has_default_ports` is false (`--port` is not 7070).
pub(super) fn choose(listen: IpAddr, given: Option<u16>, has_default_ports: bool, number: u16) -> Outcome<u16> {
    let first = given.unwrap_or(if has_default_ports { KAFKA_PORT } else { 0 });
    if first == 0 {
        return Ok(0);
    }
    let port = first.checked_add(number * PORTS_APART).ok_or_else(|| {
        Failure::usage(format!("--kafka-port {first} leaves no port for broker {}; choose a lower one", number + 1))
    })?;
    let address = SocketAddr::new(listen, port);
    match own_port::bind(address) {
        Ok(_) => Ok(port),
        Err(error) if given.is_some() => Err(Failure::failed(format!(
            "cannot listen on {address}: {error}; choose another port with --kafka-port, or stop what listens there"
        ))),
        Err(error) => {
            say(format_args!("cannot listen on {address}: {error}; Kafka clients get another port"));
            Ok(0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_is_an_error_only_if_it_was_given() {
        let [.., high, low] = std::process::id().to_be_bytes();
        let listen = IpAddr::from([127, 251, high, low]);
        // If this fails, another program has the port, which serves the test as well.
        let _kafka = std::net::TcpListener::bind((listen, KAFKA_PORT));
        assert_eq!(choose(listen, None, true, 0).ok(), Some(0));
        assert_eq!(choose(listen, None, true, 7).ok(), Some(9792));
        assert_eq!(choose(listen, None, false, 7).ok(), Some(0));
        assert!(choose(listen, Some(KAFKA_PORT), true, 0).is_err());
        assert!(choose(listen, Some(65_500), true, 1).is_err());
    }
}
