//! Minimal HTTP client for a broker's admin listener. It sends one GET request without TLS.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) body: String,
}

/// Sends a GET request for `path` to `address` (`HOST:PORT`).
///
/// # Errors
/// Fails if the connection fails, no valid HTTP answer arrives within `timeout`, or the answer is longer than
/// `bytes_max`.
pub(crate) async fn get(address: &str, path: &str, timeout: Duration, bytes_max: u64) -> io::Result<Answer> {
    let asked = async {
        let mut stream = TcpStream::connect(address).await?;
        // With HTTP/1.0 the body is never chunked, and it ends when the connection does.
        let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        stream.take(bytes_max + 1).read_to_end(&mut answer).await?;
        if answer.len() as u64 > bytes_max {
            return Err(io::Error::other(format!("the answer is longer than {bytes_max} bytes")));
        }
        parse(&String::from_utf8_lossy(&answer))
            .ok_or_else(|| io::Error::other("what listens there does not speak HTTP"))
    };
    tokio::time::timeout(timeout, asked).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

fn parse(answer: &str) -> Option<Answer> {
    let status = answer.strip_prefix("HTTP/1.")?.split([' ', '\r']).nth(1)?.parse().ok()?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Some(Answer { status, body: body.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_and_body_are_parsed() {
        for (answer, expected) in [
            ("HTTP/1.0 200 OK\r\na: b\r\n\r\nready\n\r\n\r\n", Some((200, "ready\n\r\n\r\n"))),
            ("HTTP/1.1 503 Service Unavailable\r\n\r\n", Some((503, ""))),
            ("HTTP/1.1 200\r\n\r\nx", Some((200, "x"))),
            ("PRI * HTTP/2.0", None),
            ("", None),
        ] {
            let expected = expected.map(|(status, body)| Answer { status, body: body.to_owned() });
            assert_eq!(parse(answer), expected, "{answer:?}");
        }
    }
}
