//! Connections to the admin listener. Limits their number and duration.
//!
//! An orchestrator kills a healthy broker if its probes are refused. So this listener never refuses a connection. At
//! the limit, it closes an old connection for each new one. Each connection is open for a single request.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::Service;

use crate::config::LimitsConfig;

/// Maximum number of open connections. This is far more than probes and scrapers need, and costs little memory.
const CONNECTIONS_MAX: usize = 128;
/// Maximum duration of a connection. Collecting the metrics takes much less.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum size of a request's head. Probes and scrapers send a few hundred bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Pause after a connection could not be accepted because file descriptors or memory ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum interval between warnings that old connections are evicted because the listener is at its limit.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Answers requests until `stop` becomes true. Then finishes the requests in progress and returns.
pub(super) async fn serve(
    listener: TcpListener,
    limits: LimitsConfig,
    router: Router,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let places = Arc::new(Places::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            // An error means that the broker has shut down completely.
            _ = stop.wait_for(|stops| *stops) => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((socket, address)) => {
                let place = places.take(address.ip());
                connections.spawn(answer(socket, place, router.clone(), limits.handshake_timeout, stop.clone()));
            }
            // The client closed the connection before the broker accepted it.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::error!(%error, "cannot accept admin connections; with too many open files, raise the limit (ulimit -n)");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
    Ok(())
}

/// Serves one HTTP request. Closes the connection early if it is evicted for a new one, or after
/// [`CONNECTION_AGE_MAX`].
async fn answer(
    socket: TcpStream,
    mut place: Place,
    router: Router,
    head_timeout: Duration,
    mut stop: watch::Receiver<bool>,
) {
    let has_asked = AtomicBool::new(false);
    let service = service_fn(|request| {
        has_asked.store(true, Ordering::Relaxed);
        let mut router = router.clone();
        async move { router.call(request).await }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(head_timeout).max_buf_size(HEAD_BYTES_MAX).keep_alive(false);
    let connection = timeout(CONNECTION_AGE_MAX, builder.serve_connection(TokioIo::new(socket), service));
    // An error means that the broker has shut down completely.
    let stopped = async move { drop(stop.wait_for(|stops| *stops).await) };
    tokio::pin!(connection);
    tokio::select! {
        // The broker need not react if a connection ends with an error.
        _ = &mut connection => {}
        _ = &mut place.taken => {}
        () = stopped => {
            if has_asked.load(Ordering::Relaxed) {
                let _ = connection.await;
            }
        }
    }
}

/// All open connections of the listener.
#[derive(Debug)]
struct Places {
    most: usize,
    /// Open connections. Locked only briefly; no `await` while it is held.
    state: Mutex<PlacesState>,
}

#[derive(Debug, Default)]
struct PlacesState {
    /// Open connections, oldest first.
    open: Vec<Open>,
    /// Number of connections so far. Each connection gets the next number.
    count: u64,
    /// When the last warning about an evicted connection was logged.
    logged: Option<Instant>,
}

#[derive(Debug)]
struct Open {
    number: u64,
    address: IpAddr,
    /// Dropped to evict this connection, which then closes.
    _taken: oneshot::Sender<()>,
}

/// Counts one connection against the listener's limit until it is dropped.
#[derive(Debug)]
struct Place {
    places: Arc<Places>,
    number: u64,
    /// Completes when this connection is evicted for a new one.
    taken: oneshot::Receiver<()>,
}

impl Places {
    fn new(most: usize) -> Self {
        Self { most, state: Mutex::default() }
    }

    /// Adds a connection from `address`. At the limit, this closes the oldest connection of the address that has the
    /// most open connections.
    fn take(self: &Arc<Self>, address: IpAddr) -> Place {
        let mut state = self.state.lock();
        let state = &mut *state;
        while state.open.len() >= self.most.max(1) {
            let oldest = oldest_of_most(&state.open);
            let gone = state.open.remove(oldest);
            if state.logged.is_none_or(|logged| logged.elapsed() >= LOG_EVERY) {
                state.logged = Some(Instant::now());
                tracing::warn!(
                    address = %gone.address,
                    most = self.most,
                    "too many admin connections: closing old ones to accept new ones"
                );
            }
        }
        let (sender, taken) = oneshot::channel();
        state.count += 1;
        let number = state.count;
        state.open.push(Open { number, address, _taken: sender });
        Place { places: Arc::clone(self), number, taken }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.state.lock().open.retain(|open| open.number != self.number);
    }
}

/// Returns the index of the oldest connection of the address that has the most open connections.
fn oldest_of_most(open: &[Open]) -> usize {
    let mut by_address: HashMap<IpAddr, usize> = HashMap::new();
    for open in open {
        *by_address.entry(open.address).or_default() += 1;
    }
    let most = by_address.values().max().copied().unwrap_or_default();
    open.iter().position(|open| by_address[&open.address] == most).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    #[test]
    fn new_connection_takes_the_oldest_place_of_the_greediest_address() {
        let places = Arc::new(Places::new(4));
        let mut scraper = places.take(address(1));
        let mut greedy: Vec<Place> = (0..3).map(|_| places.take(address(2))).collect();
        let is_taken = |places: &mut [Place]| {
            places
                .iter_mut()
                .map(|place| place.taken.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Closed))
                .collect::<Vec<_>>()
        };
        let mut probe = places.take(address(3));
        assert_eq!(is_taken(&mut greedy), [true, false, false]);
        greedy.push(places.take(address(2)));
        assert_eq!(is_taken(&mut greedy), [true, true, false, false]);
        assert_eq!(
            (is_taken(std::slice::from_mut(&mut scraper)), is_taken(std::slice::from_mut(&mut probe))),
            (vec![false], vec![false])
        );
    }

    #[test]
    fn dropped_place_is_free_again() {
        let places = Arc::new(Places::new(2));
        let mut first = places.take(address(1));
        drop(places.take(address(1)));
        let _second = places.take(address(1));
        assert_eq!(first.taken.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert_eq!(places.state.lock().open.len(), 2);
    }
}
