//! `flowstone topic resend`: sends records of a topic again, after a preview.

use crate::command_line::args::{Common, FlagSource};
use crate::connect::registry::OtherRegistry;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say, waiting_for};
use crate::output::{self, Format, Shown, counted, shell};
use crate::values::moment;
use crate::values::position::Until;
use clap::Args;
use flowstone_client::resend::{PartitionChoice, Resend, ResendPlan, Resent, Ticket};
use flowstone_client::{Admin, Client};
use flowstone_notation::preview;
use flowstone_notation::resend::{Selector, Start, plan_object, within};
use flowstone_registry::Registry;
use serde::{Serialize, Serializer};

/// Number of partitions that the preview's table names.
const NAMED_MAX: usize = 12;

const EXAMPLES: &str = "\
Examples:
  flowstone topic resend orders-dlt --dry-run               Preview the way back to the original topic
  flowstone topic resend orders-dlt --filter Timeout        Send the matching dead letters back
  flowstone topic resend orders --from @-1h --to orders-v2  Send the last hour to another topic

Keys, values and headers keep their bytes. At most 100000 records and 64 MiB are sent at once.";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ResendArgs {
    /// Name of the topic that has the records
    #[arg(value_name = "TOPIC")]
    name: String,
    /// The topic that gets them [default: the original topic in the headers of a queue, Spring or Kafka Connect]
    #[arg(long, value_name = "TOPIC")]
    to: Option<String>,
    /// Where to begin: start, end, an offset, -N (the last N records of each partition), @TIME or group:NAME
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    from: Option<Start>,
    /// Where to stop: end, an offset or @TIME. The record there is not sent
    #[arg(long, value_name = "POSITION")]
    until: Option<Until>,
    /// With a time in --until: read on to the end, and also send the records of that time that arrived late. On by
    /// default. --late=false stops at the first later record
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          requires = "until")]
    late: Option<bool>,
    /// Read only this partition; may be given several times
    #[arg(short, long = "partition", value_name = "PARTITION", value_parser = clap::value_parser!(i32).range(0..))]
    partitions: Vec<i32>,
    /// Send only the records that match, as for `flowstone consume`
    #[arg(long, value_name = "FILTER", allow_hyphen_values = true)]
    filter: Option<String>,
    /// Send the records that the filter cannot read because they are not JSON, instead of its matches
    #[arg(long, requires = "filter")]
    not_decoded: bool,
    /// Which partition a record gets: `keep` its number, by `key`, or `auto`: the original one of a dead letter, else
    /// `keep` between topics with the same partitions and partitioner, else `key` [default: auto]
    #[arg(long, value_name = "RULE")]
    placement: Option<PartitionChoice>,
    /// Send exactly the records of an earlier preview. Those that are stored already are not stored again
    #[arg(long, value_name = "TICKET",
          conflicts_with_all = ["to", "from", "until", "partitions", "filter", "placement", "dry_run"])]
    ticket: Option<Ticket>,
    /// Send nothing, and show what would be sent
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
}

struct Previewed<'a>(&'a ResendPlan);

impl Serialize for Previewed<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        plan_object(self.0).serialize(to)
    }
}

impl Shown for Previewed<'_> {
    fn table(&self, wide: bool) -> String {
        let ResendPlan { records, bytes, partitions, sample, notes, .. } = self.0;
        let named = partitions.iter().take(if wide { usize::MAX } else { NAMED_MAX });
        let mut places: Vec<_> = named.map(|it| format!("{} to {}", it.records, it.partition)).collect();
        if places.len() < partitions.len() {
            places.push(format!("the rest to {} more", partitions.len() - places.len()));
        }
        let mut pairs = vec![("records", format!("{records} ({})", output::bytes(*bytes)))];
        if *records > 0 {
            pairs.extend([("to", self.name()), ("partitions", places.join(", "))]);
        }
        pairs.extend(notes.iter().map(|note| ("placement", note.clone())));
        pairs.extend(sample.iter().map(|record| ("sample", preview::line(record))));
        output::pairs(pairs)
    }

    fn name(&self) -> String {
        self.0.to.clone().unwrap_or_default()
    }
}

impl Shown for Resent {
    fn table(&self, _: bool) -> String {
        let Resent { to, records, already_stored, .. } = self;
        let before = format!("; {already_stored} of them were stored before, and not again");
        format!("{} sent to {to}{}", counted(*records, "record"), if *already_stored > 0 { &before } else { "" })
    }

    fn name(&self) -> String {
        self.to.clone()
    }
}

pub(super) async fn run(client: &Client, args: ResendArgs, common: &Common) -> Outcome {
    // The printed command must select the same records, so only the environment or the profile names another registry.
    let (admin, registry) = (&client.admin(), common.registry(&OtherRegistry::default(), client)?);
    let format = common.output;
    if let Some(ticket) = &args.ticket {
        if ticket.topic() != args.name {
            return Err(Failure::usage(format!("the ticket belongs to topic {}; name that one", ticket.topic())));
        }
        return send(admin, ticket, registry, format).await;
    }
    let plan = plan(admin, &args, registry.clone()).await?;
    if args.dry_run || plan.ticket.is_none() {
        output::print(format, &Previewed(&plan))?;
    } else {
        say(format_args!("{}", Previewed(&plan).table(format == Format::Wide).trim_end()));
    }
    plan.warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    let Some(ticket) = &plan.ticket else {
        say(format_args!("no record is selected, so nothing is sent"));
        return Ok(());
    };
    let name = if args.name.starts_with('-') { format!("-- {}", args.name) } else { args.name.clone() };
    let command = format!("flowstone topic resend {}--ticket {ticket} {name}", cluster_flags(common));
    if args.dry_run {
        say(format_args!("dry run: this sends exactly these records, once: {command}"));
        return Ok(());
    }
    confirm(&format!("Send {} to {}?", counted(plan.records, "record"), ticket.to()), args.yes)?;
    // This comes first, so that it is also there if the process is killed.
    say(format_args!("after a failure, this goes on without duplicates: {command}"));
    send(admin, ticket, registry, format).await
}

/// Returns the typed flags that choose the cluster, each with a space after it.
fn cluster_flags(common: &Common) -> String {
    let flags = [
        ("server", (common.given.server == FlagSource::Flag).then_some(&common.server)),
        ("profile", common.profile.as_ref().filter(|_| common.given.profile == FlagSource::Flag)),
        ("expect-cluster", common.expect_cluster.as_ref()),
    ];
    flags.into_iter().filter_map(|(name, value)| Some(shell::flag(name, value?) + " ")).collect()
}

async fn plan(admin: &Admin, args: &ResendArgs, registry: Registry) -> Outcome<ResendPlan> {
    let (resend, times) =
        within(Resend::of(&args.name), args.from.clone(), args.until, args.late).map_err(Failure::usage)?;
    let filter = args.filter.as_deref().unwrap_or_default();
    let selector = Selector::new(filter, args.not_decoded, times, moment::now_ms())
        .map_err(|error| Failure::usage(format!("the filter is not valid {error}")))?;
    let resend = resend
        .partitions(args.partitions.iter().copied())
        .placement(args.placement.unwrap_or_default())
        .criteria(selector.criteria());
    let resend = args.to.iter().fold(resend, Resend::to);
    Ok(waiting_for(|| format!("reading {}", args.name), selector.plan(admin, &resend, registry)).await??)
}

async fn send(admin: &Admin, ticket: &Ticket, registry: Registry, format: Format) -> Outcome {
    let sending = Selector::of(ticket).map_err(Failure::usage)?.send(admin, ticket, registry);
    let sent = waiting_for(|| format!("sending to {}", ticket.to()), sending).await??;
    say(format_args!("{}", sent.table(false)));
    output::print_done(format, &sent)
}
