//! Answers `GET /metrics`, with one request for each connection. It reads no more of HTTP than the path.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::board::Board;
use super::metrics;

/// Further connections wait to be accepted.
const CONNECTIONS_MAX: usize = 16;
const REQUEST_BYTES_MAX: u64 = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(100);
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves until the app has ended, which closes `boards`.
pub(super) async fn serve(listener: TcpListener, mut boards: watch::Receiver<Arc<Board>>) {
    let mut answers = JoinSet::new();
    loop {
        tokio::select! {
            changed = boards.changed() => if changed.is_err() { return },
            Some(_) = answers.join_next() => {}
            accepted = listener.accept(), if answers.len() < CONNECTIONS_MAX => match accepted {
                Ok((socket, _)) => drop(answers.spawn(tokio::time::timeout(TIMEOUT, answer(socket, boards.borrow().clone())))),
                Err(_) => tokio::time::sleep(RETRY_AFTER).await,
            },
        }
    }
}

async fn answer(mut socket: TcpStream, board: Arc<Board>) -> io::Result<()> {
    let mut lines = BufReader::new((&mut socket).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // Closing a socket with unread bytes resets the connection, which can lose the answer.
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let (status, kind, body) = match request.split([' ', '?']).take(2).eq(["GET", "/metrics"]) {
        true => ("200 OK", OPEN_METRICS, metrics::text(&board)),
        false => ("404 Not Found", "text/plain", "only GET /metrics is served\n".to_owned()),
    };
    let head =
        format!("HTTP/1.1 {status}\r\ncontent-type: {kind}\r\ncontent-length: {}\r\nconnection: close", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await
}
