//! A REST catalog on loopback with one table and OAuth, which can be away and lose its answers.

use flowstone_tables::metadata::Metadata;
use flowstone_tables::update::{self, Update};
use serde_json::{Value, from_value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

#[derive(Default)]
pub(super) struct Catalog {
    pub(super) is_away: bool,
    /// Only the token with this number is accepted.
    pub(super) token: u32,
    /// Statuses with which the next commits are answered, although they are applied.
    pub(super) wrong_answers: Vec<u16>,
    pub(super) table: Option<Metadata>,
    location: String,
}

impl Catalog {
    /// Starts the server, and returns its URL. The table's files go into `folder`.
    pub(super) fn start(folder: &Path) -> (String, Arc<Mutex<Self>>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/api", listener.local_addr().expect("an address"));
        let catalog = Arc::new(Mutex::new(Self { location: format!("file:{}", folder.display()), ..Self::default() }));
        let served = Arc::clone(&catalog);
        std::thread::spawn(move || listener.incoming().flatten().for_each(|socket| drop(serve(socket, &served))));
        (url, catalog)
    }

    fn answer(&mut self, head: &str, body: &str) -> (u16, Value) {
        let (request, json) = (head.split(" HTTP").next().unwrap_or_default(), body.parse().unwrap_or(Value::Null));
        let status = match (request, &self.table) {
            // So a proxy answers that has no server.
            _ if self.is_away => return (404, Value::Null),
            ("POST /api/v1/oauth/tokens", _) if body.contains("client_id=writer&client_secret=s%26cret&") => {
                return (200, json!({ "access_token": format!("t{}", self.token), "expires_in": 3600 }));
            }
            _ if !head.contains(&format!("Bearer t{}\r", self.token)) => 401,
            ("GET /api/v1/config", _) => return (200, json!({ "overrides": { "prefix": "p" } })),
            ("POST /api/v1/p/namespaces", _) => 200,
            ("POST /api/v1/p/namespaces/a%1Fb/tables", None) => {
                let (uuid, properties) =
                    ("11111111-2222-3333-4444-555555555555".to_owned(), from_value(json["properties"].clone()));
                self.table = Some(Metadata::new(
                    uuid,
                    self.location.clone(),
                    json["schema"].clone(),
                    properties.expect("texts"),
                    0,
                ));
                200
            }
            ("GET /api/v1/p/namespaces/a%1Fb/tables/t", Some(table)) => return (200, json!({ "metadata": table })),
            ("POST /api/v1/p/namespaces/a%1Fb/tables/t", Some(table))
                if json["requirements"] == update::requirements(table) =>
            {
                let updates: Vec<Update> = from_value(json["updates"].clone()).expect("updates");
                self.table = Some(update::apply(table, &updates));
                self.wrong_answers.pop().unwrap_or(200)
            }
            ("POST /api/v1/p/namespaces/a%1Fb/tables/t", Some(_)) => 409,
            _ => 404,
        };
        (status, json!({ "error": { "code": status } }))
    }
}

fn serve(mut socket: TcpStream, catalog: &Mutex<Catalog>) -> io::Result<()> {
    let (mut reader, mut head, mut body) = (BufReader::new(&socket), String::new(), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
    let (status, answer) = catalog.lock().expect("no panic").answer(&head, &body);
    socket.write_all(format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{answer}").as_bytes())
}
