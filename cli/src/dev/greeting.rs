//! What `flowstone dev` prints once its brokers are ready: their addresses, and commands that the user can try.

use crate::args::VERSION;
use crate::output::{self, Format, Shown};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Address to which clients connect if none is given.
const DEFAULT_SERVER: &str = "127.0.0.1:7070";

/// Addresses of a broker that is ready.
#[derive(Debug, Serialize)]
pub(super) struct Address {
    pub(super) id: usize,
    pub(super) process: u32,
    /// Address to which clients connect.
    pub(super) client: String,
    /// Address on which the broker listens for clients.
    pub(super) listens: String,
    /// Address to which Kafka clients connect.
    pub(super) kafka: String,
    /// Address on which the broker listens for other brokers; `None` if there is only one broker.
    pub(super) peer: Option<String>,
    /// Address of the broker's admin HTTP listener.
    pub(super) admin: String,
}

/// The part of the greeting that is known before the brokers are ready.
#[derive(Debug)]
pub(super) struct Greeting {
    data_dir: PathBuf,
    /// Whether the data directory is removed when the command ends.
    is_temporary: bool,
    format: Format,
    began: Instant,
}

/// The whole greeting, as it is printed.
#[derive(Serialize)]
struct Ready<'a> {
    /// The brokers' addresses, as a value for `--server`.
    server: String,
    /// The brokers' addresses for Kafka clients, as a value for `bootstrap.servers`.
    kafka: String,
    brokers: &'a [Address],
    data_dir: String,
    temporary: bool,
    #[serde(skip)]
    took_ms: u128,
}

impl Greeting {
    pub(super) fn new(data_dir: &Path, is_temporary: bool, format: Format, began: Instant) -> Self {
        Greeting { data_dir: data_dir.to_owned(), is_temporary, format, began }
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Prints the greeting. Ignores errors, so that a closed stdout does not stop the brokers.
    pub(super) fn say(&self, brokers: &[Address]) {
        let servers: Vec<&str> = brokers.iter().map(|broker| broker.client.as_str()).collect();
        let ready = Ready {
            server: servers.join(","),
            kafka: brokers.iter().map(|broker| broker.kafka.as_str()).collect::<Vec<_>>().join(","),
            brokers,
            data_dir: self.data_dir.display().to_string(),
            temporary: self.is_temporary,
            took_ms: self.began.elapsed().as_millis(),
        };
        let _ = output::print(self.format, &ready);
    }
}

impl Shown for Ready<'_> {
    fn table(&self, _wide: bool) -> String {
        let binary = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("flowstone"));
        let binary = shell_quoted(&binary.to_string_lossy());
        let server = if self.server == DEFAULT_SERVER { String::new() } else { format!(" --server {}", self.server) };
        let kept = if self.temporary { "removed at the end" } else { "kept" };
        let (count, mut table, last) = match self.brokers {
            [_] => (String::new(), String::new(), "Ctrl-C stops it."),
            brokers => (
                format!(", {} brokers", brokers.len()),
                String::from("\n"),
                "A broker may be killed while these run. Ctrl-C stops them all.",
            ),
        };
        let mut listening = String::new();
        for broker in self.brokers {
            if let Some(peer) = &broker.peer {
                table.push_str(&format!(
                    "  broker {:<4} process {:<8} clients {:<16} peers {:<16} admin HTTP http://{}\n",
                    broker.id, broker.process, broker.client, peer, broker.admin
                ));
            } else {
                listening.push_str(&format!("\n  admin HTTP  http://{}", broker.admin));
            }
            if broker.listens != broker.client {
                listening.push_str(&format!("\n  listens on  {}", broker.listens));
            }
        }
        format!(
            "flowstone {VERSION} is ready after {took} ms{count}\n{table}\
             \n  clients     {clients}\
             \n  Kafka       {kafka}{listening}\
             \n  data        {data} ({kept})\n\
             \nTry, in another terminal:\n\
             \n  {binary} topic create greetings{server}\
             \n  {binary} produce greetings /etc/hosts{server}\
             \n  {binary} consume greetings -e{server}\n\
             \nOr with a Kafka client:\n\
             \n  kcat -b {kafka} -C -t greetings -e\n\
             \n{last}\n",
            took = self.took_ms,
            clients = self.server,
            kafka = self.kafka,
            data = self.data_dir,
        )
    }

    fn name(&self) -> String {
        self.server.clone()
    }
}

/// Quotes a text so that a shell reads it literally.
pub(super) fn shell_quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@%".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_quoted_for_shell() {
        assert_eq!(shell_quoted("/a/b-c_1.0"), "/a/b-c_1.0");
        assert_eq!(shell_quoted("/a b/it's"), "'/a b/it'\\''s'");
    }
}
