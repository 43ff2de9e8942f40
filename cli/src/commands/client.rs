//! `flowstone client`: shows who is connected to the brokers.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::usage::{chosen, user};
use crate::output::{self, List, Row};
use crate::values::{moment, principal};
use clap::{Args, Subcommand};
use flowstone_client::usage::Connection;

const EXAMPLES: &str = "\
Examples:
  flowstone client list
  flowstone client list --principal billing -o wide

Without `describe` on the cluster, you see only your own connections. `flowstone topic clients TOPIC` shows who uses a topic.";

/// Show who is connected
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum ClientCommand {
    /// List the open connections of all brokers
    #[command(after_help = EXAMPLES)]
    List(ListArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Only the connections of this user
    #[arg(long, value_name = "USER", value_parser = principal::parse_user)]
    principal: Option<String>,
}

impl Row for Connection {
    const HEADINGS: &'static [&'static str] =
        &["USER", "LOGIN", "CLIENT-ID", "SOFTWARE", "ADDRESS", "BROKER", "AGE", "PROTOCOL", "TLS"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        vec![
            user(&self.principal),
            self.login.clone(),
            chosen(&self.client_id),
            chosen(self.software.as_deref().unwrap_or_default()),
            chosen(self.address.as_deref().unwrap_or_default()),
            self.broker.to_string(),
            moment::span((moment::now_ms() - self.opened_at_ms).max(0)),
            self.protocol.clone(),
            self.is_tls.to_string(),
        ]
    }

    fn name(&self) -> String {
        user(&self.principal)
    }
}

pub(crate) async fn run(ClientCommand::List(args): ClientCommand, common: &Common) -> Outcome {
    let listed =
        connect(common).await?.admin().accepting_partial_usage().list_connections(args.principal.as_deref()).await?;
    output::print(common.output, &List(listed.connections))?;
    if listed.is_only_own {
        say(format_args!("note: these are your own connections; those of others need `describe` on the cluster"));
    }
    if !listed.doubts.is_empty() {
        return Err(Failure::failed(listed.doubts.join("; ")).context("the list is incomplete"));
    }
    Ok(())
}
