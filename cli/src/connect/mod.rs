//! Creates the client through which a command reaches the cluster.

pub(crate) mod credentials;
pub(crate) mod expected;
pub(crate) mod health_file;
pub(crate) mod http;
pub(crate) mod login;
pub(crate) mod password;
pub(crate) mod probe;
pub(crate) mod registry;
pub(crate) mod tls;
pub(crate) mod wrong_port;

use crate::command_line::args::{Common, Origin};
use crate::failure::{Exit, Failure, Outcome, chain};
use crate::output::status;
use flowstone_client::{Client, ClientBuilder};
use std::time::Duration;

/// Hint after a failed connection to a local socket.
const SOCKET_HINT: &str = "the socket is admin.sock in the broker's data directory, unless `listen.local` names another \
                           path; only the broker's user and root may use it";

/// Connects to the cluster within the timeout that the flags set.
pub(crate) async fn connect(common: &Common) -> Outcome<Client> {
    connect_with(common, builder(common)?).await
}

/// Like [`connect`], with a [`builder`] that has further settings.
pub(crate) async fn connect_with(common: &Common, builder: ClientBuilder) -> Outcome<Client> {
    wrong_port::watch(common, reach(common, builder)).await
}

async fn reach(common: &Common, builder: ClientBuilder) -> Outcome<Client> {
    builder.connect().await.map_err(|error| {
        if !error.is_unreachable() {
            return Failure::from(error);
        }
        let told = chain(&error);
        let stop = if told.ends_with('?') { "" } else { ";" };
        let hint = if common.is_local() { SOCKET_HINT.to_owned() } else { elsewhere(&common.origin) };
        let mut message = format!("{told}{stop} {hint}");
        if told.contains(":9092") {
            message.push_str("; 9092 is the usual port for Kafka clients, this command needs `listen.client` (7070)");
        }
        if !common.is_local() && was_closed(&told) {
            message = format!("{message}; {IF_FULL}");
        }
        Failure::new(Exit::Unreachable, message)
    })
}

/// Advice if an address accepts connections and closes them. A broker at its limit does so, and cannot tell why.
pub(crate) const IF_FULL: &str = "if the broker has reached `limits.connections`, its log says so, and \
                                  `--server unix:DATA_DIR/admin.sock` still works on its machine";

/// Returns whether the text of an error says that the other side has closed the connection.
fn was_closed(error: &str) -> bool {
    let error = error.to_ascii_lowercase();
    ["reset", "closed", "broken pipe", "eof", "connection error"].iter().any(|part| error.contains(part))
}

/// Returns the hint shown after a failed connection: where the address came from, and how to choose another.
fn elsewhere(origin: &Origin) -> String {
    match origin {
        Origin::Flag => "`flowstone dev` starts a broker here, --server names another address".to_owned(),
        Origin::Default => {
            "no cluster was named, so this is the default address: `flowstone dev` starts a broker there, --server names another address"
                .to_owned()
        }
        Origin::Variable | Origin::Profile { .. } => {
            format!("the address comes from {origin}; --server names another one")
        }
    }
}

/// Creates a client that connects on first use. A normal connect asks a broker to describe its cluster, which a broker
/// that has lost its metadata cannot do. Use this function to reach such a broker.
pub(crate) fn connect_lazy(common: &Common) -> Outcome<Client> {
    Ok(builder(common)?.connect_lazy()?)
}

/// Connects without printing anything to stderr. Used for completions in the shell.
///
/// # Errors
/// Fails if no broker answers within `timeout`, or the address does not exist.
pub(crate) async fn quiet(common: &Common, timeout: Duration) -> flowstone_client::Result<Client> {
    plain(common, common.server.clone(), timeout).connect().await
}

/// Creates a client that prints nothing to stderr and connects on first use.
pub(crate) fn quiet_lazy(common: &Common, timeout: Duration) -> Outcome<Client> {
    Ok(plain(common, common.servers()?.join(","), timeout).connect_lazy()?)
}

/// Returns the settings of a client that has not connected yet.
pub(crate) fn builder(common: &Common) -> Outcome<ClientBuilder> {
    Ok(plain(common, common.servers()?.join(","), common.timeout).on_wait(status::tell))
}

fn plain(common: &Common, servers: String, timeout: Duration) -> ClientBuilder {
    let builder = Client::builder(servers).client_id("flowstone-cli").connect_timeout(timeout).request_timeout(timeout);
    common.login.apply(builder)
}
