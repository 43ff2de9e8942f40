//! TCP sockets.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::SockRef;

/// Sends up to `len` bytes of `file` without copying them, and returns their number.
#[inline]
pub fn send_file(socket: impl AsFd, file: &File, mut position: u64, len: usize) -> io::Result<usize> {
    Ok(rustix::fs::sendfile(socket, file, Some(&mut position), len)?)
}

/// Limits how many bytes wait to be sent in each connection that `listener` accepts. Closes a connection whose other
/// side takes none of them for `timeout`.
pub fn limit_unsent(listener: impl AsFd, bytes_max: u32, timeout: Duration) {
    // A system that lacks these options only holds more, for longer.
    let socket = SockRef::from(&listener);
    drop(socket.set_tcp_notsent_lowat(bytes_max));
    drop(socket.set_tcp_user_timeout(Some(timeout)));
}

/// Returns whether a listener at `address` would share its port with another one. Linux itself refuses that.
pub fn would_share_port(_address: SocketAddr) -> bool {
    false
}
