//! An HTTP server on loopback that records its requests.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flowstone_test_support::until;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

#[derive(Clone, Debug)]
pub(crate) struct Received {
    pub(crate) target: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) json: Value,
    pub(crate) status: u16,
    pub(crate) at: Instant,
}

pub(crate) struct Receiver {
    address: SocketAddr,
    received: Arc<Mutex<Vec<Received>>>,
    _server: JoinSet<()>,
}

impl Receiver {
    /// `answer` gives the status for a body, and gets the earlier requests. 429 comes with `Retry-After: 1`.
    pub(crate) async fn start(answer: fn(&Value, &[Received]) -> u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, received) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let (mut server, log) = (JoinSet::new(), Arc::clone(&received));
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let log = Arc::clone(&log);
                let service = service_fn(move |request| serve(request, Arc::clone(&log), answer));
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
            }
        });
        Self { address, received, _server: server }
    }

    /// Returns the file of a pipe that sends `topics` here. `top` and `to` are further lines.
    pub(crate) fn pipe(&self, name: &str, topics: &str, top: &str, to: &str) -> String {
        let url = format!("http://{}/in?a=1", self.address);
        format!("name = '{name}'\n{top}\n[from]\ntopics = ['{topics}']\n[to]\nwebhook = '{url}'\n{to}")
    }

    pub(crate) fn all(&self) -> Vec<Received> {
        self.received.lock().clone()
    }

    /// Waits until `count` requests are answered with 200, and returns those.
    pub(crate) async fn taken(&self, count: usize) -> Vec<Received> {
        until("the requests", async || {
            let taken = Vec::from_iter(self.all().into_iter().filter(|request| request.status == 200));
            if taken.len() >= count { Ok(taken) } else { Err(format!("only {}", taken.len())) }
        })
        .await
    }
}

async fn serve(
    request: Request<Incoming>,
    log: Arc<Mutex<Vec<Received>>>,
    answer: fn(&Value, &[Received]) -> u16,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let (json, mut log) = (serde_json::from_slice(&body).unwrap(), log.lock());
    let status = answer(&json, &log);
    let target = format!("{} {}", head.method, head.uri);
    log.push(Received { target, headers: head.headers, body, json, status, at: Instant::now() });
    let response = match status {
        429 => Response::builder().header("retry-after", "1"),
        307 => Response::builder().header("location", "/elsewhere"),
        _ => Response::builder(),
    };
    Ok(response.status(status).body(Full::new(Bytes::from("thanks"))).unwrap())
}
