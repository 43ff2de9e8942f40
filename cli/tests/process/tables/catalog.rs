//! A REST catalog on loopback with one table and OAuth, which can be away, lose its answers, and refuse commits.

use flowstone_tables::metadata::Metadata;
use flowstone_tables::update::{self, Update};
use serde_json::{Value, from_value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

const COMMIT: &str = "POST /api/v1/p/namespaces/a%1Fb/tables/t";

#[derive(Default)]
pub(super) struct Catalog {
    pub(super) is_away: bool,
    /// Only the token with this number is accepted.
    pub(super) token: u32,
    /// Whether requests for a token are answered with 501.
    pub(super) lacks_oauth: bool,
    /// If set, loads hand it out, and commits need it.
    pub(super) table_token: Option<String>,
    /// Statuses with which the next commits are answered, although they are applied.
    pub(super) wrong_answers: Vec<u16>,
    /// Statuses with which the next commits are refused. 429 and 501 come with `Retry-After: 1`.
    pub(super) refusals: Vec<u16>,
    pub(super) config: Value,
    /// Whether the namespace `a` exists, without which `a.b` cannot be created.
    pub(super) has_parent: bool,
    pub(super) has_namespace: bool,
    pub(super) table: Option<Metadata>,
    /// Where a new table is, unless its request says so.
    pub(super) location: String,
    /// When each request arrived, and its status.
    pub(super) answered: Vec<(Instant, u16)>,
}

impl Catalog {
    /// Starts the server, and returns its URL. The table's files go into `folder`.
    pub(super) fn start(folder: &Path) -> (String, Arc<Mutex<Self>>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/api", listener.local_addr().expect("an address"));
        let location = format!("file:{}", folder.display());
        let config = json!({ "overrides": { "prefix": "p" } });
        let catalog = Arc::new(Mutex::new(Self { location, config, ..Self::default() }));
        let served = Arc::clone(&catalog);
        std::thread::spawn(move || listener.incoming().flatten().for_each(|socket| drop(serve(socket, &served))));
        (url, catalog)
    }

    fn answer(&mut self, head: &str, body: &str) -> (u16, Value) {
        let request = head.split(" HTTP").next().unwrap_or_default();
        let json = body.parse().unwrap_or(Value::Null);
        let token = self.table_token.clone().filter(|_| request == COMMIT).unwrap_or(format!("t{}", self.token));
        match (request, &self.table) {
            // So a proxy answers that has no server.
            _ if self.is_away => (404, Value::Null),
            ("POST /api/v1/oauth/tokens", _) if self.lacks_oauth => bare(501),
            ("POST /api/v1/oauth/tokens", _) if body.contains("client_id=writer&client_secret=s%26cret&") => {
                (200, json!({ "access_token": format!("t{}", self.token), "expires_in": 3600 }))
            }
            _ if !head.contains(&format!("Bearer {token}\r")) => bare(401),
            ("GET /api/v1/config", _) => (200, self.config.clone()),
            ("POST /api/v1/p/namespaces", _) if json["namespace"] == json!(["a"]) => {
                self.has_parent = true;
                bare(200)
            }
            ("POST /api/v1/p/namespaces", _) if self.has_parent => {
                self.has_namespace = true;
                bare(200)
            }
            ("DELETE /api/v1/p/namespaces/a%1Fb", None) => {
                self.has_namespace = false;
                bare(200)
            }
            ("DELETE /api/v1/p/namespaces/a", None) if !self.has_namespace => {
                self.has_parent = false;
                bare(200)
            }
            ("GET /api/v1/p/namespaces/a%1Fb/tables" | "GET /api/v1/p/namespaces/a/tables", None) => {
                (200, json!({ "identifiers": [] }))
            }
            ("POST /api/v1/p/namespaces/a%1Fb/tables", None) => self.create(&json),
            ("GET /api/v1/p/namespaces/a%1Fb/tables/t", Some(table)) => {
                (200, json!({ "metadata": table, "config": { "token": self.table_token } }))
            }
            (COMMIT, Some(_)) => self.commit(&json),
            _ => bare(404),
        }
    }

    fn create(&mut self, request: &Value) -> (u16, Value) {
        let uuid = "11111111-2222-3333-4444-555555555555".to_owned();
        let location = request["location"].as_str().unwrap_or(&self.location).to_owned();
        let properties = from_value(request["properties"].clone()).expect("texts");
        let table = Metadata::new(uuid, location, request["schema"].clone(), properties, 0);
        let answer = json!({ "metadata": table });
        if request["stage-create"] == false {
            self.table = Some(table);
        }
        (200, answer)
    }

    fn commit(&mut self, request: &Value) -> (u16, Value) {
        let table = self.table.as_ref().expect("a table");
        if let Some(status) = self.refusals.pop() {
            return (status, json!({ "error": { "code": status, "message": "the table is frozen for an audit" } }));
        }
        if request["requirements"] != update::requirements(table) {
            return bare(409);
        }
        let updates: Vec<Update> = from_value(request["updates"].clone()).expect("updates");
        self.table = Some(update::apply(table, &updates));
        bare(self.wrong_answers.pop().unwrap_or(200))
    }
}

fn bare(status: u16) -> (u16, Value) {
    (status, json!({ "error": { "code": status } }))
}

fn serve(mut socket: TcpStream, catalog: &Mutex<Catalog>) -> io::Result<()> {
    let (mut reader, mut head, mut body) = (BufReader::new(&socket), String::new(), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;

    let mut catalog = catalog.lock().expect("no panic");
    let (status, answer) = catalog.answer(&head, &body);
    catalog.answered.push((Instant::now(), status));
    let wait = if matches!(status, 429 | 501) { "Retry-After: 1\r\n" } else { "" };
    socket.write_all(format!("HTTP/1.1 {status} X\r\n{wait}Connection: close\r\n\r\n{answer}").as_bytes())
}
