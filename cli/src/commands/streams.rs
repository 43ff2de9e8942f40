//! `flowstone streams`: connects the commands of the stream engine to the program's cluster, login and exit codes.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::Format;
use flowstone_streams::cli;

pub(crate) use cli::Command as StreamsCommand;

pub(crate) async fn run(command: StreamsCommand, common: &Common) -> Outcome {
    let format = match common.output {
        Format::Table | Format::Wide => cli::Format::Table,
        Format::Json => cli::Format::Json,
        Format::Yaml | Format::Name => return Err(Failure::usage("`flowstone streams` prints tables or -o json")),
    };
    cli::run(connect(common).await?, common.timeout, command, format).await.map_err(|failure| {
        let known = [Exit::Usage, Exit::NotFound, Exit::Unreachable, Exit::Denied];
        let exit = known.into_iter().find(|exit| *exit as u8 == failure.exit as u8);
        Failure::new(exit.unwrap_or(Exit::Failed), failure.message)
    })
}
