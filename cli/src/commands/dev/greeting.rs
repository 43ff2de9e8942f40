//! What `flowstone dev` prints once its brokers are ready: their addresses, and commands that the user can try.

use super::directory::Stores;
use super::secure::{Access, Secure};
use crate::command_line::args::VERSION;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, Shown, shell};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Address to which clients connect if none is given.
const DEFAULT_SERVER: &str = "127.0.0.1:7070";
const NOT_OPTIMIZED: &str =
    "This build is slow, and only for trying. For real work, run `cargo install --locked --path .` in its sources.\n";

/// Addresses of a broker that is ready.
#[derive(Debug, Serialize)]
pub(super) struct Address {
    pub(super) id: usize,
    pub(super) process: u32,
    /// Address to which clients connect.
    pub(super) client: String,
    /// Address to which the broker's client listener is bound. It may differ from the address to which clients connect.
    pub(super) listens: String,
    /// Address to which Kafka clients connect.
    pub(super) kafka: String,
    /// Address at which the HTTP API and the console are reached.
    pub(super) http: String,
    /// URL of the console.
    pub(super) console: String,
    /// Address on which the broker listens for other brokers; `None` if there is only one broker.
    pub(super) peer: Option<String>,
    /// Address of the broker's admin HTTP listener.
    pub(super) admin: String,
    /// Path of the broker's local socket, if it has one.
    pub(super) socket: Option<String>,
}

/// Data for the startup message of `flowstone dev` that is known before the brokers are ready, such as the data
/// directory.
#[derive(Debug)]
pub(super) struct Greeting {
    data_dir: PathBuf,
    /// Whether the data directory is removed when the command ends.
    is_temporary: bool,
    archive: Option<PathBuf>,
    parcels: Option<PathBuf>,
    /// `None` for one line of JSON.
    format: Option<Format>,
    began: Instant,
}

/// Content of the startup message that `flowstone dev` prints once its brokers are ready.
#[derive(Serialize)]
struct Ready<'a> {
    /// The brokers' addresses, as a value for `--server`.
    server: String,
    /// The brokers' addresses for Kafka clients, as a value for `bootstrap.servers`.
    kafka: String,
    /// URL of the first broker's console.
    console: Option<&'a str>,
    /// The first broker's URL for serializers, as a value for `schema.registry.url`.
    registry: Option<&'a str>,
    brokers: &'a [Address],
    data_dir: String,
    temporary: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parcels: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    security: Option<&'a Access>,
    #[serde(skip)]
    took_ms: u128,
}

impl Greeting {
    pub(super) fn new(
        data_dir: &Path,
        is_temporary: bool,
        stores: Stores<'_>,
        format: Option<Format>,
        began: Instant,
    ) -> Self {
        let (archive, parcels) = (stores.archive.map(Path::to_owned), stores.parcels.map(Path::to_owned));
        Greeting { data_dir: data_dir.to_owned(), is_temporary, archive, parcels, format, began }
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Prints the startup message of `flowstone dev`. If the cluster is secure, first creates its admin user and a
    /// connection profile. Dropping the returned value deletes the profile. Ignores print errors, so that a closed
    /// stdout does not stop the brokers.
    pub(super) async fn set_up_and_say(&self, brokers: &[Address], secure: Option<&Secure>) -> Outcome<Option<Access>> {
        let server = brokers.iter().map(|broker| broker.client.as_str()).collect::<Vec<_>>().join(",");
        let kafka = brokers.iter().map(|broker| broker.kafka.as_str()).collect::<Vec<_>>().join(",");
        let access = match (secure, brokers.iter().find_map(|broker| broker.socket.as_deref())) {
            (Some(secure), Some(socket)) => Some(secure.set_up(Path::new(socket), &server, &kafka).await?),
            (Some(_), None) => {
                return Err(Failure::failed("cannot create the user admin: no broker has a local socket"));
            }
            (None, _) => None,
        };
        // The local socket needs no login.
        let socket = brokers.iter().find_map(|broker| broker.socket.as_deref()).filter(|_| secure.is_some());
        let reached_at = socket.map_or_else(|| server.clone(), |socket| format!("unix:{socket}"));
        super::name::give(&reached_at).await;
        if self.archive.is_some() {
            super::archive::enable(&reached_at).await?;
        }
        let ready = Ready {
            server,
            kafka,
            console: brokers.first().map(|broker| broker.console.as_str()),
            registry: brokers.first().map(|broker| broker.console.trim_end_matches('/')),
            security: access.as_ref(),
            brokers,
            data_dir: self.data_dir.display().to_string(),
            temporary: self.is_temporary,
            archive: self.archive.as_ref().map(|path| path.display().to_string()),
            parcels: self.parcels.as_ref().map(|path| path.display().to_string()),
            took_ms: self.began.elapsed().as_millis(),
        };
        let _ = match self.format {
            Some(format) => output::print(format, &ready),
            None => output::print_line(&serde_json::to_string(&ready).expect("text and numbers are valid JSON")),
        };
        Ok(access)
    }
}

impl Shown for Ready<'_> {
    fn table(&self, _wide: bool) -> String {
        let binary = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("flowstone"));
        let binary = shell::quoted(&binary.to_string_lossy());
        let mut server =
            if self.server == DEFAULT_SERVER { String::new() } else { format!(" --server {}", self.server) };
        let (mut scheme, mut kcat, mut login) = ("http", format!("-b {}", self.kafka), String::new());
        if let Some(Access { ca, user, password_file, kafka_properties, profile, .. }) = self.security {
            (scheme, kcat) = ("https", format!("-F {}", shell::quoted(kafka_properties)));
            login = format!("\n  CA          {ca}\n  user        {user}, with the password in {password_file}");
            server = match profile {
                Some(profile) => format!(" --profile {profile}"),
                None => format!(
                    " --server {} --ca {} --user {user} --password-file {}",
                    self.server,
                    shell::quoted(ca),
                    shell::quoted(password_file)
                ),
            };
        }
        let kept = if self.temporary { "removed at the end" } else { "kept" };
        let (count, mut table, last) = match self.brokers {
            [_] => (String::new(), String::new(), "Ctrl-C stops it."),
            brokers => (
                format!(", {} brokers", brokers.len()),
                String::from("\n"),
                "You can kill a broker while the others keep running. Ctrl-C stops them all.",
            ),
        };
        let mut listening = String::new();
        for broker in self.brokers {
            if let Some(peer) = &broker.peer {
                table.push_str(&format!(
                    "  broker {:<4} process {:<8} clients {:<16} peers {:<16} admin HTTP {scheme}://{}\n",
                    broker.id, broker.process, broker.client, peer, broker.admin
                ));
            } else {
                listening.push_str(&format!("\n  admin HTTP  {scheme}://{}", broker.admin));
            }
            if broker.listens != broker.client {
                listening.push_str(&format!("\n  listens on  {}", broker.listens));
            }
        }
        format!(
            "flowstone {VERSION} is ready after {took} ms{count}\n{table}\
             \n  clients     {clients}\
             \n  Kafka       {kafka}{listening}\
             \n  console     {consoles}\
             \n  registry    {registry}\
             \n  data        {data} ({kept}){archive}{parcels}{login}\n\
             \nTry, in another terminal:\n\
             \n  {binary} topic create greetings{server}\
             \n  {binary} produce greetings /etc/hosts{server}\
             \n  {binary} consume greetings -e{server}\n\
             \nOr with a Kafka client:\n\
             \n  kcat {kcat} -C -t greetings -e\n\
             \n{trial}{last}\n",
            took = self.took_ms,
            trial = if env!("FLOWSTONE_OPT_LEVEL") == "0" { NOT_OPTIMIZED } else { "" },
            archive = self.archive.as_ref().map(|path| format!("\n  archive     {path}")).unwrap_or_default(),
            parcels = self.parcels.as_ref().map(|path| format!("\n  parcels     {path}")).unwrap_or_default(),
            consoles = self.brokers.iter().map(|broker| broker.console.as_str()).collect::<Vec<_>>().join("  "),
            registry = self.registry.unwrap_or_default(),
            clients = self.server,
            kafka = self.kafka,
            data = self.data_dir,
        )
    }

    fn name(&self) -> String {
        self.server.clone()
    }
}
