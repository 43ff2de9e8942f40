//! The arguments of `flowstone key erase`, and the topics and keys that they name.

use crate::connect::registry::OtherRegistry;
use crate::failure::{Failure, Outcome};
use crate::input;
use crate::output::stdio::say;
use clap::Args;
use flowstone_erasure::Key;
use flowstone_erasure::key_file::Account;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
Examples:
  flowstone key erase 'shop-.*,accounts' ada --dry-run     Where ada is, and how many records
  flowstone key erase 'shop-.*,accounts' ada --wait        Until the replicas, the archive and the tables have removed them
  flowstone key erase accounts --keys-from requests.csv --column email --fail-if-not-found
  flowstone key erase accounts ada --status                What still has the records, and until when
  flowstone key erase accounts ada --status --omit-keys -o json > receipt.json";

/// Erase all records of keys for good, from any topics and their dead letters
///
/// The brokers search every partition, hide the records at once, and then remove them. A tombstone tells consumers, and
/// is removed after the topic's delete.retention.ms. --status lists the backups, holds and mirrors that still have a copy.
/// An erasure finds keys, not values or headers.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct EraseArgs {
    /// Names of topics or regular expressions, separated by commas
    #[arg(value_name = "TOPIC")]
    pub(super) topic: String,

    /// The key as `consume --decode` or the console shows it. Write -- before one that begins with -
    #[arg(id = "record_key", value_name = "KEY", required_unless_present = "keys_from")]
    key: Option<OsString>,

    /// Take the keys from this file, one on each line; - for stdin
    #[arg(long, value_name = "FILE", conflicts_with = "record_key")]
    keys_from: Option<PathBuf>,

    /// The file is a CSV table, and the keys are below this heading
    #[arg(long, value_name = "HEADING", requires = "keys_from", conflicts_with = "record_key")]
    column: Option<String>,

    /// The keys are exact bytes in base64, as -o json prints a key that is not text
    #[arg(long)]
    base64: bool,

    /// End with the exit code 3 if any key had no record. The other keys are still erased
    #[arg(long)]
    pub(super) fail_if_not_found: bool,

    /// Leave out the dead-letter topics of the topics' queues
    #[arg(long)]
    pub(super) no_dead_letters: bool,

    /// Wait until every replica and the archive have removed the records
    #[arg(long, conflicts_with = "dry_run")]
    pub(super) wait: bool,

    /// Erase nothing, but show the latest erasure. The exit code is 1 unless its records are gone, and 3 if there is none
    #[arg(long, conflicts_with = "dry_run")]
    pub(super) status: bool,

    /// With --status: show only the hashes of the keys
    #[arg(long, requires = "status", conflicts_with = "dry_run")]
    pub(super) omit_keys: bool,

    /// With --status: do not search the topics for records that the erasure has missed
    #[arg(long, requires = "status", conflicts_with = "dry_run")]
    pub(super) no_search: bool,

    /// Show where the keys are and check that they can be erased, but change nothing
    #[arg(long)]
    pub(super) dry_run: bool,

    /// Do not ask for confirmation. Required without a terminal
    #[arg(short, long)]
    pub(super) yes: bool,

    #[command(flatten)]
    pub(super) other_registry: Box<OtherRegistry>,
}

impl EraseArgs {
    /// Splits at the commas that are no part of a pattern such as `a{1,3}`.
    pub(super) fn topics(&self) -> Outcome<Vec<String>> {
        let mut is_in_braces = false;
        let parts = self.topic.split(|letter| {
            is_in_braces = letter == '{' || (is_in_braces && letter != '}');
            letter == ',' && !is_in_braces
        });
        let topics: Vec<String> = parts.map(|part| part.trim().to_owned()).collect();
        if topics.iter().any(String::is_empty) {
            return Err(Failure::usage("a topic's name is empty; write the topics as in orders,accounts"));
        }
        Ok(topics)
    }

    pub(super) fn is_key_a_file(&self) -> bool {
        self.key.as_ref().is_some_and(|key| Path::new(key).is_file())
    }

    /// Returns the keys, and the account of their file if they come from one.
    pub(super) fn keys(&self) -> Outcome<(Vec<Key>, Option<Account>)> {
        let Some(path) = &self.keys_from else { return Ok((vec![self.single_key()?], None)) };

        let file = input::keys::read(path, self.column.as_deref())?;
        let keys = file.keys.iter().map(|text| self.key_of(text)).collect::<Outcome<_>>()?;
        Ok((keys, Some(file.account)))
    }

    fn single_key(&self) -> Outcome<Key> {
        let given = self.key.as_deref().unwrap_or_default();
        if given.is_empty() && !self.base64 {
            say(format_args!("warning: the key is empty; is a variable of the shell not set?"));
        }

        if given.to_str().is_none() && !self.base64 {
            return Ok(Key::bytes(given.as_bytes()));
        }
        self.key_of(&given.to_string_lossy())
    }

    fn key_of(&self, text: &str) -> Outcome<Key> {
        if !self.base64 {
            return Ok(Key::text(text));
        }
        Key::base64(text).map_err(|why| Failure::usage(format!("{why}; leave --base64 out for text")))
    }
}
