//! `flowstone txn`: shows transactions, aborts those that stay open too long, and removes unused ids.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, List, Row, Shown};
use crate::values::moment;
use clap::{Args, Subcommand};
use flowstone_client::admin::ForgottenIds;
use flowstone_client::{Admin, TransactionDescription, TransactionState, TransactionSummary};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  flowstone txn list --hanging 15m        transactions that are open for more than 15 minutes
  flowstone txn describe import
  flowstone txn abort import --dry-run

Readers of committed records wait for the oldest open transaction of a partition.";

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone txn list
  flowstone txn list --hanging 15m -o name";

const DESCRIBE_EXAMPLES: &str = "\
Example:
  flowstone txn describe import -o wide";

const ABORT_EXAMPLES: &str = "\
Examples:
  flowstone txn abort import --dry-run
  flowstone txn abort import --yes";

const FORGET_EXAMPLES: &str = "\
No record changes, and an id with an unfinished transaction stays. A producer that still uses a removed id must start again.

Examples:
  flowstone txn forget import- --dry-run
  flowstone txn forget import- --unused-for 10m";

/// List transactions, and abort those that hang
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum TxnCommand {
    /// List the transactional ids with the state of their last transaction
    List(ListArgs),
    /// Show the transaction of one id: its partitions and groups, and what it waits for
    Describe(IdArgs),
    /// Abort the open transaction of an id; its producer can no longer write to it
    Abort(AbortArgs),
    /// Let unused transactional ids expire now, so that they no longer count towards the limit
    Forget(ForgetArgs),
}

#[derive(Args, Debug)]
#[command(after_help = FORGET_EXAMPLES)]
pub(crate) struct ForgetArgs {
    /// Only ids that begin with this, as in import- or 'import-*'; '*' for all
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: String,
    /// Only ids that were not used for this long
    #[arg(long, value_name = "SPAN", default_value = "1h", value_parser = moment::parse_span)]
    unused_for: Duration,
    /// Only count the ids
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
#[command(after_help = LIST_EXAMPLES)]
pub(crate) struct ListArgs {
    /// Only list transactions that are open for longer than this, as in 15m
    #[arg(long, value_name = "SPAN", value_parser = moment::parse_span)]
    hanging: Option<Duration>,
}

#[derive(Args, Debug)]
#[command(after_help = DESCRIBE_EXAMPLES)]
pub(crate) struct IdArgs {
    /// The transactional id
    id: String,
}

#[derive(Args, Debug)]
#[command(after_help = ABORT_EXAMPLES)]
pub(crate) struct AbortArgs {
    /// The transactional id
    id: String,
    /// Only show what would be aborted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
}

fn state(state: TransactionState) -> &'static str {
    match state {
        TransactionState::Ongoing => "ongoing",
        TransactionState::PrepareCommit => "committing",
        TransactionState::PrepareAbort => "aborting",
        TransactionState::CompleteCommit => "committed",
        TransactionState::CompleteAbort => "aborted",
        _ => "empty",
    }
}

fn open_for(started_at: Option<i64>) -> String {
    started_at.map_or_else(|| "-".to_owned(), |at| moment::span(moment::now_ms().saturating_sub(at).max(0)))
}

impl Row for TransactionSummary {
    const HEADINGS: &'static [&'static str] =
        &["ID", "STATE", "OPEN-FOR", "PARTITIONS", "TIMEOUT", "PRODUCER", "EPOCH"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        vec![
            self.transactional_id.clone(),
            state(self.state).to_owned(),
            open_for(self.started_at),
            self.partitions.to_string(),
            moment::span(self.timeout_ms.into()),
            self.producer_id.to_string(),
            self.producer_epoch.to_string(),
        ]
    }

    fn name(&self) -> String {
        self.transactional_id.clone()
    }
}

impl Shown for TransactionDescription {
    fn table(&self, wide: bool) -> String {
        let summary = &self.summary;
        let places = |partitions: &[flowstone_client::MemberPartition]| {
            let names: Vec<_> = partitions.iter().map(|place| format!("{}/{}", place.topic, place.partition)).collect();
            if names.is_empty() { "-".to_owned() } else { names.join(" ") }
        };
        let mut pairs = vec![
            ("transactional id", summary.transactional_id.clone()),
            ("state", state(summary.state).to_owned()),
            ("open for", open_for(summary.started_at)),
            ("timeout", moment::span(summary.timeout_ms.into())),
            ("partitions", places(&self.written)),
            ("groups", if self.groups.is_empty() { "-".to_owned() } else { self.groups.join(" ") }),
            ("not told yet", places(&self.pending)),
        ];
        if wide {
            pairs.push(("producer id", summary.producer_id.to_string()));
            pairs.push(("producer epoch", summary.producer_epoch.to_string()));
            pairs.push(("coordinator", format!("broker {}", self.coordinator)));
        }
        output::pairs(pairs)
    }

    fn name(&self) -> String {
        self.summary.transactional_id.clone()
    }
}

pub(crate) async fn run(command: TxnCommand, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let admin = client.admin();
    match command {
        TxnCommand::List(ListArgs { hanging }) => {
            output::print(common.output, &List(admin.list_transactions(hanging).await?))
        }
        TxnCommand::Describe(IdArgs { id }) => output::print(common.output, &admin.describe_transaction(&id).await?),
        TxnCommand::Forget(args) => forget(&admin, &args, common.output).await,
        TxnCommand::Abort(args) => abort(&admin, &args, common.output).await,
    }
}

async fn abort(admin: &Admin, args: &AbortArgs, format: Format) -> Outcome {
    let id = &args.id;
    let described = admin.describe_transaction(id).await?;
    if args.dry_run {
        // A transaction that is already being aborted can be aborted again without an error.
        if !matches!(described.summary.state, TransactionState::Ongoing | TransactionState::PrepareAbort) {
            let state = state(described.summary.state);
            return Err(Failure::failed(format!(
                "no transaction of {id} is open ({state}): there is nothing to abort"
            )));
        }
        say(format_args!("the transaction of {id} would be aborted, and its producer fenced"));
        return output::print(format, &described);
    }
    let partitions = described.summary.partitions;
    let question = format!("Abort the transaction of {id} in {partitions} partitions, and fence its producer?");
    confirm(&question, args.yes)?;
    admin.abort_transaction(id).await?;
    say(format_args!("the transaction of {id} is aborted"));
    if format == Format::Table {
        return Ok(());
    }
    // Print the current state, or the earlier state if the cluster no longer answers.
    output::print(format, &admin.describe_transaction(id).await.unwrap_or(described))
}

impl Shown for ForgottenIds {
    fn table(&self, _wide: bool) -> String {
        output::pairs([("forgotten", self.forgotten.to_string()), ("kept", self.kept.to_string())])
    }

    fn name(&self) -> String {
        String::new()
    }
}

async fn forget(admin: &Admin, args: &ForgetArgs, format: Format) -> Outcome {
    let prefix = args.prefix.strip_suffix('*').unwrap_or(&args.prefix);
    let counted = |number| output::counted(number, "transactional id");
    let mut ids = admin.forget_transactional_ids(prefix, args.unused_for, true).await?;
    if !args.dry_run && ids.forgotten > 0 {
        confirm(&format!("Remove {}?", counted(ids.forgotten)), args.yes)?;
        ids = admin.forget_transactional_ids(prefix, args.unused_for, false).await?;
    }
    let verb = if args.dry_run { "dry run: would remove" } else { "removed" };
    say(format_args!("{verb} {}", counted(ids.forgotten)));
    if ids.kept > 0 {
        let kept = counted(ids.kept);
        say(format_args!("kept {kept} with an unfinished transaction or a recent use; `--unused-for` sets that time"));
    }
    output::print_done(format, &ids)
}
