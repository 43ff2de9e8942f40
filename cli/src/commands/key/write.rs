//! `flowstone key append` and `flowstone key delete`. Each stores all of its records or none.

use super::Target;
use crate::command_line::args::{Common, key_value};
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::input::reader::{Input, InputForm};
use crate::output::stdio::{say, waiting_for};
use crate::output::{self, Shown};
use clap::Args;
use flowstone_client::{Condition, Error, ErrorCode, Event, Version};
use flowstone_notation::record_json;
use serde::Serialize;
use std::path::PathBuf;

/// Size of the input above which the command stops reading. The topic's `max.message.bytes` is usually far lower.
const INPUT_BYTES_MAX: usize = 64 << 20;
/// What a record counts against [`INPUT_BYTES_MAX`] apart from its line, so that endless empty lines end too.
const RECORD_BYTES: usize = 64;

const APPEND_EXAMPLES: &str = "\
Examples:
  printf 'opened\\npaid 5\\n' | flowstone key append accounts ada --if-last none    Both or neither, if ada is new
  echo 'paid 7' | flowstone key append accounts ada --if-last 1                   If its newest record is at offset 1
  flowstone key append settings shop shop.json --whole                            A file as one value";

const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone key delete balances ada
  flowstone key delete balances ada --if-last 17    Only if its newest record is at offset 17";

/// Append one record for each line of a file or of stdin to a key: all of them, or none
///
/// Prints the offset of the last record. The exit code is 6 if the key does not meet --if-last.
#[derive(Args, Debug)]
#[command(after_help = APPEND_EXAMPLES)]
pub(crate) struct AppendArgs {
    #[command(flatten)]
    target: Target,

    #[command(flatten)]
    only: Only,

    /// Header for all records; may be given several times
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = key_value)]
    headers: Vec<(String, String)>,

    /// What a line holds: a value, or a whole record in JSON, as `key history -o json` prints it
    #[arg(long, value_enum, default_value_t, value_name = "FORM")]
    input: InputForm,

    /// Keep every byte of a line, as in `produce`
    #[arg(long)]
    raw: bool,

    /// Store the whole input as one value, byte for byte
    #[arg(long, conflicts_with_all = ["input", "raw"])]
    whole: bool,

    /// File to read; stdin without one
    file: Option<PathBuf>,
}

/// Delete a key by appending a tombstone
///
/// `key get` then finds nothing. The key's history stays until compaction, retention or `key erase` removes it. Prints
/// the offset of the tombstone. The exit code is 3 if there is nothing to delete, and 6 if the key does not meet
/// --if-last.
#[derive(Args, Debug)]
#[command(after_help = DELETE_EXAMPLES)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    target: Target,

    #[command(flatten)]
    only: Only,

    /// Check the key and the condition, but change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
struct Only {
    /// Write only if the key's newest record is at this offset. With `none`: only if it has no record, or is deleted
    #[arg(long, value_name = "OFFSET|none", value_parser = last_offset)]
    if_last: Option<Condition>,
}

fn last_offset(text: &str) -> Result<Condition, String> {
    match text.trim().parse() {
        Ok(offset @ 0..) => Ok(Condition::LastOffset(Some(offset))),
        _ if text.trim().eq_ignore_ascii_case("none") => Ok(Condition::LastOffset(None)),
        _ => Err("write the offset of the key's newest record, or none".to_owned()),
    }
}

#[derive(Serialize)]
struct Written<'a> {
    topic: &'a str,
    /// Offset of the last record that was written. `None` in a dry run.
    offset: Option<i64>,
    dry_run: bool,
}

impl Shown for Written<'_> {
    fn table(&self, _wide: bool) -> String {
        self.name()
    }

    fn name(&self) -> String {
        self.offset.map(|offset| offset.to_string()).unwrap_or_default()
    }
}

pub(super) async fn append(args: AppendArgs, common: &Common) -> Outcome {
    if args.raw && args.input == InputForm::Json {
        return Err(Failure::usage("--raw is for lines; --input json keeps every byte as it is"));
    }
    let key = args.target.key()?;
    let client = connect(common).await?;
    // A mistyped topic is reported before the user types any input.
    client.partition_count(&args.target.topic).await?;
    let events = read_events(&args, &key).await.map_err(|failure| failure.context("nothing was written"))?;
    let with_headers = |event: Event<'static>| {
        args.headers.iter().cloned().fold(event, |event, (name, value)| event.header(name, value))
    };
    let events: Vec<_> = events.into_iter().map(with_headers).collect();
    let condition = args.only.if_last.unwrap_or(Condition::Any);
    report(&args.target, client.keys(&args.target.topic).append(&key, condition, events).await, common)
}

pub(super) async fn delete(args: DeleteArgs, common: &Common) -> Outcome {
    let (target, key) = (&args.target, args.target.key()?);
    let keys = connect(common).await?.keys(&target.topic);
    let place = match keys.get_current(&key).await {
        // The key has a value only in a wrong partition, or else the topic has no index, and the second read fails too.
        Err(error) if error.code() == ErrorCode::InvalidConfig && args.only.if_last.is_none() => {
            keys.clone().own_partition_only().get(&key).await?;
            "in a wrong partition".to_owned()
        }
        newest => {
            let last = newest?.version().last_offset();
            if args.only.if_last.is_some_and(|condition| condition != Condition::LastOffset(last)) {
                let state =
                    last.map_or("no record".to_owned(), |offset| format!("its newest record at offset {offset}"));
                return Err(Failure::new(
                    Exit::Changed,
                    format!("{} has {state}; nothing was deleted", target.shown()),
                ));
            }
            format!("at offset {}", last.ok_or_else(|| target.not_found())?)
        }
    };
    if args.dry_run {
        say(format_args!("{} would be deleted; its newest record is {place}", target.shown()));
        return output::print(common.output, &Written { topic: &target.topic, offset: None, dry_run: true });
    }
    report(target, keys.delete(&key, args.only.if_last.unwrap_or(Condition::Any)).await, common)
}

fn report(target: &Target, stored: Result<Version, Error>, common: &Common) -> Outcome {
    match stored {
        Ok(version) => {
            let offset = Some(version.since() - 1);
            output::print(common.output, &Written { topic: &target.topic, offset, dry_run: false })
        }
        Err(error) if error.code() == ErrorCode::TimedOut => Err(Failure::from(error)
            .context("the records may be stored, now or later; repeating the command is safe only with --if-last")),
        Err(error) => Err(error.into()),
    }
}

async fn read_events(args: &AppendArgs, key: &[u8]) -> Outcome<Vec<Event<'static>>> {
    let opened = Input::open(args.file.clone()).await;
    let input =
        opened.map_err(|failure| failure.context("values come from a file or stdin, as in `echo hello | ...`"))?;
    let too_much =
        || Failure::failed("the input is too much for one append; `flowstone produce` takes any number of lines");
    if args.whole {
        let value =
            waiting_for(|| "waiting for the end of the input".to_owned(), input.read_whole(INPUT_BYTES_MAX + 1))
                .await?;
        return if value.len() > INPUT_BYTES_MAX { Err(too_much()) } else { Ok(vec![Event::new(value)]) };
    }
    let mut lines = input.read_ahead(args.raw, INPUT_BYTES_MAX);
    let from = lines.from.clone();
    let (mut events, mut number, mut bytes) = (Vec::new(), 0, 0);
    let mut next = waiting_for(|| format!("waiting for lines from {from}"), lines.chunks.recv()).await;
    while let Some(chunk) = next.transpose().map_err(Failure::failed)? {
        bytes += chunk.skipped_bytes.unwrap_or(0) + chunk.lines().map(|line| RECORD_BYTES + line.len()).sum::<usize>();
        if bytes > INPUT_BYTES_MAX {
            return Err(too_much());
        }
        for line in chunk.lines() {
            number += 1;
            let event = match args.input {
                InputForm::Lines => Event::new(line.to_vec()),
                InputForm::Json if line.trim_ascii().is_empty() => continue,
                InputForm::Json => record_json::parse(line)
                    .and_then(|parsed| parsed.into_event(key))
                    .map_err(|mistake| Failure::failed(format!("line {number}: {mistake}")))?,
            };
            events.push(event);
        }
        next = lines.chunks.recv().await;
    }
    if events.is_empty() {
        return Err(Failure::failed(format!("{from} has no lines; give one for each record")));
    }
    Ok(events)
}
