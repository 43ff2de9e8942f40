//! Determines which process has opened a local TCP connection. The test's proxy needs this because all brokers connect
//! to the same proxy address, so only the operating system knows which broker is at the other end.

use std::fs;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// State code of an established connection in `/proc/net/tcp`.
const ESTABLISHED: &str = "01";

/// Shared reader of `/proc/net/tcp`. A single read of that file serves all waiting callers. A read per caller would be
/// too slow: it takes tens of milliseconds, and brokers that are starting open connections faster than that.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    /// Start time of the last read of `/proc/net/tcp`, and the established connections it found. Locked during a read.
    seen: Mutex<Option<(Instant, String)>>,
}

impl Connections {
    /// Returns which process in `candidates` has opened the connection from `from` to `to`. Both addresses must belong
    /// to this machine.
    pub(crate) fn process_of(&self, from: SocketAddr, to: SocketAddr, candidates: &[u32]) -> Option<u32> {
        let wanted = format!("socket:[{}]", self.inode_of(from, to)?);
        candidates.iter().copied().find(|process| {
            let Ok(files) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
            let mut targets = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
            targets.any(|target| target.as_os_str() == wanted.as_str())
        })
    }

    fn inode_of(&self, from: SocketAddr, to: SocketAddr) -> Option<u64> {
        let asked = Instant::now();
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.as_ref().is_none_or(|(began, _)| *began < asked) {
            let began = Instant::now();
            *seen = Some((began, open_ones(&fs::read_to_string("/proc/net/tcp").ok()?)));
        }
        inode_of(&seen.as_ref()?.1, from, to)
    }
}

/// Filters the text of `/proc/net/tcp` down to established connections. The file may also list tens of thousands of
/// recently closed connections. Searching these would delay the proxy for more than two seconds, after which a broker
/// gives up and reconnects.
fn open_ones(table: &str) -> String {
    table.split_inclusive('\n').filter(|line| line.split_ascii_whitespace().nth(3) == Some(ESTABLISHED)).collect()
}

/// Returns the inode of the socket that connects `from` to `to`, given the text of `/proc/net/tcp`. In each line of
/// that text, columns 2 and 3 are the addresses in hexadecimal, column 4 is the state, and column 10 is the inode.
fn inode_of(table: &str, from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let addresses = format!(" {} {} ", in_hexadecimal(from)?, in_hexadecimal(to)?);
    let (_, behind) = table.split_once(&addresses)?;
    let inode = behind.split_ascii_whitespace().nth(6)?.parse().ok()?;
    (inode != 0).then_some(inode)
}

/// Formats an IPv4 socket address as `/proc/net/tcp` does: in hexadecimal, with the IP address in native byte order.
fn in_hexadecimal(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn connection_of_this_process_is_attributed_to_it() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let to = listener.local_addr().expect("an address");
        let dialed = TcpStream::connect(to).expect("it listens");
        let (_accepted, from) = listener.accept().expect("it was dialed");
        let me = std::process::id();
        let connections = Connections::default();
        assert_eq!(connections.process_of(from, to, &[1, me]), Some(me));
        assert_eq!(connections.process_of(from, to, &[]), None);
        drop(dialed);
    }
}
