//! Binds a port as a broker will, to find out whether it is free.

use std::io;
use std::net::{SocketAddr, TcpListener};

/// Listens on `address`. Fails if that would take clients from another program, such as a Kafka in a container.
pub(super) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    if flowstone_platform::sockets::would_share_port(address) {
        return Err(rustix::io::Errno::ADDRINUSE.into());
    }
    TcpListener::bind(address)
}
