//! Reserves ports for listeners that are bound later, are bound again after a restart, or must stay closed.
//!
//! A port stays reserved until this process ends. No other test gets it meanwhile, in this process or in another one:
//! - The ports are below 32768. The system gives none of these to an outgoing connection, or to a listener on port 0.
//! - Each block of ports has a lock: a name among Linux's abstract sockets. Only one socket can have that name, and the
//!   system frees it when the process ends, even by SIGKILL.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

const PORTS: Range<u16> = 20_000..32_000;
/// A block has the ports of `flowstone dev -n 4`: five consecutive ones for each broker, and 100 from broker to broker.
const BROKERS: u16 = 4;
const PORTS_EACH: u16 = 5;
const BROKERS_APART: u16 = 100;

/// Reserves a port on 127.0.0.1, and returns its address.
pub fn free_address() -> SocketAddr {
    static UNUSED: Mutex<Vec<u16>> = Mutex::new(Vec::new());
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    if unused.is_empty() {
        unused.extend(block(free_block()));
    }
    (Ipv4Addr::LOCALHOST, unused.pop().expect("a block has ports")).into()
}

/// Reserves ports for up to four brokers, and returns the flags that make `flowstone dev` use them. With `--port 0`,
/// `dev` releases the ports that it has chosen before its brokers bind them, and another test could take one.
pub fn dev_port_flags() -> [String; 2] {
    let first = free_block();
    [format!("--port={first}"), format!("--kafka-port={}", first + PORTS_EACH - 1)]
}

/// Reserves a block of ports, and returns the first one. The block has the next four ports too.
pub fn free_block() -> u16 {
    let rows = PORTS.step_by((BROKERS * BROKERS_APART).into());
    let mut firsts: Vec<u16> = rows.flat_map(|row| (row..row + BROKERS_APART).step_by(PORTS_EACH.into())).collect();
    // Each process begins at another block, because clients of an ended test may still call their ports for a moment.
    let begin = std::process::id() as usize % firsts.len();
    firsts.rotate_left(begin);
    for first in firsts {
        let name = unix::SocketAddr::from_abstract_name(format!("flowstone-test-ports-{first}")).expect("a short name");
        if let Ok(lock) = UnixDatagram::bind_addr(&name)
            && block(first).all(is_free)
        {
            std::mem::forget(lock);
            return first;
        }
    }
    panic!("no block of ports in {PORTS:?} is free")
}

fn block(first: u16) -> impl Iterator<Item = u16> {
    (0..BROKERS).flat_map(move |broker| (0..PORTS_EACH).map(move |port| first + broker * BROKERS_APART + port))
}

/// Returns whether no program listens on the port. The probe does not listen itself: a child that another thread is
/// starting has a copy of the socket for a moment, and a listening copy would keep the port in use.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).and_then(|()| socket.bind((Ipv4Addr::LOCALHOST, port).into())).is_ok()
}
