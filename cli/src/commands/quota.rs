//! `flowstone quota`: limits the bytes, requests and connections of users, client ids and addresses.

use crate::command_line::args::Common;
use crate::commands::space;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, Done, List, Row};
use crate::values::principal;
use clap::{ArgGroup, Args, Subcommand};
use flowstone_client::Client;
use flowstone_client::security::QuotaKind;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;

const EXAMPLES: &str = "\
Examples:
  flowstone quota set billing --in 10MB --out 50MB
  flowstone quota unset billing --out
  flowstone quota list

Each broker applies the limits by itself.";

const SET_EXAMPLES: &str = "\
Examples:
  flowstone quota set billing --in 10MB --out 50MB
  flowstone quota set 'User:*' --requests 1000          each user without such a limit of its own
  flowstone quota set billing --mutation-rate 10 --request-percentage 50
  flowstone quota set 10.0.0.7 --connections 100
  flowstone quota set 'Ip:*' --connection-rate 20       each address without such a limit of its own
  flowstone quota set ClientId:import --in 5MB          all clients with this id together, also without logins
  flowstone quota set 'ClientId:*' --in 20MB            each client id without such a limit of its own
  flowstone quota set ClientId:import@User:billing --in 1MB

For each limit, the first of these that has it applies to a client:
  1. ClientId:ID@User:NAME, ClientId:*@User:NAME, User:NAME
  2. the same three with User:*, if the client has logged in
  3. ClientId:ID, ClientId:*
The limit of its address applies as well. Client ids have no limits on connections.";

/// Limit the traffic and connections of users, client ids and addresses
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum QuotaCommand {
    /// Set limits; limits that are not given stay as they are
    #[command(after_help = SET_EXAMPLES)]
    Set(SetArgs),
    /// Remove the limits that the flags name, or all limits of WHO if no flag is given
    #[command(after_help = "Examples:\n  flowstone quota unset billing\n  flowstone quota unset billing --in")]
    Unset(UnsetArgs),
    /// List the limits
    #[command(after_help = "Examples:\n  flowstone quota list\n  flowstone quota list -o json")]
    List,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("limit").required(true).multiple(true))]
pub(crate) struct SetArgs {
    /// Name of a user, an IP address, ClientId:ID or ClientId:ID@User:NAME; 'User:*', 'Ip:*' and 'ClientId:*' set defaults
    #[arg(value_name = "WHO", value_parser = entity)]
    entity: String,
    /// Bytes written per second: 500kB, 10MB, 1GiB
    #[arg(long = "in", group = "limit", value_name = "SIZE", value_parser = byte_rate)]
    bytes_in: Option<u64>,
    /// Bytes read per second
    #[arg(long = "out", group = "limit", value_name = "SIZE", value_parser = byte_rate)]
    bytes_out: Option<u64>,
    /// Requests per second
    #[arg(long, group = "limit", value_name = "N")]
    requests: Option<u64>,
    /// Open connections
    #[arg(long, group = "limit", value_name = "N")]
    connections: Option<u64>,
    /// New connections per second
    #[arg(long, group = "limit", value_name = "N")]
    connection_rate: Option<u64>,
    /// Partitions created or deleted per second
    #[arg(long, group = "limit", value_name = "N")]
    mutation_rate: Option<u64>,
    /// The broker's time for requests, in percent of one thread
    #[arg(long, group = "limit", value_name = "N")]
    request_percentage: Option<u64>,
}

#[derive(Args, Debug)]
pub(crate) struct UnsetArgs {
    /// Name of a user, an IP address, or any WHO of `flowstone quota list`
    #[arg(value_name = "WHO", value_parser = entity)]
    entity: String,
    /// The limit on bytes written
    #[arg(long = "in")]
    bytes_in: bool,
    /// The limit on bytes read
    #[arg(long = "out")]
    bytes_out: bool,
    /// The limit on requests
    #[arg(long)]
    requests: bool,
    /// The limit on open connections
    #[arg(long)]
    connections: bool,
    /// The limit on new connections
    #[arg(long)]
    connection_rate: bool,
    /// The limit on partitions created or deleted
    #[arg(long)]
    mutation_rate: bool,
    /// The limit on the broker's time
    #[arg(long)]
    request_percentage: bool,
}

/// All kinds of quotas, in the same order as their command-line flags.
const KINDS: [QuotaKind; 7] = [
    QuotaKind::BytesIn,
    QuotaKind::BytesOut,
    QuotaKind::Requests,
    QuotaKind::Connections,
    QuotaKind::ConnectionRate,
    QuotaKind::MutationRate,
    QuotaKind::RequestPercentage,
];

/// Splits `ClientId:ID` or `ClientId:ID@User:NAME` into the id and the user's principal.
pub(crate) fn client_id_and_user(entity: &str) -> Option<(&str, Option<&str>)> {
    let rest = entity.strip_prefix("ClientId:")?;
    Some(rest.find("@User:").map_or((rest, None), |at| (&rest[..at], Some(&rest[at + 1..]))))
}

/// Parses a user, a client id or an IP address, and returns it as brokers list it.
pub(crate) fn entity(text: &str) -> Result<String, String> {
    match (client_id_and_user(text), text.split_once(':')) {
        (Some(("", _) | (_, Some("User:"))), _) => return Err("write ClientId:ID or ClientId:ID@User:NAME".to_owned()),
        (Some(_), _) => return Ok(text.to_owned()),
        (None, Some((kind, id))) if kind.replace(['-', '_', '.'], "").eq_ignore_ascii_case("clientid") => {
            return Err(format!("did you mean `ClientId:{id}`?"));
        }
        (None, _) => {}
    }
    let address = text.strip_prefix("Ip:");
    match (address.unwrap_or(text).parse::<IpAddr>(), address) {
        (Ok(address), _) => Ok(format!("Ip:{}", address.to_canonical())),
        (Err(_), Some("*")) => Ok(text.to_owned()),
        (Err(_), Some(_)) => Err("write one IP address after `Ip:`, or `*`".to_owned()),
        (Err(_), None) => {
            principal::parse_user(text).map_err(|_| "write the name of a user, an IP address, or ClientId:ID".into())
        }
    }
}

/// Explains a valid entity that probably does not mean what was intended.
fn likely_mistake(entity: &str) -> Option<&'static str> {
    const PAIR: &str = "all of this is one name; for a client id of one user, write ClientId:ID@User:NAME";
    match client_id_and_user(entity) {
        Some((id, _)) if id != "*" && id.contains('*') => {
            Some("a client id is no pattern, so only this exact id matches")
        }
        Some((id, None)) if id.contains('@') => Some(PAIR),
        None if entity.contains("@ClientId:") => Some(PAIR),
        _ => None,
    }
}

/// Parses bytes per second, such as `1000`, `1.5MB` or `10MiB/s`.
pub(crate) fn byte_rate(text: &str) -> Result<u64, String> {
    match crate::values::size::parse(text.strip_suffix("/s").unwrap_or(text)) {
        Some(bytes @ 1..) => Ok(bytes),
        _ => Err("write bytes per second, above 0, as in 500kB, 10MB or 1GiB".to_owned()),
    }
}

/// All limits of one user, client id or address. All but `connections` and `request_percentage` are per second.
#[derive(Debug, Default, Serialize)]
struct Limits {
    entity: String,
    bytes_in: Option<u64>,
    bytes_out: Option<u64>,
    requests: Option<u64>,
    connections: Option<u64>,
    connection_rate: Option<u64>,
    mutation_rate: Option<u64>,
    request_percentage: Option<u64>,
}

impl Row for Limits {
    const HEADINGS: &'static [&'static str] =
        &["WHO", "IN/S", "OUT/S", "REQUESTS/S", "CONNECTIONS", "CONNECTIONS/S", "MUTATIONS/S", "TIME-PERCENT"];
    const NARROW: usize = 8;

    fn cells(&self) -> Vec<String> {
        let sizes = [self.bytes_in, self.bytes_out].map(|limit| limit.map(size));
        let counts =
            [self.requests, self.connections, self.connection_rate, self.mutation_rate, self.request_percentage]
                .map(|limit| limit.map(|n| n.to_string()));
        let limits = sizes.into_iter().chain(counts).map(|limit| limit.unwrap_or_else(|| "-".to_owned()));
        std::iter::once(self.entity.clone()).chain(limits).collect()
    }

    fn name(&self) -> String {
        self.entity.clone()
    }
}

/// Formats a number of bytes exactly, in the largest unit that divides it.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [(u64, &str); 6] =
        [(1 << 30, "GiB"), (1_000_000_000, "GB"), (1 << 20, "MiB"), (1_000_000, "MB"), (1 << 10, "KiB"), (1_000, "kB")];
    let (factor, unit) = UNITS.into_iter().find(|(factor, _)| bytes.is_multiple_of(*factor)).unwrap_or((1, "B"));
    format!("{}{unit}", bytes / factor)
}

pub(crate) async fn run(command: QuotaCommand, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let security = client.security();
    let (entity, result) = match command {
        QuotaCommand::List => return list(&client, common).await,
        QuotaCommand::Set(args) => {
            let values = [
                args.bytes_in,
                args.bytes_out,
                args.requests,
                args.connections,
                args.connection_rate,
                args.mutation_rate,
                args.request_percentage,
            ];
            let limits = KINDS.into_iter().zip(values).filter_map(|(kind, value)| Some((kind, value?)));
            security.set_quotas(&args.entity, limits).await?;
            let user = client_id_and_user(&args.entity).and_then(|(_, user)| user);
            principal::note_if_unknown(&security, user.unwrap_or(&args.entity)).await;
            if let Some(note) = likely_mistake(&args.entity) {
                say(format_args!("note: {note}"));
            }
            (args.entity, "set")
        }
        QuotaCommand::Unset(args) => {
            let named = [
                args.bytes_in,
                args.bytes_out,
                args.requests,
                args.connections,
                args.connection_rate,
                args.mutation_rate,
                args.request_percentage,
            ];
            let kinds = KINDS.into_iter().zip(named).filter(|(_, is_named)| *is_named || !named.contains(&true));
            security.unset_quotas(&args.entity, kinds.map(|(kind, _)| kind)).await?;
            (args.entity, "removed")
        }
    };
    say(format_args!("limits of {entity} {result}"));
    output::print_done(common.output, &List(vec![Done::new(&entity, result, false)]))
}

async fn list(client: &Client, common: &Common) -> Outcome {
    let quotas = match client.security().list_quotas().await {
        Ok(quotas) => quotas,
        Err(error) => space::own_activity(client, error).await?.into_iter().flat_map(|own| own.quotas).collect(),
    };
    let mut entities = BTreeMap::new();
    for quota in quotas {
        let limits =
            entities.entry(quota.entity.clone()).or_insert(Limits { entity: quota.entity, ..Limits::default() });
        let limit = match quota.kind {
            QuotaKind::BytesIn => &mut limits.bytes_in,
            QuotaKind::BytesOut => &mut limits.bytes_out,
            QuotaKind::Requests => &mut limits.requests,
            QuotaKind::Connections => &mut limits.connections,
            QuotaKind::ConnectionRate => &mut limits.connection_rate,
            QuotaKind::MutationRate => &mut limits.mutation_rate,
            QuotaKind::RequestPercentage => &mut limits.request_percentage,
            _ => continue,
        };
        *limit = Some(quota.value);
    }
    output::print(common.output, &List(entities.into_values().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_rate_is_printed_as_it_was_typed() {
        for text in ["10MB", "10MiB", "1GiB", "500kB", "1001B"] {
            assert_eq!(byte_rate(text).map(size).as_deref(), Ok(text));
        }
        assert_eq!(byte_rate("1.5 mb/s"), Ok(1_500_000));
        for text in ["", "0", "-1", "MB", "10Mbit", "1e3", "1.2.3", "99999999999999GB"] {
            assert!(byte_rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn address_is_told_from_user() {
        for (text, expected) in
            [("ann", "User:ann"), ("10.0.0.7", "Ip:10.0.0.7"), ("Ip:::ffff:10.0.0.7", "Ip:10.0.0.7"), ("Ip:*", "Ip:*")]
        {
            assert_eq!(entity(text).as_deref(), Ok(expected));
        }
        assert!(entity("Ip:10.0.0.0/8").is_err() && entity("Role:admin").is_err());
    }

    #[test]
    fn client_id_is_told_from_user() {
        for text in ["ClientId:app", "ClientId:*@User:ann", "User:ClientId:app"] {
            assert_eq!(entity(text).as_deref(), Ok(text));
            assert_eq!(likely_mistake(text), None);
        }
        assert!(["ClientId:a*", "ClientId:a@b", "User:b@ClientId:a"].iter().all(|it| likely_mistake(it).is_some()));
        assert_eq!(entity("client-id:app"), Err("did you mean `ClientId:app`?".to_owned()));
        assert!(entity("ClientId:").is_err() && entity("ClientId:app@User:").is_err());
    }
}
