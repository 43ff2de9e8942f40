//! A TCP proxy in front of one listener of a broker. It determines which node has opened a connection, and delays or
//! holds back the data according to the link between this node and the broker.
//!
//! Two threads forward each direction of a connection. The first thread reads pieces of data and puts them into a
//! queue. The second one waits until the link lets a piece pass, and writes it.
//!
//! The queue holds at most `QUEUE_PIECES` pieces. If it is full, the proxy stops reading, and TCP slows the sender
//! down.

use crate::failure::{Failure, Outcome};
use crate::network::{Network, Node};
use flowstone_test_support::free_address;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Instant;

/// Maximum number of bytes that the proxy reads and forwards at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum number of data chunks that the proxy buffers per connection and direction.
const QUEUE_PIECES: usize = 64;

/// Which nodes connect to a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialers {
    /// Other brokers connect to the proxy. The proxy identifies each connecting broker by the process that owns the
    /// connecting socket.
    Brokers,
    /// Clients connect to the proxy. The proxy does not distinguish between clients, so a network fault affects all of
    /// them.
    Clients,
}

/// A running proxy. Dropping it closes its listener and all its connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<ProxyState>,
}

#[derive(Debug)]
struct ProxyState {
    network: Arc<Network>,
    /// The broker behind this proxy.
    node: Node,
    dialers: Dialers,
    /// Address of the broker's listener. `None` while the broker is not running. Locked only to read or replace the
    /// address.
    target: Mutex<Option<SocketAddr>>,
    /// Both sockets of every connection, so that they can be closed. Locked only to read or change the list.
    connections: Mutex<Vec<TcpStream>>,
    closed: AtomicBool,
}

impl Proxy {
    /// Starts a proxy for the broker `node`, on a free port of the loopback interface. `dialers` says whether clients
    /// or other brokers connect to the proxy.
    ///
    /// # Errors
    /// No port is free.
    pub fn start(network: &Arc<Network>, node: Node, dialers: Dialers) -> Outcome<Proxy> {
        let address = free_address();
        let listener = TcpListener::bind(address).map_err(Failure::of("a proxy cannot listen"))?;
        let shared = Arc::new(ProxyState {
            network: network.clone(),
            node,
            dialers,
            target: Mutex::new(None),
            connections: Mutex::new(Vec::new()),
            closed: AtomicBool::new(false),
        });
        let accepting = shared.clone();
        thread::spawn(move || {
            for connection in listener.incoming() {
                if accepting.closed.load(Ordering::Acquire) {
                    return;
                }
                if let Ok(connection) = connection {
                    let shared = accepting.clone();
                    thread::spawn(move || shared.connect(connection, address));
                }
            }
        });
        Ok(Proxy { address, shared })
    }

    /// Returns the address on which the proxy listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the address to which new connections are forwarded. Existing connections are not affected.
    pub fn set_target(&self, target: Option<SocketAddr>) {
        *self.shared.target.lock().unwrap_or_else(PoisonError::into_inner) = target;
    }

    /// Closes all connections at once, like a firewall that has lost its state.
    pub fn reset(&self) {
        let mut connections = self.shared.connections.lock().unwrap_or_else(PoisonError::into_inner);
        for connection in connections.drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.reset();
        // This connection wakes the thread that accepts connections, so that it ends.
        let _ = TcpStream::connect(self.address);
    }
}

impl ProxyState {
    fn connect(self: Arc<Self>, dialed: TcpStream, address: SocketAddr) {
        let Some(from) = self.dialer(&dialed, address) else { return };
        // While the link is cut, the client's connection waits and the broker does not learn of it, as if the first
        // packet was lost.
        let now = Instant::now();
        if !self.network.wait_to_pass(from, self.node, now) || !self.network.wait_to_pass(self.node, from, now) {
            return;
        }
        let target = *self.target.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Ok(answered)) = target.map(TcpStream::connect) else { return };
        let _ = (dialed.set_nodelay(true), answered.set_nodelay(true));
        if let (Ok(one), Ok(other)) = (dialed.try_clone(), answered.try_clone()) {
            self.keep(one);
            self.keep(other);
        }
        let (Ok(dialed_reads), Ok(answered_reads)) = (dialed.try_clone(), answered.try_clone()) else { return };
        let there = self.clone();
        thread::spawn(move || there.pass(from, there.node, dialed_reads, answered));
        self.pass(self.node, from, answered_reads, dialed);
    }

    fn dialer(&self, dialed: &TcpStream, address: SocketAddr) -> Option<Node> {
        if self.dialers == Dialers::Clients {
            return Some(Node::Clients);
        }
        let processes = self.network.processes();
        let candidates: Vec<u32> = processes.iter().map(|(_, process)| *process).collect();
        let process = self.network.connections().process_of(dialed.peer_addr().ok()?, address, &candidates);
        let node = processes.into_iter().find(|(_, known)| Some(*known) == process).map(|(node, _)| node);
        Some(node.unwrap_or(Node::Stranger))
    }

    fn keep(&self, connection: TcpStream) {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        // Removes connections that have ended from the list.
        connections.retain(|connection| connection.peer_addr().is_ok());
        connections.push(connection);
    }

    /// Forwards one direction of a connection, from the socket `reads` to the socket `writes`, until the connection
    /// ends. Applies the cuts and delays of the network link from the node `from` to the node `to`.
    fn pass(&self, from: Node, to: Node, reads: TcpStream, mut writes: TcpStream) {
        let Ok(mut reader) = reads.try_clone() else { return };
        let (queue, queued) = mpsc::sync_channel::<(Instant, Vec<u8>)>(QUEUE_PIECES);
        let network = self.network.clone();
        let reading = thread::spawn(move || {
            let mut piece = vec![0; PIECE_BYTES];
            // The end of the stream is queued like a piece of data. It must not overtake delayed data, or pass a cut
            // link.
            loop {
                let bytes = reader.read(&mut piece).unwrap_or(0);
                let sent = queue.send((network.due(from, to), piece[..bytes].to_vec()));
                if bytes == 0 || sent.is_err() {
                    return;
                }
            }
        });
        for (due, piece) in &queued {
            if !self.network.wait_to_pass(from, to, due) || piece.is_empty() || writes.write_all(&piece).is_err() {
                break;
            }
        }
        let _ = (writes.shutdown(Shutdown::Write), reads.shutdown(Shutdown::Read));
        // The reading thread may be waiting for space in the queue, or for data. Both are ended here.
        drop(queued);
        let _ = reading.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Link;
    use std::time::Duration;

    const NODE: Node = Node::Broker(1);
    /// Time limit for each wait. No step of these tests takes this long.
    const HANG: Duration = Duration::from_secs(60);

    /// Opens a test connection from a client through a proxy to a stand-in for a broker. Returns the network, the
    /// proxy, and the sockets at the client's end and at the broker's end.
    fn through() -> (Arc<Network>, Proxy, TcpStream, TcpStream) {
        let network = Arc::new(Network::default());
        let proxy = Proxy::start(&network, NODE, Dialers::Clients).expect("a proxy");
        let behind = TcpListener::bind("127.0.0.1:0").expect("a port");
        proxy.set_target(behind.local_addr().ok());
        let client = TcpStream::connect(proxy.address()).expect("it listens");
        let (broker, _) = behind.accept().expect("it is dialed");
        client.set_read_timeout(Some(HANG)).expect("a timeout");
        broker.set_read_timeout(Some(HANG)).expect("a timeout");
        (network, proxy, client, broker)
    }

    fn comes(stream: &mut TcpStream, bytes: &[u8]) {
        let mut got = vec![0; bytes.len()];
        stream.read_exact(&mut got).expect("it comes");
        assert_eq!(got, bytes);
    }

    #[test]
    fn one_way_cut_delays_only_that_direction() {
        let (network, _proxy, mut client, mut broker) = through();
        network.cut_one_way(Node::Clients, NODE);
        client.write_all(b"asked").expect("room");
        broker.write_all(b"told").expect("room");
        comes(&mut client, b"told");
        broker.set_nonblocking(true).expect("a mode");
        assert!(broker.read(&mut [0; 8]).is_err(), "nothing passed");
        broker.set_nonblocking(false).expect("a mode");
        network.heal();
        comes(&mut broker, b"asked");
    }

    #[test]
    fn end_of_stream_waits_for_cut_link() {
        let (network, _proxy, client, mut broker) = through();
        network.cut(Node::Clients, NODE);
        drop(client);
        broker.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
        assert!(broker.read(&mut [0; 8]).is_err(), "neither bytes nor an end");
        broker.set_read_timeout(Some(HANG)).expect("a timeout");
        network.heal();
        assert_eq!(broker.read(&mut [0; 8]).expect("an end"), 0);
    }

    #[test]
    fn connection_over_cut_link_waits() {
        let (network, proxy, ..) = through();
        let behind = TcpListener::bind("127.0.0.1:0").expect("a port");
        proxy.set_target(behind.local_addr().ok());
        network.cut_one_way(NODE, Node::Clients);
        let mut client = TcpStream::connect(proxy.address()).expect("it listens");
        client.write_all(b"hello").expect("room");
        behind.set_nonblocking(true).expect("a mode");
        assert!(behind.accept().is_err(), "no connection arrived");
        network.heal();
        behind.set_nonblocking(false).expect("a mode");
        comes(&mut behind.accept().expect("the connection arrives").0, b"hello");
    }

    #[test]
    fn delay_and_loss_take_time_and_drop_no_bytes() {
        let (network, _proxy, mut client, mut broker) = through();
        let delay = Duration::from_millis(80);
        network.set(Node::Clients, NODE, Link { delay, ..Link::default() });
        let began = Instant::now();
        client.write_all(b"late").expect("room");
        comes(&mut broker, b"late");
        assert!(began.elapsed() >= delay);
        network.set(Node::Clients, NODE, Link { loss: 1.0, ..Link::default() });
        let began = Instant::now();
        client.write_all(b"lost").expect("room");
        comes(&mut broker, b"lost");
        assert!(began.elapsed() >= Duration::from_millis(200));
    }

    #[test]
    fn reset_closes_existing_connections() {
        let (_network, proxy, mut client, mut broker) = through();
        // Once these bytes have arrived, the proxy has added the connection to its list.
        client.write_all(b"there").expect("room");
        comes(&mut broker, b"there");
        proxy.reset();
        assert!(matches!(client.read(&mut [0; 8]), Ok(0) | Err(_)));
    }
}
