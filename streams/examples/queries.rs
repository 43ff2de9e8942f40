//! Keeps the balance of each account, and answers for it over HTTP. A process that lacks the account redirects to the one
//! that has it.
//!
//! ```text
//! flowstone topic create transfers -p 4
//! cargo run -p flowstone-streams --example queries -- 127.0.0.1:8001
//! cargo run -p flowstone-streams --example queries -- 127.0.0.1:8002
//! printf 'ada:500\nada:-120\n' | flowstone produce transfers -k :
//! curl -L 127.0.0.1:8001/ada
//! ```
//!
//! `FLOWSTONE_SERVER` names the brokers. Ctrl-C stops a process, and the other one answers for all accounts.

#![allow(clippy::print_stdout, reason = "a program talks on stdout")]

use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, Found, Running, Topic, json};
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
    app.stream(TRANSFERS).fold("balances", |balance: &mut i64, cents| *balance = balance.saturating_add(cents));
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
async fn balance(running: &Running, account: &String) -> Result<String, BoxError> {
    Ok(match running.get::<_, i64>("balances", account).await? {
        Found::Here(Some(cents)) => format!("200 OK\r\n\r\n{cents}\n"),
        Found::Here(None) => "404 Not Found\r\n\r\n".into(),
        Found::Elsewhere(owner) => format!("307 Temporary Redirect\r\nLocation: http://{owner}/{account}\r\n\r\n"),
        Found::Moving => "503 Service Unavailable\r\nRetry-After: 1\r\n\r\n".into(),
    })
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
    let account = request.strip_prefix("GET /").and_then(|rest| rest.split_whitespace().next());
    let response = balance(running, &account.ok_or("it is no `GET /ACCOUNT`")?.to_owned()).await?;
    Ok(socket.write_all(format!("HTTP/1.0 {response}").as_bytes()).await?)
}
