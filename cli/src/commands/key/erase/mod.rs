//! `flowstone key erase`: erases a key's records from every copy, and shows the evidence.

use super::Target;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::status::LongWait;
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Row, Shown, counted, table_of};
use clap::Args;
use flowstone_client::Keys;
use flowstone_client::keys::{Erasure, ErasureState, ReplicaErasure};
use serde::Serialize;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(250);

const EXAMPLES: &str = "\
Examples:
  flowstone key erase accounts ada --wait             Until every replica and the archive have removed the records
  flowstone key erase accounts ada --status           How far an earlier erasure has got
  flowstone key erase accounts ada --status --wait    Until an earlier erasure is done";

/// Erase all records of a key for good: from every replica, the index and the archive
///
/// Reads by key hide the records at once, and the brokers then remove them. A tombstone tells consumers, and is removed
/// after the topic's delete.retention.ms. Earlier backups keep the records until they expire. In a mirror of the topic,
/// erase the key afterwards too.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    target: Target,

    /// Wait until every replica and the archive have removed the records
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,

    /// Erase nothing, but show the key's latest erasure. The exit code is 1 unless it is done, and 3 if there is none
    #[arg(long, conflicts_with = "dry_run")]
    status: bool,

    /// Check that the key can be erased, but change nothing
    #[arg(long)]
    dry_run: bool,

    /// Do not ask for confirmation. Required without a terminal
    #[arg(short, long)]
    yes: bool,
}

#[derive(Serialize)]
struct Begun<'a> {
    topic: &'a str,
    had_records: bool,
    dry_run: bool,
}

impl Shown for Begun<'_> {
    fn table(&self, _wide: bool) -> String {
        String::new()
    }

    fn name(&self) -> String {
        self.topic.to_owned()
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct Evidence(Erasure);

impl Shown for Evidence {
    fn table(&self, wide: bool) -> String {
        table_of(&self.0.replicas, wide)
    }

    fn name(&self) -> String {
        self.0.records.as_str().to_owned()
    }
}

impl Row for ReplicaErasure {
    const HEADINGS: &'static [&'static str] =
        &["PARTITION", "BROKER", "BELOW", "DISK", "INDEX", "ARCHIVE", "TOMBSTONE", "PROBLEM"];
    const NARROW: usize = 8;

    fn cells(&self) -> Vec<String> {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let states = [Some(self.disk), Some(self.index), self.archive, Some(self.tombstone)];
        let place = [self.partition.to_string(), self.broker.to_string(), or_dash(self.end.map(|end| end.to_string()))];
        let states = states.map(|state| or_dash(state.map(|state| state.as_str().to_owned())));
        place.into_iter().chain(states).chain([or_dash(self.problem.clone())]).collect()
    }

    fn name(&self) -> String {
        self.broker.to_string()
    }
}

pub(super) async fn erase(args: EraseArgs, common: &Common) -> Outcome {
    let (target, key) = (&args.target, args.target.key()?);
    let keys = connect(common).await?.keys(&target.topic);
    let (shown, topic) = (target.shown(), &target.topic);
    let mut had_records = None;
    if !args.status {
        let found = check(&keys, &key, target).await?;
        if args.dry_run {
            if found {
                say(format_args!("{shown} would be erased from {topic}"));
            }
            return output::print_done(common.output, &Begun { topic, had_records: found, dry_run: true });
        }
        if !args.yes && !would_ask(args.yes) {
            return Err(Failure::usage(
                "nothing was erased: that cannot be undone, so without a terminal it needs --yes",
            ));
        }
        confirm(&format!("Erase all records of {shown} from {topic} permanently?"), args.yes)?;
        let found = keys.erase(&key).await?.had_records;
        if !args.wait {
            let begun = match found {
                true => format!("{shown} is being erased from {topic}"),
                false => format!("no record of {shown} was found; any aborted or trimmed ones are being removed"),
            };
            say(format_args!("{begun}; --status shows how far that has got"));
            return output::print_done(common.output, &Begun { topic, had_records: found, dry_run: false });
        }
        had_records = Some(found);
    }
    let erasure = look(&keys, &key, &args).await?;
    let (records, tombstone) = (erasure.records, erasure.tombstone);
    output::print(common.output, &Evidence(erasure))?;
    if records != ErasureState::Done {
        let state = records.as_str();
        return Err(Failure::failed(format!("the erasure of {shown} is {state}; --status --wait waits for it")));
    }
    let done = match had_records {
        Some(true) => format!("the records of {shown} are erased"),
        Some(false) => format!("no record of {shown} was found, and no aborted or trimmed one is left"),
        None => format!("the erasure of {shown} is done"),
    };
    let rest = if tombstone == ErasureState::Done { "" } else { "; its tombstone goes after delete.retention.ms" };
    say(format_args!("{done}{rest}; earlier backups keep erased records until they expire"));
    if args.status
        && let Some(forms) = binary_forms(&keys, target).await
    {
        say(format_args!("warning: {forms}"));
    }
    Ok(())
}

/// Returns whether the key has records, and warns if not. Fails if only a binary key that reads like it has some.
async fn check(keys: &Keys, key: &[u8], target: &Target) -> Outcome<bool> {
    let has_records = keys.check_erase(key).await?.had_records;
    let none = format!("no record of {} was found in {}", target.shown(), target.topic);
    match (has_records, binary_forms(keys, target).await) {
        (true, None) => {}
        (true, Some(forms)) => say(format_args!("warning: this erases only the text, but {forms}")),
        (false, Some(forms)) => {
            return Err(Failure::new(Exit::NotFound, format!("{none}, so nothing was erased; {forms}")));
        }
        (false, None) => match keys.erasure(key).await {
            Ok(Some(erasure)) if erasure.replicas.iter().any(|replica| replica.end.is_some()) => {
                say(format_args!("warning: {none}; an erasure of it was begun before"));
            }
            _ => say(format_args!("warning: {none}; check its spelling")),
        },
    }
    Ok(has_records)
}

async fn binary_forms(keys: &Keys, target: &Target) -> Option<String> {
    let has_records = async |form: Vec<u8>| keys.check_erase(form).await.is_ok_and(|erased| erased.had_records);
    target.binary_forms("erase", has_records).await
}

/// Returns the state of the erasure; with `--wait`, not before it is done.
async fn look(keys: &Keys, key: &[u8], args: &EraseArgs) -> Outcome<Erasure> {
    let mut waiting = LongWait::new();
    loop {
        match keys.erasure(key).await {
            Ok(Some(erasure)) if !args.wait || erasure.records == ErasureState::Done => return Ok(erasure),
            Ok(Some(erasure)) => waiting.show(&awaited(&erasure)),
            Ok(None) if args.status => {
                let message = format!("{} was never erased from {}", args.target.shown(), args.target.topic);
                return Err(Failure::new(Exit::NotFound, message));
            }
            // After a restart, replicas have yet to apply the erasure again.
            Ok(None) => waiting.show("the replicas"),
            Err(error) if args.wait && error.is_retriable() => waiting.show("the cluster"),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Says what an erasure waits for.
fn awaited(erasure: &Erasure) -> String {
    let behind: Vec<_> = erasure.replicas.iter().filter(|it| it.disk.max(it.index) != ErasureState::Done).collect();
    let problem = behind.iter().find_map(|it| Some(format!(" (broker {}: {})", it.broker, it.problem.as_ref()?)));
    match behind.len() {
        0 => "the archive".to_owned(),
        count => counted(count as u64, "replica") + &problem.unwrap_or_default(),
    }
}
