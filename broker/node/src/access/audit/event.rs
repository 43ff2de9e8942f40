//! The events of the audit log, and their form as JSON.

use std::net::IpAddr;

use flowstone_basics::text::printable_json;
use flowstone_coordination::access::{NAME_BYTES_MAX, Operation, Resource};
use flowstone_protocol::{BrokerId, Timestamp, pb};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::detail::Detail;

/// Maximum length in bytes of two texts in an audit event: the principal's name, and the reason why a login failed.
const TEXT_BYTES_MAX: usize = 512;

/// The client whose action an audit event records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) principal: String,
    /// IP address of the client; `None` if it is connected through the broker's Unix socket.
    pub(super) address: Option<IpAddr>,
}

impl Client {
    pub(super) fn new(principal: &str, address: Option<IpAddr>) -> Self {
        Self { principal: shortened(principal), address: address.map(|address| address.to_canonical()) }
    }
}

/// The operation and the resource that an audit event reports, such as a write to a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Action {
    pub(super) operation: Operation,
    pub(super) resource_type: pb::ResourceType,
    pub(super) name: String,
}

impl Action {
    pub(super) fn new(operation: Operation, resource: Resource<'_>) -> Self {
        let (resource_type, name) = resource.to_pb();
        Self { operation, resource_type, name: name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned() }
    }

    /// Returns the values of an audit event's JSON fields `operation` and `resource`, such as `Write` and
    /// `topic orders`.
    fn to_fields(&self) -> (String, Value) {
        let kind = Resource::from_pb(self.resource_type, &self.name).map_or("", Resource::kind);
        let resource = if self.name.is_empty() { kind.to_owned() } else { format!("{kind} {}", self.name) };
        (format!("{:?}", self.operation), resource.into())
    }
}

/// Something that a client did or tried to do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Event {
    Login { client: Client, method: String, failure: Option<String> },
    Denial { client: Client, action: Action, acl: Option<String>, is_enforced: bool },
    Change(Change, Option<Outcome>),
}

/// A change for which a client has got permission.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Change {
    pub(super) client: Client,
    pub(super) action: Action,
    pub(super) detail: Option<Detail>,
}

/// How the request for a change has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    Succeeded,
    /// With the error's code, if it has one.
    Failed(Option<flowstone_protocol::ErrorCode>),
    /// The client has gone, or the controller has not answered.
    Unknown,
}

/// Truncates a text that a client may have chosen, so that every audit event has a bounded size.
pub(super) fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

impl Event {
    /// Returns the event as one line of JSON. `count` is the number of identical events that the line stands for.
    pub(super) fn to_json(&self, time: Timestamp, broker: BrokerId, count: u64) -> String {
        let text = |text: &Option<String>| Value::from(text.clone());
        let (client, (operation, resource), result, acl, more) = match self {
            Self::Login { client, method, failure } => {
                let result = if failure.is_some() { "denied" } else { "allowed" };
                let more = vec![("method", method.as_str().into()), ("reason", text(failure))];
                (client, ("Login".to_owned(), Value::Null), result, Value::Null, more)
            }
            Self::Denial { client, action, acl, is_enforced } => {
                (client, action.to_fields(), if *is_enforced { "denied" } else { "observed" }, text(acl), Vec::new())
            }
            Self::Change(Change { client, action, detail }, outcome) => {
                let (outcome, error) = match outcome {
                    Some(Outcome::Failed(code)) => (Some("failed"), code.map(|code| code.as_str())),
                    _ if detail.as_ref().is_some_and(|detail| detail.is_dry_run) => (Some("dry run"), None),
                    Some(Outcome::Succeeded) => (Some("succeeded"), None),
                    Some(Outcome::Unknown) => (Some("unknown"), None),
                    None => (None, None),
                };
                let detail = detail.as_ref().map(|detail| detail.text.as_str());
                let more = vec![("outcome", outcome.into()), ("reason", error.into()), ("detail", detail.into())];
                (client, action.to_fields(), "allowed", Value::Null, more)
            }
        };
        let time = OffsetDateTime::from_unix_timestamp(time.get().div_euclid(1_000)).ok();
        let fields: [(&str, Value); 9] = [
            ("time", time.and_then(|time| time.format(&Rfc3339).ok()).into()),
            ("broker", broker.get().into()),
            ("principal", client.principal.as_str().into()),
            ("address", client.address.map(|address| address.to_string()).into()),
            ("operation", operation.into()),
            ("resource", resource),
            ("result", result.into()),
            ("acl", acl),
            ("count", count.into()),
        ];
        let fields: Vec<_> = fields.into_iter().chain(more).map(|(key, value)| format!("\"{key}\":{value}")).collect();
        printable_json(&format!("{{{}}}", fields.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(event: &Event) -> String {
        event.to_json(Timestamp::new(1_797_987_378_900), BrokerId::new(1), 3)
    }

    #[test]
    fn denial_has_the_documented_form() {
        let client = Client::new("User:billing", "::ffff:10.0.0.7".parse().ok());
        let action = Action::new(Operation::Write, Resource::Topic("orders"));
        assert_eq!(
            json(&Event::Denial { client, action, acl: None, is_enforced: true }),
            concat!(
                r#"{"time":"2026-12-23T00:56:18Z","broker":1,"principal":"User:billing","address":"10.0.0.7","#,
                r#""operation":"Write","resource":"topic orders","result":"denied","acl":null,"count":3}"#
            )
        );
    }

    #[test]
    fn text_of_clients_cannot_add_fields_lines_or_terminal_codes() {
        let name = "User:x\",\"result\":\"allowed\"}\n\u{1b}[2J\u{9b}\u{2028}\u{202e}\\";
        let failure = Some("wrong password".to_owned());
        let line = json(&Event::Login { client: Client::new(name, None), method: "PLAIN".to_owned(), failure });
        assert!(line.chars().all(|c| c.is_ascii() && !c.is_control()), "{line}");
        let parsed: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!((parsed["principal"].as_str(), parsed["result"].as_str()), (Some(name), Some("denied")));
    }

    #[test]
    fn long_names_are_cut_between_characters() {
        let long = "€".repeat(10_000);
        let action = Action::new(Operation::Read, Resource::Group(&long));
        let line = json(&Event::Denial { client: Client::new(&long, None), action, acl: None, is_enforced: false });
        assert!(line.len() < 1_000 && line.contains(r#""result":"observed""#), "{line}");
    }
}
