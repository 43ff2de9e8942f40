//! Listening sockets: a TCP port, or the Unix socket for administrators on the broker's machine.

use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};

use rustix::fs::{Mode, fchmod};
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixSocket, lookup_host};

use super::stream::ByteStream;

/// Maximum number of connections that wait at the Unix socket until the broker accepts them.
const BACKLOG: u32 = 128;
/// The same for a TCP port. The system lowers it to `net.core.somaxconn`. A client that finds the queue full tries again
/// only after a second, and all clients of a restarted broker connect at once.
const TCP_BACKLOG: u32 = 65_535;

/// A socket on which the broker accepts connections.
#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    Local(LocalListener),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl From<LocalListener> for Listener {
    fn from(listener: LocalListener) -> Self {
        Self::Local(listener)
    }
}

impl Listener {
    /// Accepts the next connection. Returns it with the client's address, which is `None` on the Unix socket.
    pub(super) fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(ByteStream, Option<SocketAddr>)>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(cx).map_ok(|(socket, address)| {
                // Without this, small responses would wait for the client's delayed acknowledgement. An error means
                // that the socket is already closed. The first read then returns the error.
                drop(socket.set_nodelay(true));
                (ByteStream::Plain(socket), Some(canonical(address)))
            }),
            Self::Local(local) => {
                local.listener.poll_accept(cx).map_ok(|(socket, _)| (ByteStream::Local(socket), None))
            }
        }
    }

    /// Returns whether other machines can connect to this listener. False for a loopback address or a Unix socket.
    pub(super) fn is_off_loopback(&self) -> bool {
        match self {
            Self::Tcp(listener) => is_off_loopback(listener),
            Self::Local(_) => false,
        }
    }
}

/// Listens on the first address of `host:port` that can be bound.
///
/// # Errors
/// The name cannot be resolved, or none of its addresses can be bound.
pub async fn bind_tcp(address: &str) -> io::Result<TcpListener> {
    let listen = |address: SocketAddr| {
        if flowstone_platform::sockets::would_share_port(address) {
            return Err(rustix::io::Errno::ADDRINUSE.into());
        }
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Otherwise the closed connections of the previous process would keep the port for a minute.
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(TCP_BACKLOG)
    };
    let mut bound = Err(io::Error::new(io::ErrorKind::InvalidInput, "the name has no address"));
    for address in lookup_host(address).await? {
        bound = bound.or_else(|_| listen(address));
    }
    bound
}

/// Returns whether other machines can connect to `listener`.
pub fn is_off_loopback(listener: &TcpListener) -> bool {
    !listener.local_addr().is_ok_and(|address| address.ip().is_loopback())
}

/// Converts `::ffff:10.0.0.7` to `10.0.0.7`. An IPv6 listener reports IPv4 clients in the first form, while ACLs and
/// quotas name them in the second.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// A Unix socket to which only the broker's system user and root can connect. Dropping it removes its file.
#[derive(Debug)]
pub struct LocalListener {
    listener: UnixListener,
    path: PathBuf,
    /// Device and inode of the socket's file.
    file: (u64, u64),
}

impl LocalListener {
    /// Creates the socket at `path`. Replaces an existing socket file if no process listens on it, because a killed
    /// broker leaves such a file behind.
    ///
    /// # Errors
    /// `AddrInUse` if another process listens at `path`, or if a different kind of file is there.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
        let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && std::os::unix::net::UnixStream::connect(path).is_err_and(is_refused) {
            fs::remove_file(path)?;
        }
        let socket = UnixSocket::new_stream()?;
        // Linux gives the file the mode of the socket. Other systems refuse this call. There the mode is set below, and
        // nobody can connect before `listen`.
        let _ = fchmod(&socket, Mode::RUSR | Mode::WUSR);
        socket.bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        let file = file_id(path)?;
        Ok(Self { listener: socket.listen(BACKLOG)?, path: path.to_owned(), file })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        // The next broker on this data directory may have replaced the file already.
        if file_id(&self.path).is_ok_and(|file| file == self.file) {
            // If the file stays, the next start replaces it.
            drop(fs::remove_file(&self.path));
        }
    }
}

fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn hundreds_of_clients_connect_before_any_is_accepted() {
        let allowed = fs::read_to_string("/proc/sys/net/core/somaxconn").expect("readable");
        let listener = bind_tcp("127.0.0.1:0").await.expect("bound");
        let address = listener.local_addr().expect("an address");
        // A closed connection keeps its place in the queue.
        for _ in 0..allowed.trim().parse().unwrap_or(128).min(300) {
            std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(20)).expect("queued");
        }
    }

    #[tokio::test]
    async fn stale_socket_is_replaced_by_a_private_one_that_is_removed_at_the_end() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("admin.sock");
        // This socket never listens, like one whose process was killed.
        UnixSocket::new_stream().expect("a socket").bind(&path).expect("bound");
        let listener = LocalListener::bind(&path).expect("replaced");
        assert_eq!(fs::metadata(&path).expect("there").mode() & 0o777, 0o600);
        drop(listener);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn socket_in_use_and_other_files_are_left_alone() {
        let dir = tempfile::tempdir().expect("a folder");
        let (socket, file) = (dir.path().join("admin.sock"), dir.path().join("notes"));
        let first = LocalListener::bind(&socket).expect("bound");
        fs::write(&file, "kept").expect("written");
        for path in [&socket, &file] {
            assert_eq!(LocalListener::bind(path).expect_err("taken").kind(), io::ErrorKind::AddrInUse);
        }
        assert_eq!(fs::read_to_string(&file).expect("there"), "kept");
        fs::remove_file(&socket).expect("removed");
        let _second = LocalListener::bind(&socket).expect("bound");
        drop(first);
        assert!(socket.exists(), "the first listener must not remove the socket of the second");
    }
}
