//! `flowstone key`: reads a key's newest record or its history, appends to a key on a condition, and erases a key.

mod erase;
mod read;
mod write;

use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::counted;
use crate::output::stdio::say;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::{Args, Subcommand};
use flowstone_client::keys::IndexStatus;
use flowstone_notation::binary;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

const EXAMPLES: &str = "\
Examples:
  flowstone topic create accounts -c flowstone.key.index=true -c retention.ms=-1
  echo opened | flowstone key append accounts ada --if-last none   Only if ada has no record; prints the offset
  flowstone key history accounts ada                               All records of ada
  flowstone key get accounts ada                                   Its newest record";

/// Read and write the records of one key in an indexed topic, or erase keys from any topic
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum KeyCommand {
    Get(read::GetArgs),
    History(read::HistoryArgs),
    Append(write::AppendArgs),
    Delete(write::DeleteArgs),
    Erase(erase::EraseArgs),
}

/// The key that a command is about.
#[derive(Args, Debug)]
struct Target {
    /// Topic with the setting flowstone.key.index=true
    topic: String,

    /// The key, byte for byte. Write -- before one that begins with -
    #[arg(id = "record_key", value_name = "KEY")]
    key: OsString,

    /// KEY is in base64, as -o json prints a key that is not text
    #[arg(long)]
    base64: bool,
}

impl Target {
    fn key(&self) -> Outcome<Vec<u8>> {
        if !self.base64 {
            return Ok(self.key.as_bytes().to_vec());
        }
        let decoded = BASE64.decode(self.key.as_bytes());
        decoded.map_err(|error| Failure::usage(format!("the key is not base64 ({error}); leave --base64 out for text")))
    }

    /// Returns the key for a message, without characters that a terminal would act on.
    fn shown(&self) -> String {
        format!("key `{}`", self.key.to_string_lossy().escape_debug())
    }

    /// Names the binary numbers and UUIDs that read like the key's text, and for which `has_records` holds. Each comes
    /// with the `command` for it.
    async fn binary_forms(&self, command: &str, has_records: impl AsyncFn(Vec<u8>) -> bool) -> Option<String> {
        let text = self.key.to_str().filter(|_| !self.base64)?.to_ascii_lowercase();
        let mut found = Vec::new();
        for form in binary::guessed_as(&text).collect::<Vec<_>>() {
            let (bytes, encoded) = (form.len(), BASE64.encode(&form));
            if has_records(form).await {
                let topic = &self.topic;
                found.push(format!("as {bytes} bytes, use `flowstone key {command} {topic} {encoded} --base64`"));
            }
        }
        (!found.is_empty()).then(|| format!("{text} has records under a binary key: for it {}", found.join("; ")))
    }

    fn not_found(&self) -> Failure {
        let message = format!("{} has no record in {}, or is deleted", self.shown(), self.topic);
        Failure::new(Exit::NotFound, message)
    }
}

pub(crate) async fn run(command: KeyCommand, common: &Common) -> Outcome {
    match command {
        KeyCommand::Get(args) => read::get(args, common).await,
        KeyCommand::History(args) => read::history(args, common).await,
        KeyCommand::Append(args) => write::append(args, common).await,
        KeyCommand::Delete(args) => write::delete(args, common).await,
        KeyCommand::Erase(args) => erase::erase(args, common).await,
    }
}

/// Prints a warning if the indexes of a topic have counted records that reads by key do not find.
pub(crate) fn warn_of_misplaced(topic: &str, replicas: &[IndexStatus]) {
    let misplaced = replicas.iter().filter(|index| index.is_leader).map(|index| index.misplaced).sum();
    if misplaced > 0 {
        say(format_args!(
            "warning: {topic} has {}, without a key or outside the key's partition; reads by key do not find such \
             records: set the partitioner that `flowstone topic describe` recognizes, or copy the topic into a new one",
            counted(misplaced, "misplaced record")
        ));
    }
}
