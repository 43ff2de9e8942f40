//! Chooses the port on which a development broker serves the HTTP API and the console.

use super::own_port;
use crate::failure::{Failure, Outcome};
use std::net::{IpAddr, TcpListener};

/// Distance between a broker's port for clients and its HTTP port.
const AFTER_CLIENT_PORT: u16 = 3;

/// Binds the HTTP port of the broker with `client_port`, and returns it with its number. Takes any free port if
/// `client_port` is 0, or if the usual one is in use or is `kafka_port`.
pub(super) fn bind(listen: IpAddr, client_port: u16, kafka_port: u16) -> Outcome<(TcpListener, u16)> {
    let usual = client_port.checked_add(AFTER_CLIENT_PORT).filter(|port| client_port > 0 && *port != kafka_port);
    let bound = own_port::bind((listen, usual.unwrap_or(0)).into()).or_else(|_| TcpListener::bind((listen, 0)));
    let bound = bound.and_then(|listener| listener.local_addr().map(|address| (listener, address.port())));
    bound.map_err(|error| Failure::failed(format!("cannot listen on {listen}: {error}; choose another --listen")))
}
