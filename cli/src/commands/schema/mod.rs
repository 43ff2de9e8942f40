//! `flowstone schema`: registers, shows, compares, deletes and imports the schemas of the registry.

mod delete;
mod diff;
mod file;
mod folder;
mod import;
mod push;
mod register;
mod settings;
mod show;
mod text;

use crate::command_line::args::Common;
use crate::failure::Outcome;
use clap::Subcommand;
use flowstone_client::schemas::LATEST;

/// Manage the schemas of records: Avro, Protobuf and JSON Schema
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  flowstone schema create orders-value order.avsc
  flowstone schema get orders-value
  flowstone produce orders --schema latest
  flowstone consume orders --decode

A subject is a named list of versions. Serializers use the subjects TOPIC-key and TOPIC-value.")]
pub(crate) enum SchemaCommand {
    /// Add a schema to a subject as its next version, unless the subject has it
    #[command(
        alias = "register",
        after_help = "\
Examples:
  flowstone schema create orders-value order.avsc
  flowstone schema create orders-value order.avsc --reference com.shop.Money=money:2
  flowstone schema create shop/money.proto money.proto    # order.proto can then import \"shop/money.proto\"
  flowstone schema create orders-value - --format json < order.json"
    )]
    Create(register::CreateArgs),
    /// Check that a schema is compatible with a subject; exits with 0 only if it is
    #[command(after_help = "\
Examples:
  flowstone schema check orders-value order.avsc                # as its level of compatibility demands
  flowstone schema check orders-value order.avsc --version 3    # only with this version")]
    Check(register::CheckArgs),
    /// Register all .proto, .avsc and .json files of a folder, each after the files that it uses
    #[command(after_help = "\
Examples:
  flowstone schema push schemas --subject orders-value=shop/order.proto
  flowstone schema push schemas --subject orders-value=shop/order.proto --dry-run    # in CI

A file's subject is its path in the folder, or the full name of its Avro type.
The command can be repeated, and adds only what has changed.
It exits with 0 only if the registry accepts every file.")]
    Push(push::PushArgs),
    /// Print a schema
    #[command(
        aliases = ["describe", "show"],
        after_help = "\
Examples:
  flowstone schema get orders-value > order.avsc
  flowstone schema get orders-value --version 3 -o json
  flowstone schema get --id 17"
    )]
    Get(show::GetArgs),
    /// List the subjects, or the versions of one
    #[command(after_help = "\
Examples:
  flowstone schema list
  flowstone schema list orders-value --deleted")]
    List(show::ListArgs),
    /// Show the difference between two versions of a subject
    #[command(after_help = "\
Examples:
  flowstone schema diff orders-value        # the last two versions
  flowstone schema diff orders-value 1      # version 1 and the latest
  flowstone schema diff orders-value 1 3")]
    Diff(diff::DiffArgs),
    /// Delete a subject, or one of its versions
    #[command(after_help = "\
Examples:
  flowstone schema delete orders-value --version 2
  flowstone schema delete orders-value                # its records stay readable
  flowstone schema delete orders-value --permanent    # afterwards; its records become unreadable")]
    Delete(delete::DeleteArgs),
    /// Show or change the level of compatibility, globally or for a subject
    #[command(
        alias = "compatibility",
        after_help = "\
Examples:
  flowstone schema config
  flowstone schema config --compatibility full
  flowstone schema config orders-value --compatibility backward_transitive
  flowstone schema config orders-value --reset

With backward, a new version must read the records of the latest one; with forward, the latest must read those of the
new one; full is both. The transitive levels compare with all versions."
    )]
    Config(settings::ConfigArgs),
    /// Show or change which changes are accepted, globally or for a subject
    #[command(after_help = "\
Examples:
  flowstone schema mode
  flowstone schema mode --set readonly
  flowstone schema mode orders-value --set readwrite

The global mode readonly_override also applies to subjects with a mode of their own. The mode import is for other tools
that set ids; `flowstone schema import` does not need it.")]
    Mode(settings::ModeArgs),
    /// Copy all schemas of another registry, with their ids, versions and settings
    #[command(after_help = "\
Examples:
  flowstone schema import --from http://old:8081 --dry-run
  flowstone schema import --from https://old:8081 --from-user ann --from-password-file password

It can be repeated, and copies only what has changed. It exits with 0 only if nothing is missing. Without
--from-password-file, the password comes from FLOWSTONE_FROM_PASSWORD, or is asked for.")]
    Import(import::ImportArgs),
}

pub(crate) async fn run(command: SchemaCommand, common: &Common) -> Outcome {
    match command {
        SchemaCommand::Create(args) => register::create(args, common).await,
        SchemaCommand::Check(args) => register::check(args, common).await,
        SchemaCommand::Push(args) => push::run(args, common).await,
        SchemaCommand::Get(args) => show::get(args, common).await,
        SchemaCommand::List(args) => show::list(args, common).await,
        SchemaCommand::Diff(args) => diff::run(args, common).await,
        SchemaCommand::Delete(args) => delete::run(args, common).await,
        SchemaCommand::Config(args) => settings::config(args, common).await,
        SchemaCommand::Mode(args) => settings::mode(args, common).await,
        SchemaCommand::Import(args) => import::run(args, common).await,
    }
}

/// Parses the number of a version, or `latest`.
fn version(text: &str) -> Result<i32, String> {
    match text.parse() {
        Ok(number @ 1..) => Ok(number),
        _ if text.eq_ignore_ascii_case("latest") => Ok(LATEST),
        _ => Err("write a number from 1, or `latest`".to_owned()),
    }
}
