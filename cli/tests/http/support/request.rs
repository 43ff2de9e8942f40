//! Sends HTTP requests, each on a connection of its own, and reads answers and server-sent events.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flowstone_test_support::soon;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;

/// Encodes a text for a path or a parameter.
pub(crate) fn encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}

/// A broker's HTTP port, with the headers that each request gets. A path without a leading `/` is below `/api/v1/`.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    pub(crate) address: String,
    headers: HeaderMap,
}

impl Api {
    pub(crate) fn at(address: &str) -> Self {
        Self { address: address.to_owned(), headers: HeaderMap::new() }.header("host", address)
    }

    pub(crate) fn header(&self, name: &'static str, value: &str) -> Self {
        let mut api = self.clone();
        api.headers.insert(name, value.parse().expect("a valid header"));
        api
    }

    pub(crate) fn basic(&self, user: &str, password: &str) -> Self {
        self.header("authorization", &format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, "").await
    }

    pub(crate) async fn delete(&self, path: &str) -> Answer {
        self.send("DELETE", path, "").await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Answer {
        self.send_json("POST", path, body).await
    }

    pub(crate) async fn send_json(&self, method: &str, path: &str, body: Value) -> Answer {
        self.header("content-type", "application/json").send(method, path, body.to_string()).await
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: impl Into<Bytes>) -> Answer {
        let (head, body) = self.begin(method, path, body.into()).await.into_parts();
        let body = soon("the body", body.collect()).await.expect("a whole body").to_bytes();
        let (method, path) = (method.to_owned(), path.to_owned());
        let answer = Answer { method, path, status: head.status.as_u16(), headers: head.headers, body };
        if let Err(why) = super::contract::check(&answer) {
            panic!("the answer does not fit web/openapi.json: {why}\n{answer:?}");
        }
        answer
    }

    /// Opens a stream of server-sent events, and checks that it begins.
    pub(crate) async fn events(&self, path: &str) -> Events {
        let (head, body) =
            self.header("accept", "text/event-stream").begin("GET", path, Bytes::new()).await.into_parts();
        assert_eq!(head.status, 200, "{path}: {:?}", body.collect().await.map(|body| body.to_bytes()));
        Events { body, unread: Vec::new() }
    }

    /// Sends a request, and returns as soon as the head of the answer has arrived.
    pub(crate) async fn begin(&self, method: &str, path: &str, body: Bytes) -> Response<Incoming> {
        let uri = if path.starts_with('/') { path.to_owned() } else { format!("/api/v1/{path}") };
        let mut request = Request::builder().method(method).uri(uri).body(Full::new(body)).expect("a valid request");
        *request.headers_mut() = self.headers.clone();
        let socket = TcpStream::connect(&self.address).await.expect("the port is open");
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.expect("HTTP");
        tokio::spawn(connection);
        soon(path, sender.send_request(request)).await.unwrap_or_else(|error| panic!("{method} {path}: {error:?}"))
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Answer {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().expect("ASCII"))
    }

    /// Returns the body as JSON; null if it is empty.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        if self.body.is_empty() {
            return Value::Null;
        }
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Checks that the status is 2xx, and returns the body as JSON.
    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        assert!((200..300).contains(&self.status), "{} {}: {} {}", self.method, self.path, self.status, self.text());
        self.json()
    }

    /// Checks the status, and that the error's code or message has `part`. Returns the error.
    #[track_caller]
    pub(crate) fn fails(&self, status: u16, part: &str) -> Value {
        assert_eq!(self.status, status, "{} {}: {}", self.method, self.path, self.text());
        let error = self.json()["error"].take();
        let has = |field: &str| error[field].as_str().is_some_and(|text| text.contains(part));
        assert!(has("code") || has("message"), "{} {} should say `{part}`: {error}", self.method, self.path);
        error
    }
}

#[derive(Debug, Default)]
pub(crate) struct Event {
    pub(crate) name: String,
    pub(crate) id: Option<String>,
    pub(crate) data: Value,
}

pub(crate) struct Events {
    body: Incoming,
    unread: Vec<u8>,
}

impl Events {
    /// Returns the next event that has data, or `None` if the stream has ended or broken.
    pub(crate) async fn next(&mut self) -> Option<Event> {
        loop {
            let Some(end) = self.unread.windows(2).position(|pair| pair == b"\n\n") else {
                let frame = soon("an event", self.body.frame()).await?.ok()?;
                self.unread.extend_from_slice(frame.data_ref()?);
                continue;
            };
            let text = String::from_utf8(self.unread.drain(..end + 2).collect()).expect("UTF-8");
            let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim_start);
            if let Some(data) = field("data:") {
                let (name, id) = (field("event:").unwrap_or("message").to_owned(), field("id:").map(str::to_owned));
                return Some(Event { name, id, data: serde_json::from_str(data).expect("JSON") });
            }
        }
    }
}
