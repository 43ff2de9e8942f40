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
    debug, dev, docs, doctor, export, group, key, mirror, partition, produce, profile, queue, quota, role, schema,
    space, table, topic, txn, user, verify, whoami,
};
use crate::failure::{Failure, Outcome};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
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

/// Flowstone: a distributed commit log.
#[derive(Debug, Parser)]
#[command(name = "flowstone", version = VERSION, arg_required_else_help = true, after_help = EXAMPLES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Names of topics, groups and the like that are on the command line.
    #[arg(skip)]
    pub(crate) names: Vec<(completion::Kind, String)>,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Dev(dev::DevArgs),
    Broker(broker::BrokerArgs),
    #[command(subcommand, alias = "topics")]
    Topic(topic::TopicCommand),
    Produce(produce::ProduceArgs),
    Consume(consume::ConsumeArgs),
    #[command(subcommand, alias = "keys")]
    Key(key::KeyCommand),
    #[command(subcommand, aliases = ["schemas", "registry", "subject", "subjects"])]
    Schema(schema::SchemaCommand),
    #[command(subcommand, aliases = ["groups", "consumer-group", "consumer-groups"])]
    Group(group::GroupCommand),
    #[command(subcommand, aliases = ["queues", "share-group", "share-groups"])]
    Queue(queue::QueueCommand),
    #[command(subcommand, aliases = ["tables", "iceberg"])]
    Table(table::TableCommand),
    #[command(subcommand, aliases = ["transaction", "transactions", "txns"])]
    Txn(txn::TxnCommand),
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    Verify(verify::VerifyArgs),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand, alias = "brokers")]
    BrokerAdmin(broker_admin::BrokerAdminCommand),
    #[command(subcommand, alias = "partitions")]
    Partition(partition::PartitionCommand),
    Autopilot(autopilot::AutopilotArgs),
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
    #[command(subcommand, alias = "backups")]
    Backup(archive::backup::BackupCommand),
    #[command(subcommand, alias = "mirrors")]
    Mirror(mirror::MirrorCommand),
    #[command(subcommand, alias = "users")]
    User(user::UserCommand),
    #[command(subcommand, alias = "roles")]
    Role(role::RoleCommand),
    #[command(subcommand, alias = "acls")]
    Acl(acl::AclCommand),
    #[command(subcommand, alias = "quotas")]
    Quota(quota::QuotaCommand),
    #[command(subcommand, alias = "spaces")]
    Space(space::SpaceCommand),
    Apply(apply::ApplyArgs),
    Export(export::ExportArgs),
    #[command(subcommand, alias = "certs")]
    Cert(cert::CertCommand),
    #[command(subcommand, alias = "clients")]
    Client(client::ClientCommand),
    Whoami(whoami::WhoamiArgs),
    Doctor(doctor::DoctorArgs),
    #[command(subcommand, alias = "profiles")]
    Profile(profile::ProfileCommand),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    Completion(completion::CompletionArgs),
    #[command(aliases = ["doc", "manual", "man"])]
    Docs(docs::DocsArgs),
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

/// Builds the clap definition of all commands, including aliases known from other tools, such as `ls` for `list`.
pub(crate) fn model() -> clap::Command {
    completion::with_names(tips::with_usual_names(paths::with_home(Cli::command())))
}

/// Parses the command line.
///
/// # Errors
/// The arguments are invalid, or they ask for the help or the version. The error holds the text to print. For common
/// mistakes, that text includes a tip.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut model = model();
    let matches = model.try_get_matches_from_mut(arguments).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            help::arranged(self::model()).try_get_matches_from(arguments).err().unwrap_or(error)
        }
        _ => tips::with_tip(error, &model, arguments),
    })?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut model))?;
    cli.common.given = Given::of(&matches);
    cli.names = similar_names::typed(&matches);
    Ok(cli)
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
