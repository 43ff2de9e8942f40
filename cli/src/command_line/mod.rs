//! The definition of the whole command line, and its parser. The flags of each command are defined in the command's own
//! file.

pub(crate) mod args;
pub(crate) mod deleted_names;
mod help;
pub(crate) mod paths;
pub(crate) mod similar_names;
pub(crate) mod spelling;
pub(crate) mod tips;

use crate::command_line::args::{Common, Given, VERSION};
use crate::commands::{
    acl, apply, archive, autopilot, bench, broker, broker_admin, cert, client, cluster, completion, config, consume,
    debug, dev, docs, doctor, export, group, key, mirror, partition, pipe, produce, profile, queue, quota, role,
    schema, space, sql, streams, table, topic, txn, user, verify, whoami,
};
use crate::failure::{Failure, Outcome};
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, FromArgMatches, Subcommand};
use std::ffi::OsString;

const EXAMPLES: &str = "\
Examples:
  flowstone dev                           run a broker on this machine, to try things out
  flowstone topic create orders -p 3      create a topic with three partitions
  flowstone produce orders < lines.txt    write every line as a record
  flowstone consume orders --to-end       read all records, then stop
  flowstone doctor                        find out why a cluster does not answer
  flowstone docs --search disk is full    search the manual

`flowstone COMMAND --help` has examples of each command, and `flowstone docs` is the manual.

Exit codes: 0 ok, 1 failed, 2 usage or invalid config, 3 not found, 4 unreachable or timed out,
5 denied, 6 the key has changed, 7 a copy is behind, 8 a comparison is incomplete.";

/// A parsed command line.
#[derive(Debug)]
pub(crate) struct Cli {
    pub(crate) common: Common,
    pub(crate) command: Command,
    /// Names of topics, groups and the like that are on the command line.
    pub(crate) names: Vec<(completion::Kind, String)>,
}

/// One command of the top level. Defining all of them takes longer than most commands run, so [`parse`] defines only
/// those that the command line names.
struct Definition {
    /// The name, and then its aliases.
    names: &'static [&'static str],
    /// Adds the help, and the flags or subcommands.
    define: fn(clap::Command) -> clap::Command,
    read: fn(&mut ArgMatches) -> Result<Command, clap::Error>,
}

impl Definition {
    fn is_named_in(&self, words: &[OsString]) -> bool {
        words.iter().any(|word| self.names.iter().any(|name| word == name))
    }
}

fn single<T: Args>(command: clap::Command) -> clap::Command {
    T::augment_args(command)
}

fn group<T: Subcommand>(command: clap::Command) -> clap::Command {
    T::augment_subcommands(command.subcommand_required(true).arg_required_else_help(true))
}

/// Makes the enum `Command` and the table `DEFINITIONS` of one list.
macro_rules! commands {
    ($($($name:literal)|+ => $variant:ident($define:ident $arguments:ty),)+) => {
        /// What to do.
        #[derive(Debug)]
        pub(crate) enum Command {
            $($variant($arguments),)+
        }

        const DEFINITIONS: &[Definition] = &[$(Definition {
            names: &[$($name),+],
            define: $define::<$arguments>,
            read: |matches| <$arguments>::from_arg_matches_mut(matches).map(Command::$variant),
        }),+];
    };
}

commands! {
    "dev" => Dev(single dev::DevArgs),
    "broker" => Broker(single broker::BrokerArgs),
    "topic" | "topics" => Topic(group topic::TopicCommand),
    "produce" => Produce(single produce::ProduceArgs),
    "consume" => Consume(single consume::ConsumeArgs),
    "key" | "keys" => Key(group key::KeyCommand),
    "schema" | "schemas" | "registry" | "subject" | "subjects" => Schema(group schema::SchemaCommand),
    "group" | "groups" | "consumer-group" | "consumer-groups" => Group(group group::GroupCommand),
    "queue" | "queues" | "share-group" | "share-groups" => Queue(group queue::QueueCommand),
    "table" | "tables" | "iceberg" => Table(group table::TableCommand),
    "pipe" | "pipes" => Pipe(group pipe::PipeCommand),
    "streams" | "stream" => Streams(group streams::StreamsCommand),
    "sql" => Sql(single sql::SqlArgs),
    "txn" | "transaction" | "transactions" | "txns" => Txn(group txn::TxnCommand),
    "bench" => Bench(group bench::BenchCommand),
    "verify" => Verify(single verify::VerifyArgs),
    "cluster" => Cluster(group cluster::ClusterCommand),
    "broker-admin" | "brokers" => BrokerAdmin(group broker_admin::BrokerAdminCommand),
    "partition" | "partitions" => Partition(group partition::PartitionCommand),
    "autopilot" => Autopilot(single autopilot::AutopilotArgs),
    "archive" => Archive(group archive::ArchiveCommand),
    "backup" | "backups" => Backup(group archive::backup::BackupCommand),
    "mirror" | "mirrors" => Mirror(group mirror::MirrorCommand),
    "user" | "users" => User(group user::UserCommand),
    "role" | "roles" => Role(group role::RoleCommand),
    "acl" | "acls" => Acl(group acl::AclCommand),
    "quota" | "quotas" => Quota(group quota::QuotaCommand),
    "space" | "spaces" => Space(group space::SpaceCommand),
    "apply" => Apply(single apply::ApplyArgs),
    "export" => Export(single export::ExportArgs),
    "cert" | "certs" => Cert(group cert::CertCommand),
    "client" | "clients" => Client(group client::ClientCommand),
    "whoami" => Whoami(single whoami::WhoamiArgs),
    "doctor" => Doctor(single doctor::DoctorArgs),
    "profile" | "profiles" => Profile(group profile::ProfileCommand),
    "config" => Config(group config::ConfigCommand),
    "debug" => Debug(group debug::DebugCommand),
    "completion" => Completion(single completion::CompletionArgs),
    "docs" | "doc" | "manual" | "man" => Docs(single docs::DocsArgs),
}

impl Command {
    /// Returns whether the command sends requests to a cluster and therefore needs the cluster's addresses.
    pub(crate) fn asks_cluster(&self) -> bool {
        if let Command::Mirror(command) = self {
            return !command.has_file();
        }
        !matches!(
            self,
            Command::Dev(_)
                | Command::Broker(_)
                | Command::Cert(_)
                | Command::Cluster(cluster::ClusterCommand::Compare(_))
                | Command::Profile(_)
                | Command::Config(_)
                | Command::Debug(debug::DebugCommand::Segment { .. })
                | Command::Completion(_)
                | Command::Docs(_)
        )
    }

    /// Rejects TLS and login flags on commands that would ignore them. For example, a user could wrongly believe that
    /// `flowstone dev --tls` starts a broker with TLS.
    pub(crate) fn check_login_flags(&self, common: &Common) -> Outcome {
        let instead = match self {
            Command::Dev(_) => "`flowstone dev --secure` sets up TLS and a login",
            Command::Broker(_) => "a broker's certificates are in the section `[tls]` of its configuration",
            Command::Cert(_) => "--dir names the folder with ca.crt and ca.key",
            Command::Mirror(command) if command.has_file() => "a copier's logins are in `from` and `to` of its file",
            _ => return Ok(()),
        };
        match common.typed.flags().first() {
            Some((flag, _)) => {
                Err(Failure::usage(format!("--{flag} is for commands that connect to a cluster; {instead}")))
            }
            None => Ok(()),
        }
    }
}

/// Builds the clap definition of all commands, with completion of names.
pub(crate) fn model() -> clap::Command {
    completion::with_names(model_of(|_| true))
}

/// Builds the clap definition of some commands, including aliases known from other tools, such as `ls` for `list`.
fn model_of(is_wanted: impl Fn(&Definition) -> bool) -> clap::Command {
    let commands = DEFINITIONS.iter().filter(|it| is_wanted(it)).map(|Definition { names, define, .. }| {
        define(clap::Command::new(names[0])).aliases(names[1..].iter().copied())
    });
    let root = Common::augment_args(clap::Command::new("flowstone"))
        .about("Flowstone: a distributed commit log")
        .long_about(None)
        .version(VERSION)
        .after_help(EXAMPLES)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(commands);
    tips::with_usual_names(paths::with_home(root))
}

/// Parses the command line.
///
/// # Errors
/// The arguments are invalid, or they ask for the help or the version. The error holds the text to print. For common
/// mistakes, that text includes a tip.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut model = model_of(|command| command.is_named_in(arguments));
    let mut matches = match model.try_get_matches_from_mut(arguments) {
        Ok(matches) => matches,
        Err(error) if error.kind() == ErrorKind::DisplayVersion => return Err(error),
        Err(error) => return Err(explained(error, model, arguments)),
    };
    let names = similar_names::typed(&matches);
    let common = Common::from_arg_matches(&matches).map_err(|error| error.format(&mut model))?;
    let common = Common { given: Given::of(&matches), ..common };
    let (name, mut own) = matches.remove_subcommand().expect("the model requires a command");
    let definition = DEFINITIONS.iter().find(|it| it.names[0] == name).expect("the model has only these commands");
    let command = (definition.read)(&mut own).map_err(|error| error.format(&mut model))?;
    Ok(Cli { common, command, names })
}

/// Returns the help or the error as users see it. `error` comes from `model`, which has only the named commands.
fn explained(mut error: clap::Error, mut model: clap::Command, arguments: &[OsString]) -> clap::Error {
    // Only the help and the suggestions of the top level need the other commands.
    let first = arguments.get(1..2).unwrap_or_default();
    let is_top_level = !DEFINITIONS.iter().any(|command| command.is_named_in(first));
    let needed = || model_of(|command| is_top_level || command.is_named_in(first));
    if is_top_level && !is_help(&error) {
        model = needed();
        error = model.try_get_matches_from_mut(arguments).err().unwrap_or(error);
    }
    if is_help(&error) {
        return help::arranged(needed()).try_get_matches_from(arguments).err().unwrap_or(error);
    }
    tips::with_tip(error, &model, arguments)
}

fn is_help(error: &clap::Error) -> bool {
    matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::args::FlagSource;

    #[test]
    fn command_line_definition_passes_claps_checks() {
        model().debug_assert();
    }

    /// Returns the names of all commands whose help has no example, searching `command` and its subcommands. `path` is
    /// the full name of `command`.
    fn without_examples(command: &clap::Command, path: &str) -> Vec<String> {
        let has_example = command.get_after_help().is_some_and(|help| help.to_string().contains("Example"));
        let own = (!has_example).then(|| path.to_owned());
        let below =
            command.get_subcommands().flat_map(|sub| without_examples(sub, &format!("{path} {}", sub.get_name())));
        own.into_iter().chain(below).collect()
    }

    #[test]
    fn commands_have_examples_in_help() {
        for command in model().get_subcommands().filter(|command| !command.is_hide_set()) {
            assert_eq!(without_examples(command, command.get_name()), [""; 0]);
        }
    }

    #[test]
    fn commands_that_are_not_named_are_still_suggested_and_listed() {
        for (line, expected) in [
            ("flowstone consum topic", "'consume'"),
            ("flowstone --help topic", "autopilot"),
            ("flowstone --server h:1", "autopilot"),
            ("flowstone --server h:1 help", "Keep copies:"),
            ("flowstone --server h:1 topic --help", "flowstone docs concepts"),
            ("flowstone help topics create", "--partitions"),
            ("flowstone --version", VERSION),
        ] {
            let arguments: Vec<OsString> = line.split(' ').map(Into::into).collect();
            let said = parse(&arguments).expect_err(line).to_string();
            assert!(said.contains(expected), "{line}: {said}");
        }
    }

    #[test]
    fn flags_keep_their_source() {
        let given = |arguments: &[&str]| {
            let arguments: Vec<OsString> = arguments.iter().map(Into::into).collect();
            parse(&arguments).expect("a command line").common.given
        };
        let server = given(&["flowstone", "topic", "list", "--server", "h:1"]);
        assert_eq!((server.server, server.timeout), (FlagSource::Flag, FlagSource::Unset));
        let timeout = given(&["flowstone", "--timeout", "1s", "topic", "list", "--profile", "p"]);
        assert_eq!((timeout.profile, timeout.timeout), (FlagSource::Flag, FlagSource::Flag));
    }
}
