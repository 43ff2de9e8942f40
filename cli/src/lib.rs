//! The commands of the program `flowstone`, which runs brokers, also for development, and administers clusters.
//!
//! | folder | holds |
//! |---|---|
//! | `commands` | one file or folder for each command |
//! | `command_line` | the list of commands with its headings, the flags that all of them share, and hints for mistyped words |
//! | `values` | parsers of times, sizes, positions and names |
//! | `connect` | clients, logins, TLS and HTTP |
//! | `input` | text and lines |
//! | `output` | formats, messages and progress |
//!
//! Results go to stdout, everything else to stderr. Every command that ends early returns a `Failure`, whose exit codes
//! are stable. Requests to a cluster use the public API of `flowstone-client`. Only `dev`, `broker`, `config` and
//! `debug` use the broker's crate, and `mirror run` for its log.

#![forbid(unsafe_code)]

mod bucket;
mod command_line;
mod commands;
mod connect;
mod failure;
mod input;
mod memory;
mod output;
mod scrapes;
mod signals;
mod values;
mod web;

use command_line::args::Common;
use command_line::{Cli, Command, deleted_names, similar_names};
use commands::debug::DebugCommand;
use commands::{
    acl, apply, archive, autopilot, bench, broker, broker_admin, cert, client, cluster, completion, config, consume,
    debug, dev, docs, doctor, export, group, key, mirror, partition, pipe, produce, profile, queue, quota, role,
    schema, space, sql, streams, table, topic, txn, user, verify, whoami,
};
use failure::{Exit, Failure, Outcome};
use output::{status, stdio};
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the command that the arguments of this process name, and returns its exit code.
pub fn main() -> ExitCode {
    completion::answer_shell(command_line::model);
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let cli = command_line::parse(&arguments).unwrap_or_else(|error| error.exit());
    flowstone_platform::process::allow_usual_open_files();
    let ended = run(cli);
    flowstone_broker::telemetry::flush();
    status::clear();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Error { exit, message }) => {
            stdio::say(format_args!("error: {message}"));
            ExitCode::from(exit as u8)
        }
        Err(Failure::OutputClosed) => ExitCode::SUCCESS,
    }
}

fn run(cli: Cli) -> Outcome {
    let Cli { common, command, names } = cli;
    command.check_login_flags(&common)?;
    let asks_cluster = command.asks_cluster();
    let common = if asks_cluster { profile::settle(common)? } else { common };
    match &common.expect_cluster {
        Some(expected) if asks_cluster => ask(connect::expected::check(expected, &common))?,
        Some(_) => return Err(Failure::usage("--expect-cluster is for commands that take --server; leave it out")),
        None => {}
    }
    match dispatch(command, &common) {
        Err(Failure::Error { exit: Exit::NotFound, mut message }) if !names.is_empty() && asks_cluster => ask(async {
            if let Some(remark) = deleted_names::remark(&common, &names, &message).await {
                message.push_str(&format!("; {remark}"));
            } else if let Some(name) = similar_names::meant(&common, &names, &message).await {
                message.push_str(&format!("; did you mean `{name}`?"));
            }
            Err(Failure::new(Exit::NotFound, message))
        }),
        outcome => outcome,
    }
}

fn dispatch(command: Command, common: &Common) -> Outcome {
    match command {
        Command::Config(command) => config::run(&command, common),
        Command::Profile(command) => profile::run(command, common),
        Command::Debug(DebugCommand::Segment { file }) => debug::segment(&file, common),
        Command::Debug(DebugCommand::Bundle(args)) => ask(debug::bundle(args, common)),
        Command::Doctor(args) => ask(doctor::run(args, common)),
        Command::Docs(args) => docs::run(&args, common),
        Command::Completion(args) => completion::run(&args),
        Command::Dev(args) => serving(0)?.block_on(dev::run(args, common)),
        Command::Broker(args) => {
            let (config, warnings) = args.configuration()?;
            serving(config.node.socket_threads)?.block_on(broker::run(args, config, warnings, common))
        }
        Command::Topic(command) => ask(topic::run(command, common)),
        Command::Cluster(command) => ask(cluster::run(command, common)),
        Command::BrokerAdmin(command) => ask(broker_admin::run(command, common)),
        Command::Partition(command) => ask(partition::run(command, common)),
        Command::Autopilot(args) => ask(autopilot::run(args, common)),
        Command::Archive(command) => ask(archive::run(command, common)),
        Command::Backup(command) => ask(archive::backup::run(command, common)),
        Command::Mirror(command) => ask(mirror::run(command, common)),
        Command::Table(command) => ask(table::run(command, common)),
        Command::Pipe(command) => ask(pipe::run(command, common)),
        Command::Streams(command) => ask(streams::run(command, common)),
        Command::Sql(args) => ask(sql::run(args, common)),
        Command::Group(command) => ask(group::run(command, common)),
        Command::Queue(command) => ask(queue::run(command, common)),
        Command::Txn(command) => ask(txn::run(command, common)),
        Command::User(command) => ask(user::run(command, common)),
        Command::Role(command) => ask(role::run(command, common)),
        Command::Acl(command) => ask(acl::run(command, common)),
        Command::Quota(command) => ask(quota::run(command, common)),
        Command::Space(command) => ask(space::run(command, common)),
        Command::Apply(args) => ask(apply::run(args, common)),
        Command::Export(args) => ask(export::run(args, common)),
        Command::Client(command) => ask(client::run(command, common)),
        Command::Whoami(args) => ask(whoami::run(args, common)),
        Command::Cert(command) => cert::run(command, common),
        Command::Produce(args) => ask(produce::run(args, common)),
        Command::Consume(args) => ask(consume::run(args, common)),
        Command::Key(command) => ask(key::run(command, common)),
        Command::Schema(command) => ask(schema::run(command, common)),
        Command::Verify(args) => ask(verify::run(&args, common)),
        Command::Bench(command) if command.is_one_by_one() => ask_on(1, bench::run(command, common)),
        Command::Bench(command) => ask(bench::run(command, common)),
    }
}

/// Creates the Tokio runtime for a broker's network I/O. If `threads` is 0, it gets half of the cores; the threads
/// that run the partitions get the rest.
fn serving(threads: usize) -> Outcome<tokio::runtime::Runtime> {
    let runtime = build(if threads == 0 { (cores() / 2).max(1) } else { threads })?;
    runtime.spawn(memory::return_unused());
    Ok(runtime)
}

/// Runs a client command to completion on a new Tokio runtime with up to four threads. Extra threads let the client
/// decode records while the command processes earlier ones; more than four would be idle.
fn ask(command: impl Future<Output = Outcome>) -> Outcome {
    ask_on(cores().min(4), command)
}

/// Runs a client command to completion on a new Tokio runtime with this many threads.
fn ask_on(threads: usize, command: impl Future<Output = Outcome>) -> Outcome {
    let runtime = build(threads)?;
    let outcome = runtime.block_on(command);
    // Do not wait for the runtime's threads, because a DNS lookup without an answer cannot be cancelled.
    runtime.shutdown_background();
    outcome
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

fn build(threads: usize) -> Outcome<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("flowstone-io")
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))
}
