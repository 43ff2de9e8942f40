//! Keeps the balance of each account, and answers for it over HTTP. A process that lacks the account redirects to the one
//! that has it.
//!
//! ```text
//! flowstone topic create transfers -p 4
//! cargo run -p flowstone-streams --example queries -- 127.0.0.1:8001
//! cargo run -p flowstone-streams --example queries -- 127.0.0.1:8002
//! printf 'ada:500\nada:-120\n' | flowstone produce transfers -k :
//! curl -L 127.0.0.1:8001/ada          # the balance
//! curl -L 127.0.0.1:8001/ada/today    # the sum of today's transfers
//! curl '127.0.0.1:8001/a*'            # the first accounts that begin with `a`
//! ```
//!
//! `FLOWSTONE_SERVER` names the brokers. Ctrl-C stops a process, and the other one answers for all accounts.

#![allow(clippy::print_stdout, reason = "a program talks on stdout")]

use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, Found, FoundRange, Keys, Running, Topic, Window, Windowed, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The key is the account, and the value is in cents.
const TRANSFERS: Topic<String, i64> = Topic::new("transfers", json());

const REQUEST_BYTES_MAX: u64 = 8192;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let listener = TcpListener::bind(std::env::args().nth(1).ok_or("name an address, such as 127.0.0.1:8001")?).await?;
    let address = listener.local_addr()?.to_string();
    let servers = std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into());
    // The other processes learn this one's address from its client id.
    let client = Client::builder(servers).client_id(&address).connect().await?;

    let app = App::new("bank").standbys(1);
    let transfers = app.stream(TRANSFERS);
    transfers.fold("balances", |balance: &mut i64, cents| *balance = balance.saturating_add(cents));
    let _results = transfers.window(Window::day("UTC")).reduce("days", |sum, cents| sum.saturating_add(cents));
    let running = app.start(&client).await?;
    println!("answering at {address}");

    tokio::select! {
        error = running.failed() => return Err(error.into()),
        served = serve(&listener, &running) => served?,
        interrupted = tokio::signal::ctrl_c() => interrupted?,
    }
    Ok(running.stop().await?)
}

/// Returns a response without its first word.
async fn respond(running: &Running, path: &str) -> Result<String, BoxError> {
    if let Some(prefix) = path.strip_suffix('*') {
        return Ok(match running.range::<_, i64>("balances", &Keys::prefix(prefix.to_owned()).limit(100)).await? {
            FoundRange::Whole(page) => format!("200 OK\r\n\r\n{page:?}\n"),
            part => format!("206 Partial Content\r\n\r\n{part:?}\n"),
        });
    }
    if let Some(account) = path.strip_suffix("/today") {
        let days = running.windows("days", &account.to_owned()).await?;
        return Ok(response(path, days, |days: Vec<Windowed<i64>>| days.last().map_or(0, |day| day.value)));
    }
    Ok(response(path, running.get("balances", &path.to_owned()).await?, |cents: i64| cents))
}

fn response<V>(path: &str, found: Found<V>, cents: impl Fn(V) -> i64) -> String {
    match found {
        Found::Here(Some(value)) => format!("200 OK\r\n\r\n{}\n", cents(value)),
        Found::Here(None) => "404 Not Found\r\n\r\n".into(),
        Found::Elsewhere(owner) => format!("307 Temporary Redirect\r\nLocation: http://{owner}/{path}\r\n\r\n"),
        Found::Moving => "503 Service Unavailable\r\nRetry-After: 1\r\n\r\n".into(),
    }
}

/// Answers one request at a time. A real service would leave this to an HTTP library.
async fn serve(listener: &TcpListener, running: &Running) -> std::io::Result<()> {
    loop {
        let (socket, _) = listener.accept().await?;
        let answered = tokio::time::timeout(REQUEST_TIMEOUT, answer(socket, running)).await;
        if let Err(error) = answered.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!("a request has failed: {error}");
        }
    }
}

async fn answer(mut socket: TcpStream, running: &Running) -> Result<(), BoxError> {
    let mut lines = BufReader::new((&mut socket).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let path = request.strip_prefix("GET /").and_then(|rest| rest.split_whitespace().next());
    let response = respond(running, path.ok_or("it is no `GET /ACCOUNT`")?).await?;
    Ok(socket.write_all(format!("HTTP/1.0 {response}").as_bytes()).await?)
}
