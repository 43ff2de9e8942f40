//! `flowstone space create`, `alter` and `delete`.

use super::limits::{self, KEYS};
use super::view::{self, Changed};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, Format, List, counted};
use crate::values::principal;
use clap::Args;
use clap::builder::PossibleValuesParser;
use flowstone_client::Client;
use flowstone_client::spaces::{AlterSpace, ChangedSpace, Limit, NewSpace};

const OWNER: &str = "owner";
const RULES: &str = "rules";

#[derive(Args, Debug)]
#[command(after_help = "\
Existing topics join the space by their names, and stay as they are.

Examples:
  flowstone space create ads --prefix ads. --owner Role:team-ads --partitions 500 --disk 2TB --in 50MB --out 150MB
  flowstone space create pay --prefix pay. --require 'replicas>=3' --require flowstone.protected=true --dry-run
  flowstone space create others --prefix '' --partitions 100 --disk 100GB     # all names outside the other spaces")]
pub(crate) struct CreateArgs {
    /// Name of the space
    #[arg(value_name = "NAME")]
    new_space: String,
    /// The beginning of its names; '' stands for all names outside the other spaces; repeatable
    #[arg(long, required = true, value_parser = parse_prefix)]
    prefix: Vec<String>,
    #[command(flatten)]
    terms: Terms,
    /// Only show the space as it would be, with its use and the topics that break its rules
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
#[command(after_help = "\
A limit below the present use removes nothing, and refuses only what is new.

Examples:
  flowstone space alter ads --disk 3TB --dry-run
  flowstone space alter ads --require 'retention.ms<=30d' --remove-rule replicas
  flowstone space alter ads --add-prefix legacy-clicks-
  flowstone space alter ads --unset in,out")]
pub(crate) struct AlterArgs {
    /// Name of the space
    #[arg(value_name = "NAME")]
    space: String,
    /// Replace all prefixes; nothing is renamed, so what lacks the new ones leaves the space; repeatable
    #[arg(long, value_parser = parse_prefix)]
    prefix: Vec<String>,
    /// Add a prefix to the present ones; repeatable
    #[arg(long = "add-prefix", value_name = "PREFIX", value_parser = parse_prefix)]
    added_prefixes: Vec<String>,
    /// Let the owner take over what a former one has left: its users and ACLs, and its topics under a new prefix
    #[arg(long)]
    take_over: bool,
    #[command(flatten)]
    terms: Terms,
    /// Remove a rule; a key alone removes all rules on it; repeatable
    #[arg(long = "remove-rule", value_name = "RULE")]
    removed_rules: Vec<String>,
    /// Remove limits, the owner, or all rules
    #[arg(long, value_name = "WHAT,...", value_delimiter = ',', value_parser = removable())]
    unset: Vec<String>,
    /// Only show the space as it would be
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  flowstone space delete ads --dry-run\n  flowstone space delete ads")]
pub(crate) struct DeleteArgs {
    /// Name of the space
    #[arg(value_name = "NAME")]
    space: String,
    /// Only show what would end
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

/// The flags that `create` and `alter` share.
#[derive(Args, Debug)]
struct Terms {
    /// Who may do everything in the space, and manage its ACLs: Role:NAME, Group:NAME, or the name of a user
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal::parse)]
    owner: Option<String>,
    /// Most partitions of all its topics
    #[arg(long = "partitions", value_name = "N")]
    partitions_max: Option<u64>,
    /// Most bytes on the brokers' disks, of all replicas together: 500GB, 2TiB
    #[arg(long = "disk", value_name = "SIZE", value_parser = parser(Limit::DiskBytes))]
    disk_bytes_max: Option<u64>,
    /// Most bytes written per second, on each broker
    #[arg(long = "in", value_name = "SIZE", value_parser = parser(Limit::BytesIn))]
    bytes_in_max: Option<u64>,
    /// Most bytes read per second, on each broker
    #[arg(long = "out", value_name = "SIZE", value_parser = parser(Limit::BytesOut))]
    bytes_out_max: Option<u64>,
    /// Most consumer groups; the space may have as many queues beside them
    #[arg(long = "groups", value_name = "N")]
    groups_max: Option<u64>,
    /// Most transactional ids
    #[arg(long = "transactional-ids", value_name = "N")]
    transactional_ids_max: Option<u64>,
    /// A rule for its topics: `KEY=VALUE`, `KEY<=VALUE` or `KEY>=VALUE`, on replicas, partitions or a setting; repeatable
    #[arg(long = "require", value_name = "RULE", value_parser = parse_rule)]
    rules: Vec<String>,
}

impl Terms {
    fn limits(&self) -> Vec<(Limit, u64)> {
        let all = [
            (Limit::Partitions, self.partitions_max),
            (Limit::DiskBytes, self.disk_bytes_max),
            (Limit::BytesIn, self.bytes_in_max),
            (Limit::BytesOut, self.bytes_out_max),
            (Limit::Groups, self.groups_max),
            (Limit::TransactionalIds, self.transactional_ids_max),
        ];
        all.into_iter().filter_map(|(limit, value)| Some((limit, value?))).collect()
    }
}

fn parser(limit: Limit) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| limits::parse(limit, text)
}

fn removable() -> PossibleValuesParser {
    PossibleValuesParser::new(KEYS.map(|(key, _)| key).into_iter().chain([OWNER, RULES]))
}

/// Refuses a prefix that is written as in an ACL. It would match no topic.
pub(crate) fn parse_prefix(text: &str) -> Result<String, String> {
    match text.strip_suffix('*') {
        Some(meant) => Err(format!("a prefix has no `*`; did you mean '{meant}'?")),
        None => Ok(text.to_owned()),
    }
}

/// Checks only the form of a rule. The brokers know the keys and their values.
pub(crate) fn parse_rule(text: &str) -> Result<String, String> {
    if let Some((key, value)) = text.split_once('=') {
        return Ok(format!("{}={value}", key.to_ascii_lowercase()));
    }
    // A shell takes `>` and `<` for a redirection, and passes on only the key.
    Err("write KEY=VALUE, KEY<=VALUE or KEY>=VALUE in quotes, as in 'replicas>=3'".to_owned())
}

pub(super) async fn create(args: CreateArgs, common: &Common) -> Outcome {
    let CreateArgs { new_space, prefix, terms, dry_run } = args;
    let (first, more) = prefix.split_first().expect("the flag is required");
    let new = more.iter().fold(NewSpace::new(&new_space, first), NewSpace::add_prefix).validate_only(dry_run);
    let new = terms.limits().into_iter().fold(new, |new, (limit, value)| new.limit(limit, value));
    let new = terms.owner.iter().fold(new, |new, owner| new.owner(owner));
    let new = terms.rules.iter().fold(new, |new, rule| new.require(rule));
    let client = connect(common).await?;
    let changed = client.spaces().create(new).await?;
    let topics = counted(changed.after.used.topics, "topic");
    report(&client, changed, dry_run, common).await?;
    match dry_run {
        true => say(format_args!("dry run: space {new_space} would be created, with {topics}")),
        false => say(format_args!("space {new_space} was created, with {topics}")),
    }
    Ok(())
}

pub(super) async fn alter(args: AlterArgs, common: &Common) -> Outcome {
    let change = args.change()?;
    let client = connect(common).await?;
    let changed = client.spaces().alter(change).await?;
    let differences = view::differences(changed.before.as_ref(), &changed.after.space);
    let parts = differences.into_iter().map(|difference| match difference {
        (Some(old), Some(new)) => format!("{old} -> {new}"),
        (Some(old), None) => format!("without {old}"),
        (None, new) => new.unwrap_or_default(),
    });
    let (name, parts) = (&args.space, Vec::from_iter(parts).join("; "));
    report(&client, changed, args.dry_run, common).await?;
    match args.dry_run {
        _ if parts.is_empty() => say(format_args!("nothing to change in space {name}")),
        true => say(format_args!("dry run: space {name} would change: {parts}")),
        false => say(format_args!("space {name} was changed: {parts}")),
    }
    Ok(())
}

impl AlterArgs {
    /// Returns the request. Fails if the flags change nothing, or contradict each other.
    fn change(&self) -> Outcome<AlterSpace> {
        let (terms, set) = (&self.terms, self.terms.limits());
        let is_unset = |key: &str| self.unset.iter().any(|unset| unset == key);
        let mut given = set.iter().map(|(limit, _)| limits::key(*limit)).chain(terms.owner.as_ref().map(|_| OWNER));
        if let Some(key) = given.find(|key| is_unset(key)) {
            return Err(Failure::usage(format!("--{key} contradicts `--unset {key}`; leave one out")));
        }
        let lists = set.len() + terms.rules.len() + self.removed_rules.len() + self.unset.len();
        if lists + self.prefix.len() + self.added_prefixes.len() == 0 && terms.owner.is_none() {
            return Err(Failure::usage("nothing to change; add a flag, such as --disk 3TB"));
        }

        let mut change = AlterSpace::new(&self.space).clear_rules(is_unset(RULES)).validate_only(self.dry_run);
        if is_unset(OWNER) {
            change = change.without_owner();
        }
        let removed = KEYS.into_iter().filter(|(key, _)| is_unset(key)).map(|(_, limit)| (limit, None));
        for (limit, value) in removed.chain(set.iter().map(|(limit, value)| (*limit, Some(*value)))) {
            change = change.limit(limit, value);
        }
        let change = self.prefix.first().into_iter().fold(change.take_over(self.take_over), AlterSpace::prefix);
        let change = self.prefix.iter().skip(1).chain(&self.added_prefixes).fold(change, AlterSpace::add_prefix);
        let change = terms.owner.iter().fold(change, |change, owner| change.owner(owner));
        let change = self.removed_rules.iter().fold(change, |change, rule| change.remove_rule(rule));
        Ok(terms.rules.iter().fold(change, |change, rule| change.require(rule)))
    }
}

/// Prints a new or changed space and its warnings. The table is printed only in a dry run.
async fn report(client: &Client, changed: ChangedSpace, dry_run: bool, common: &Common) -> Outcome {
    let warnings = view::warnings(&changed);
    let old_owner = changed.before.as_ref().and_then(|before| before.owner.clone());
    let new_owner = changed.after.space.owner.clone().filter(|owner| Some(owner) != old_owner.as_ref());
    if dry_run || common.output != Format::Table {
        output::print(common.output, &Changed { changed, dry_run })?;
    }
    warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    if let Some(owner) = new_owner {
        principal::note_if_unknown(&client.security(), &owner).await;
    }
    Ok(())
}

pub(super) async fn delete(args: DeleteArgs, common: &Common) -> Outcome {
    let (name, spaces) = (&args.space, connect(common).await?.spaces());
    // This finds a missing permission before the question.
    for warning in spaces.plan_deletion(name).await? {
        say(format_args!("warning: {warning}"));
    }
    let described = spaces.describe(name).await?;
    let rights = described.space.owner.map(|owner| format!(", and the rights of {owner} in it")).unwrap_or_default();
    let effect =
        format!("ends its limits and rules{rights}; the cluster keeps its {}", counted(described.used.topics, "topic"));
    if args.dry_run {
        say(format_args!("dry run: space {name} would be deleted, which {effect}"));
    } else {
        confirm(&format!("Delete space {name}? This {effect}."), args.yes)?;
        spaces.delete(name, false).await?;
        say(format_args!("space {name} was deleted, which {effect}"));
    }
    if let Some(mirror) = described.mirror {
        say(format_args!("note: until mirror {mirror} is promoted, its copier brings the space back from its source"));
    }
    output::print_done(common.output, &List(vec![Done::new(name, "deleted", args.dry_run)]))
}
