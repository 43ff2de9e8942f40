//! `flowstone key get` and `flowstone key history`. They print records as `consume` does.

use super::{Target, warn_of_misplaced};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::connect::registry::OtherRegistry;
use crate::failure::Outcome;
use crate::output::decoded::{Schemas, Undecoded};
use crate::output::print_bytes;
use crate::output::record_form::Form;
use crate::output::stdio::say;
use crate::output::template::Template;
use clap::Args;
use flowstone_client::keys::HistoryPage;
use flowstone_client::{Client, ConsumerRecord, Keys};
use flowstone_notation::{Decoding, RecordView};
use std::time::Duration;

/// Time after which a read does without its warning, because a broker does not tell the state of its index.
const STATUS_WITHIN: Duration = Duration::from_millis(500);

const GET_EXAMPLES: &str = "\
Examples:
  flowstone key get balances ada              The value
  flowstone key get balances ada -f '%o\\n'    The offset, for --if-last
  flowstone key get balances ada -o json      The whole record";

const HISTORY_EXAMPLES: &str = "\
Examples:
  flowstone key history accounts ada -f '%o %v\\n'         Offsets and values
  flowstone key history accounts ada --from 17 -o json    Whole records, from offset 17 on
  flowstone key history accounts ada --reverse -n 5       The last five, newest first";

/// Print the value of a key's newest record
///
/// The exit code is 3 if the key has no record, or if it is deleted. It is 1 if
/// a newer record of the key may be among those that its partition has lost.
#[derive(Args, Debug)]
#[command(after_help = GET_EXAMPLES)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    target: Target,

    /// What to print of the record, as in `consume`: %o offset, %v value, %T timestamp in ms, and others
    #[arg(short, long, value_name = "TEMPLATE")]
    format: Option<Template>,

    /// Answer from the records that are left, even if a newer one may be lost
    #[arg(long)]
    ignore_losses: bool,

    #[command(flatten)]
    decode: DecodeArgs,
}

/// Print the values of all records of a key, oldest first
///
/// A key without records prints nothing, with exit code 0. A tombstone is an empty line;
/// -o json tells it from an empty value.
#[derive(Args, Debug)]
#[command(after_help = HISTORY_EXAMPLES)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    target: Target,

    /// Leave out the records below this offset
    #[arg(long, value_name = "OFFSET", default_value_t = 0, value_parser = crate::values::position::offset)]
    from: i64,

    /// Print the newest record first
    #[arg(long)]
    reverse: bool,

    /// Stop after COUNT records
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,

    /// What to print of a record, as in `consume`: %o offset, %v value, %T timestamp in ms, and others
    #[arg(short, long, value_name = "TEMPLATE")]
    format: Option<Template>,

    #[command(flatten)]
    decode: DecodeArgs,
}

#[derive(Args, Debug)]
struct DecodeArgs {
    /// Print keys and values that name a schema as JSON, as in `consume`
    #[arg(long)]
    decode: bool,

    #[command(flatten)]
    other_registry: Box<OtherRegistry>,
}

struct Printer {
    form: Form,
    /// `None` without `--decode`.
    schemas: Option<Schemas>,
    undecoded: Undecoded,
}

pub(super) async fn get(args: GetArgs, common: &Common) -> Outcome {
    let (form, key) = (Form::choose("key get", args.format, common.output)?, args.target.key()?);
    let client = connect(common).await?;
    let (keys, mut printer) = (client.keys(&args.target.topic), Printer::new(form, &args.decode, common, &client)?);
    let keys = if args.ignore_losses { keys.ignore_losses() } else { keys };
    let (newest, ()) = tokio::join!(keys.get(&key), look_for_misplaced(&keys));
    let newest = newest?;
    if newest.may_be_stale() {
        say(format_args!("warning: a newer record of this key may be lost; see `flowstone topic describe`"));
    }
    if newest.record().is_none() {
        look_for_binary_forms(&keys, &args.target, "get").await;
    }
    printer.print(&[newest.into_record().ok_or_else(|| args.target.not_found())?]).await?;
    printer.undecoded.outcome()
}

pub(super) async fn history(args: HistoryArgs, common: &Common) -> Outcome {
    let (form, key) = (Form::choose("key history", args.format, common.output)?, args.target.key()?);
    let client = connect(common).await?;
    let (keys, mut printer) = (client.keys(&args.target.topic), Printer::new(form, &args.decode, common, &client)?);
    let (mut page, mut left) = (HistoryPage::new().from(args.from).newest_first(args.reverse), args.count);
    let (mut is_warned, mut is_empty) = (false, true);
    while left != Some(0) {
        let history = keys.history_page(&key, left.into_iter().fold(page, HistoryPage::limit)).await?;
        if !history.is_complete() && !std::mem::replace(&mut is_warned, true) {
            match history.doubt() {
                Some(doubt) => say(format_args!("warning: the history is not complete: {}", doubt.message())),
                None if history.lost_to() == Some(history.complete_from()) => say(format_args!(
                    "warning: the history is not complete: the partition has lost records below offset {}",
                    history.complete_from()
                )),
                None => say(format_args!(
                    "warning: retention or compaction may have removed records below offset {}; --from {0} silences this",
                    history.complete_from()
                )),
            }
        }
        printer.print(history.records()).await?;
        is_empty &= history.records().is_empty();
        left = left.map(|left| left.saturating_sub(history.records().len() as u32));
        match history.next() {
            Some(next) if args.reverse => page = page.until(next),
            Some(next) => page = page.from(next),
            None => break,
        }
    }
    if is_empty && args.from == 0 {
        look_for_binary_forms(&keys, &args.target, "history").await;
    }
    look_for_misplaced(&keys).await;
    printer.undecoded.outcome()
}

async fn look_for_binary_forms(keys: &Keys, target: &Target, command: &str) {
    let keys = keys.clone().timeout(STATUS_WITHIN);
    let has_records = async |form: Vec<u8>| {
        keys.history_page(form, HistoryPage::new().limit(1)).await.is_ok_and(|page| !page.records().is_empty())
    };
    if let Some(forms) = target.binary_forms(command, has_records).await {
        say(format_args!("warning: {forms}"));
    }
}

async fn look_for_misplaced(keys: &Keys) {
    let patient = keys.clone().timeout(STATUS_WITHIN);
    if let Ok(Ok(replicas)) = tokio::time::timeout(2 * STATUS_WITHIN, patient.status()).await {
        warn_of_misplaced(keys.topic(), &replicas);
    }
}

impl Printer {
    fn new(form: Form, args: &DecodeArgs, common: &Common, client: &Client) -> Outcome<Self> {
        let registry = args.decode.then(|| common.registry(&args.other_registry, client)).transpose()?;
        let schemas = registry.map(|registry| Schemas::new(registry, Some(&form), None));
        Ok(Self { form, schemas, undecoded: Undecoded::default() })
    }

    async fn print(&mut self, records: &[ConsumerRecord]) -> Outcome {
        if let Some(schemas) = &mut self.schemas {
            schemas.load_for(records).await?;
        }
        let mut text = Vec::new();
        for record in records.iter().map(RecordView::from) {
            match &self.schemas {
                Some(schemas) => {
                    let decoding = Decoding::new(&record, Some(&schemas.decoder));
                    schemas.render(&self.form, &decoding, &mut self.undecoded, &mut text);
                }
                None => self.form.render(record.value, || record, &mut text),
            }
        }
        print_bytes(&text)
    }
}
