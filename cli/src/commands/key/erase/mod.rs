//! `flowstone key erase`: erases the records of keys from every copy, and shows the evidence.

mod args;
mod view;

pub(super) use self::args::EraseArgs;
use self::view::Begun;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome, exit_of};
use crate::output::status::{LongWait, during};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Format, Shown, counted};
use flowstone_client::Error;
use flowstone_erasure::{Eraser, ErasureState, Receipt, Report, Request, TopicReport};

const SEARCHING: &str = "waiting for the brokers to search the topics";
/// Number of keys that a warning names.
const NAMED_MAX: usize = 5;

struct Run {
    eraser: Eraser,
    args: EraseArgs,
    format: Format,
    /// The keys, for a message.
    keys: String,
}

pub(super) async fn erase(args: EraseArgs, common: &Common) -> Outcome {
    let topics = args.topics()?;
    let (keys, key_file) = args.keys()?;
    if let Some(account) = &key_file {
        say(format_args!("{}", account.summary()));
    }

    let shown = match &keys[..] {
        [_] if args.omit_keys => "the key".to_owned(),
        [key] => format!("key `{key}`"),
        _ => "the keys".to_owned(),
    };
    let client = connect(common).await?;
    let registry = common.registry(&args.other_registry, &client)?;
    let request = Request::new(topics, keys).dead_letters(!args.no_dead_letters).registry(registry).key_file(key_file);
    let mut run = Run { eraser: Eraser::open(&client, request).await?, args, format: common.output, keys: shown };
    match (run.args.status, run.args.dry_run) {
        (true, _) => run.status().await,
        (false, true) => run.dry_run().await,
        (false, false) => run.erase().await,
    }
}

impl Run {
    async fn dry_run(&mut self) -> Outcome {
        let report = during(SEARCHING, self.eraser.find()).await;
        output::print(self.format, &Begun { topic: &self.args.topic, report: &report })?;
        self.warn_of(&report).await;
        if let Some((records, topics)) = erasable(&report) {
            say(format_args!("{records} of {} would be erased from {topics}", self.keys));
        }
        self.outcome_of(&report)?;
        self.require_found(report.not_found.len())
    }

    async fn erase(&mut self) -> Outcome {
        if !self.args.yes {
            self.ask().await?;
        }
        let report = during(SEARCHING, self.eraser.erase()).await;
        self.warn_of(&report).await;
        if let Some((records, topics)) = erasable(&report) {
            let later = if self.args.wait { "" } else { "; --status shows how far that has got" };
            say(format_args!("erasing {records} of {} from {topics}{later}", self.keys));
        }
        let outcome = self.outcome_of(&report);
        if !self.args.wait || (outcome.is_err() && erasable(&report).is_none()) {
            output::print_done(self.format, &Begun { topic: &self.args.topic, report: &report })?;
            outcome?;
            return self.require_found(report.not_found.len());
        }
        let receipt = self.look(false).await;
        output::print(self.format, &receipt)?;
        outcome?;
        warn(receipt.warnings.iter().filter(|warning| !report.warnings.contains(warning)));
        self.judge(&receipt)?;
        self.require_found(report.not_found.len())
    }

    async fn ask(&mut self) -> Outcome {
        let report = during(SEARCHING, self.eraser.find()).await;
        if is_refused(&report) {
            return self.outcome_of(&report);
        }
        if !would_ask(false) {
            return Err(Failure::usage(
                "nothing was erased: that cannot be undone, so without a terminal it needs --yes",
            ));
        }
        say(format_args!("{}", Begun { topic: &self.args.topic, report: &report }.table(false)));
        self.warn_of(&report).await;
        warn(
            report
                .topics
                .iter()
                .filter_map(|topic| Some(format!("{}: {}", topic.topic, topic.error.as_ref()?.message()))),
        );
        let topics = listed(&report.topics.iter().collect::<Vec<_>>());
        confirm(&format!("Erase all records of {} from {topics} permanently?", self.keys), false)
    }

    async fn status(&self) -> Outcome {
        let receipt = self.look(!self.args.no_search).await;
        if !receipt.has_erasure() {
            // Such a receipt is not printed.
            let errors: Vec<_> = receipt.topics.iter().filter_map(|topic| topic.error.as_ref()).collect();
            warn_unless_in(&errors, receipt.deleted_topics());
        }
        if receipt.is_never_erased() {
            let message = format!(
                "records of {} were never erased from {}; --dry-run shows whether there are any",
                self.keys, self.args.topic
            );
            return Err(Failure::new(Exit::NotFound, message));
        }
        let receipt = if self.args.omit_keys { receipt.without_keys() } else { receipt };
        if receipt.has_erasure() {
            output::print(self.format, &receipt)?;
        }
        warn(&receipt.warnings);
        self.judge(&receipt)?;
        self.require_found(receipt.keys.iter().filter(|key| !key.had_records).count())
    }

    /// Fails if `--fail-if-not-found` is given, and some keys had no record.
    fn require_found(&self, not_found: usize) -> Outcome {
        if !self.args.fail_if_not_found || not_found == 0 {
            return Ok(());
        }
        let keys = counted(not_found as u64, "key");
        Err(Failure::new(Exit::NotFound, format!("no record of {keys} was found; -o json lists each such key")))
    }

    /// Returns the state of the erasure; with `--wait`, not before the replicas are done.
    async fn look(&self, searches: bool) -> Receipt {
        loop {
            if self.args.wait {
                let mut waiting = LongWait::new();
                self.eraser.wait(|awaited| waiting.show(awaited)).await;
            }
            let receipt =
                if searches { during(SEARCHING, self.eraser.receipt()).await } else { self.eraser.status().await };
            // A broker may have stopped since the wait.
            let has_failed = receipt.topics.iter().any(|topic| topic.error.is_some());
            if !self.args.wait
                || has_failed
                || receipt.replicas.iter().all(|replica| replica.state.records() == ErasureState::Done)
            {
                return receipt;
            }
        }
    }

    async fn warn_of(&self, report: &Report) {
        let errors: Vec<_> = report.topics.iter().filter_map(|topic| topic.error.as_ref()).collect();
        warn_unless_in(&errors, report.warnings.iter().chain(&report.doubts));
        let searched: Vec<_> =
            report.topics.iter().filter(|topic| topic.is_searched && topic.error.is_none()).collect();
        if report.not_found.is_empty() || searched.is_empty() {
            return;
        }
        let mut named: Vec<_> = report.not_found.iter().take(NAMED_MAX).map(|key| format!("`{key}`")).collect();
        if report.not_found.len() > NAMED_MAX {
            named.push(format!("and {} more", report.not_found.len() - NAMED_MAX));
        }
        let advice = match named.len() {
            1 if !report.had_records && self.eraser.had_records().await => "an erasure of it was begun before",
            1 if self.args.is_key_a_file() => "for a file of keys, write --keys-from before it",
            1 => "check its spelling",
            _ => "they were erased before, or are spelled differently",
        };
        let topics = listed(&searched);
        say(format_args!("warning: no record of {} was found in {topics}; {advice}", named.join(", ")));
    }

    fn outcome_of(&self, report: &Report) -> Outcome {
        name_failures(report.topics.iter().map(|topic| (&topic.topic[..], topic.error.as_ref())).collect())?;
        if report.had_records || report.doubts.is_empty() {
            return Ok(());
        }
        let message = format!("nothing was erased, but {} may be stored in another form; see the warnings", self.keys);
        Err(Failure::new(Exit::NotFound, message))
    }

    /// Fails unless the records are gone.
    fn judge(&self, receipt: &Receipt) -> Outcome {
        let keys = &self.keys;
        let mut missed = Vec::new();
        for topic in &receipt.topics {
            let has = |count: Option<u64>| {
                count
                    .filter(|count| *count > 0)
                    .map(|count| format!("{} has {}", topic.topic, counted(count, "record")))
            };
            warn(has(topic.newer_records).map(|has| format!("{has} of {keys} from after the erasure")));
            missed.extend(has(topic.missed_records));
        }
        name_failures(receipt.topics.iter().map(|topic| (&topic.topic[..], topic.error.as_ref())).collect())?;
        if !missed.is_empty() {
            let missed = missed.join(", ");
            return Err(Failure::failed(format!("{missed} of {keys} that no erasure covers; erase again")));
        }
        let serving: String =
            receipt.serving().map(|place| format!("\n  {} {}: {}", place.kind, place.name, place.detail)).collect();
        if !serving.is_empty() {
            return Err(Failure::failed(format!("records of {keys} may still be read elsewhere:{serving}")));
        }
        if receipt.records != ErasureState::Done {
            let state = receipt.records.as_str();
            return Err(Failure::failed(format!("the erasure of {keys} is {state}; --status --wait waits for it")));
        }
        let done = match receipt.keys.iter().filter(|key| key.had_records).count() {
            0 => format!("no record of {keys} was found, and no trimmed one is left on a replica"),
            found if found == receipt.keys.len() => format!("the records of {keys} are erased"),
            found => format!("the records of {found} of {} keys are erased, and the rest had none", receipt.keys.len()),
        };
        let rest = match receipt.all_copies {
            ErasureState::Done if !receipt.had_records => "",
            ErasureState::Done => "; all copies within the cluster's reach are gone",
            ErasureState::Pending => "; tombstones or other copies remain, as listed",
            _ => "; whether other copies remain is unknown",
        };
        say(format_args!("{done}{rest}"));
        Ok(())
    }
}

fn warn(warnings: impl IntoIterator<Item = impl std::fmt::Display>) {
    warnings.into_iter().for_each(|warning| say(format_args!("warning: {warning}")));
}

/// Leaves out the warnings that one of the `errors` repeats.
fn warn_unless_in(errors: &[&Error], warnings: impl IntoIterator<Item = impl std::fmt::Display>) {
    let warnings = warnings.into_iter().map(|warning| warning.to_string());
    warn(warnings.filter(|warning| errors.iter().all(|error| !error.message().contains(warning.as_str()))));
}

fn is_refused(report: &Report) -> bool {
    report.topics.iter().all(|topic| topic.error.is_some())
}

/// Returns the number of records and their topics as words, apart from topics that have failed.
fn erasable(report: &Report) -> Option<(String, String)> {
    let topics: Vec<_> = report.topics.iter().filter(|topic| topic.error.is_none() && topic.records() > 0).collect();
    (!topics.is_empty()).then(|| (counted(topics.iter().map(|topic| topic.records()).sum(), "record"), listed(&topics)))
}

fn listed(topics: &[&TopicReport]) -> String {
    match topics.len() {
        ..=NAMED_MAX => topics.iter().map(|topic| &topic.topic[..]).collect::<Vec<_>>().join(", "),
        count => counted(count as u64, "topic"),
    }
}

/// Fails if a topic has an error, with all of them in the message. The first one decides the exit code.
fn name_failures(topics: Vec<(&str, Option<&Error>)>) -> Outcome {
    let failed: Vec<_> = topics.iter().filter_map(|(topic, error)| Some((*topic, (*error)?))).collect();
    let Some((_, first)) = failed.first() else { return Ok(()) };
    if topics.len() == 1 {
        return Err(Error::clone(first).into());
    }
    let lines: String = failed.iter().map(|(topic, error)| format!("\n  {topic}: {}", error.message())).collect();
    let message = format!("records may stay in {} of {} topics:{lines}", failed.len(), topics.len());
    Err(Failure::new(exit_of(first), message))
}
