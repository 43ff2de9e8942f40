//! The arguments that name a principal, operations and resources, and their translation into ACLs.

use crate::command_line::spelling::distance;
use crate::failure::{Failure, Outcome};
use crate::values::principal;
use clap::Args;
use clap::builder::{NonEmptyStringValueParser, PossibleValue, TypedValueParser};
use clap::error::ErrorKind;
use flowstone_client::security::{Acl, Operation, Resource};
use std::ffi::OsStr;
use std::net::IpAddr;

#[derive(Args, Debug)]
pub(crate) struct Selection {
    /// NAME of a user, Role:NAME or Group:NAME; 'User:*' is everyone who has logged in, ANONYMOUS everyone else. A
    /// denial of 'User:*' applies to both
    #[arg(value_parser = principal::parse)]
    pub(super) principal: String,
    /// Operations; produce, consume and mirror stand for all that a producer, a consumer, or a copier at its destination
    /// needs
    #[arg(value_name = "OPERATION", value_parser = ActionParser)]
    operations: Vec<Action>,
    /// A topic; 'orders-*' matches the prefix orders-, '*' matches all topics. May be given several times
    #[arg(long = "topic", value_name = "TOPIC", value_parser = topic)]
    topics: Vec<String>,
    /// A consumer group or a queue, written like --topic
    #[arg(long = "group", visible_alias = "queue", value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
    groups: Vec<String>,
    /// A transactional id, written like --topic
    #[arg(long = "transactional-id", value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    transactional_ids: Vec<String>,
    /// A subject of the schema registry, written like --topic. TOPIC-key and TOPIC-value also follow the ACLs of TOPIC
    #[arg(long = "subject", value_name = "SUBJECT", value_parser = NonEmptyStringValueParser::new())]
    subjects: Vec<String>,
    /// The cluster: its brokers, configuration, users and ACLs
    #[arg(long)]
    cluster: bool,
    /// Only for clients with this IP address
    #[arg(long, value_name = "ADDRESS", value_parser = host)]
    host: Option<String>,
}

/// An ACL operation as given on the command line, or a shortcut for several operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    One(Operation),
    Produce,
    Consume,
    Mirror,
}

impl Action {
    fn all() -> impl Iterator<Item = Action> {
        let shortcuts = [Action::Produce, Action::Consume, Action::Mirror];
        shortcuts.into_iter().chain(Operation::ALL.iter().copied().map(Action::One))
    }

    fn name(self) -> &'static str {
        match self {
            Action::One(operation) => operation.as_str(),
            Action::Produce => "produce",
            Action::Consume => "consume",
            Action::Mirror => "mirror",
        }
    }

    /// Parses the name of an ACL operation or shortcut. Kafka's spellings, such as `DescribeConfigs` and
    /// `DESCRIBE_CONFIGS`, work too.
    pub(crate) fn parse(text: &str) -> Result<Action, String> {
        let letters = |name: &str| name.to_ascii_lowercase().replace(['-', '_'], "").into_bytes();
        let typed = letters(text);
        match Action::all().map(|action| (distance(&typed, &letters(action.name())), action)).min_by_key(|near| near.0)
        {
            Some((0, action)) => Ok(action),
            Some((1..=2, action)) => Err(format!("did you mean `{}`?", action.name())),
            _ => Err(format!("write one of {}", Action::all().map(Action::name).collect::<Vec<_>>().join(", "))),
        }
    }

    /// Expands a command-line operation or shortcut to the ACL operations on `resource`. For a deny ACL (`denies`), the
    /// shortcuts leave out `describe`: a user who must not produce still needs `describe` to consume.
    pub(crate) fn operations(self, resource: &Resource, denies: bool) -> Vec<Operation> {
        let with_describe = |operation| if denies { vec![operation] } else { vec![operation, Operation::Describe] };
        match (self, resource) {
            (Action::One(operation), _) => vec![operation],
            (Action::Produce, Resource::Topic(_) | Resource::TransactionalId(_) | Resource::Subject(_)) => {
                with_describe(Operation::Write)
            }
            (Action::Consume, Resource::Topic(_)) => with_describe(Operation::Read),
            (Action::Consume, Resource::Subject(_)) => vec![Operation::Describe],
            (Action::Mirror, Resource::Topic(_)) => {
                use Operation::{Alter, AlterConfigs, Create, Delete, Read, Write};
                vec![Create, Write, Alter, AlterConfigs, Delete, Read]
            }
            (Action::Consume | Action::Mirror, Resource::Group(_)) => vec![Operation::Read],
            _ => Vec::new(),
        }
    }

    /// Returns whether this action applies to the type of `resource`. For example, `Write` does not apply to a consumer
    /// group.
    fn fits(self, resource: &Resource) -> bool {
        match self {
            Action::One(operation) => operation.applies_to(resource),
            _ => !self.operations(resource, false).is_empty(),
        }
    }
}

/// Parses an [`Action`], and lists all of them for the help and for completions in the shell.
#[derive(Clone, Debug)]
struct ActionParser;

impl TypedValueParser for ActionParser {
    type Value = Action;

    fn parse_ref(&self, command: &clap::Command, _: Option<&clap::Arg>, value: &OsStr) -> Result<Action, clap::Error> {
        let text = value.to_string_lossy();
        Action::parse(&text).map_err(|why| {
            command.clone().error(ErrorKind::InvalidValue, format!("`{text}` is not an operation; {why}"))
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        // These two exist only for Kafka's tools; no request needs them.
        let is_unused = |action| matches!(action, Action::One(Operation::ClusterAction | Operation::IdempotentWrite));
        Some(Box::new(Action::all().map(move |action| PossibleValue::new(action.name()).hide(is_unused(action)))))
    }
}

/// Parses the name of a topic, or a prefix that ends in `*`.
pub(crate) fn topic(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('*').unwrap_or(text);
    if text.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
        return Err("write one topic, or a prefix followed by `*`, as in 'orders-*'".to_owned());
    }
    Ok(text.to_owned())
}

pub(crate) fn host(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().to_string()),
        Err(_) if text == "*" => Ok(text.to_owned()),
        Err(_) => Err("write one IP address; host names and networks are not supported".to_owned()),
    }
}

/// Returns the command-line flag that selects this type of ACL resource, without the dashes: `topic` for `--topic`.
pub(super) fn flag(resource: &Resource) -> &'static str {
    match resource {
        Resource::Topic(_) => "topic",
        Resource::Group(_) => "group",
        Resource::TransactionalId(_) => "transactional-id",
        Resource::Subject(_) => "subject",
        _ => "cluster",
    }
}

/// Returns an ACL's resource name as it is written on the command line, with a trailing `*` if it is a prefix.
pub(crate) fn pattern(acl: &Acl) -> String {
    format!("{}{}", acl.resource.name(), if acl.is_prefix { "*" } else { "" })
}

/// Returns the resource of this kind that `pattern` names, and whether its name is a prefix.
pub(crate) fn resource(pattern: &str, kind: fn(String) -> Resource) -> (Resource, bool) {
    match pattern.strip_suffix('*') {
        Some(prefix) if !prefix.is_empty() => (kind(prefix.to_owned()), true),
        _ => (kind(pattern.to_owned()), false),
    }
}

impl Selection {
    /// Returns each resource given on the command line, and whether its name is a prefix (written with a trailing `*`).
    fn resources(&self) -> Vec<(Resource, bool)> {
        let of = |patterns: &[String], kind: fn(String) -> Resource| -> Vec<_> {
            patterns.iter().map(|pattern| resource(pattern, kind)).collect()
        };
        [
            of(&self.topics, Resource::Topic),
            of(&self.groups, Resource::Group),
            of(&self.transactional_ids, Resource::TransactionalId),
            of(&self.subjects, Resource::Subject),
            Vec::from_iter(self.cluster.then_some((Resource::Cluster, false))),
        ]
        .concat()
    }

    /// Returns an ACL for each combination of the selected operations and resources, even if the operation does not
    /// apply to that type of resource. The ACLs deny if `denies` is true, and allow otherwise.
    pub(super) fn acls(&self, denies: bool) -> Outcome<Vec<Acl>> {
        self.combine(denies, |_, _| true)
    }

    /// Returns one ACL for each pair of a selected operation and a selected resource. Skips a pair if the operation
    /// does not apply to that type of resource. The ACLs deny if `denies` is true, and allow otherwise.
    ///
    /// # Errors
    /// Fails if an operation applies to none of the resources, or if no operation applies to one of the resources.
    pub(super) fn checked_acls(&self, denies: bool) -> Outcome<Vec<Acl>> {
        let acls = self.combine(denies, Action::fits)?;
        let resources = self.resources();
        let unfit = |action: Action, resource: &Resource| {
            let fitting: Vec<_> = Action::all().filter(|action| action.fits(resource)).map(Action::name).collect();
            let (action, flag) = (action.name(), flag(resource));
            Err(Failure::usage(format!("`{action}` does not apply to --{flag}, which takes {}", fitting.join(", "))))
        };
        for action in &self.operations {
            if !resources.iter().any(|(resource, _)| action.fits(resource)) {
                return unfit(*action, &resources[0].0);
            }
        }
        for (resource, _) in &resources {
            if !self.operations.iter().any(|action| action.fits(resource)) {
                return unfit(self.operations[0], resource);
            }
        }
        Ok(acls)
    }

    fn combine(&self, denies: bool, is_wanted: fn(Action, &Resource) -> bool) -> Outcome<Vec<Acl>> {
        let resources = self.resources();
        if self.operations.is_empty() {
            return Err(Failure::usage("name an operation after the principal, such as produce, consume or describe"));
        }
        if resources.is_empty() {
            return Err(Failure::usage(
                "name a resource with --topic, --group, --transactional-id, --subject or --cluster",
            ));
        }
        let mut acls = Vec::new();
        for (resource, is_prefix) in resources {
            let actions = self.operations.iter().filter(|action| is_wanted(**action, &resource));
            for operation in actions.flat_map(|action| action.operations(&resource, denies)) {
                let mut acl = Acl::allow(&self.principal, operation, resource.clone());
                (acl.denies, acl.is_prefix) = (denies, is_prefix);
                if let Some(host) = &self.host {
                    acl = acl.host(host);
                }
                if !acls.contains(&acl) {
                    acls.push(acl);
                }
            }
        }
        Ok(acls)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;

    /// Parses the command line `line`, and returns the ACLs that it selects as text, or else the error message.
    fn acls(line: &str, denies: bool) -> String {
        let command = Selection::augment_args(clap::Command::new("allow").no_binary_name(true));
        let selection = match command.try_get_matches_from(line.split(' ')) {
            Ok(matches) => Selection::from_arg_matches(&matches).expect("they match"),
            Err(error) => return error.to_string(),
        };
        let shown = |acl: &Acl| format!("{} {} {}", acl.operation, flag(&acl.resource), pattern(acl));
        match selection.checked_acls(denies) {
            Ok(acls) => acls.iter().map(shown).collect::<Vec<_>>().join(", "),
            Err(failure) => format!("{failure:?}"),
        }
    }

    #[test]
    fn operations_apply_to_resources_that_they_fit() {
        for (line, expected) in [
            ("a produce --topic t", "write topic t, describe topic t"),
            ("a consume --topic t-* --group *", "read topic t-*, describe topic t-*, read group *"),
            ("a produce consume --topic t", "write topic t, describe topic t, read topic t"),
            (
                "a mirror --topic t --group g",
                "create topic t, write topic t, alter topic t, alter-configs topic t, delete topic t, read topic t, \
                 read group g",
            ),
            ("a read write --group g --transactional-id i", "read group g, write transactional-id i"),
            ("a produce --subject common.*", "write subject common.*, describe subject common.*"),
            ("a consume alter-configs --subject s", "describe subject s, alter-configs subject s"),
            ("a DESCRIBE_CONFIGS --cluster", "describe-configs cluster "),
        ] {
            assert_eq!(acls(line, false), expected, "{line}");
        }
        assert_eq!(acls("a produce --topic t", true), "write topic t");
    }

    #[test]
    fn mistake_is_explained() {
        for (line, expected) in [
            ("a wirte --topic t", "did you mean `write`?"),
            ("a publish --topic t", "write one of produce, consume"),
            ("a --topic t", "name an operation"),
            ("a read", "name a resource"),
            ("a read write --group g", "`write` does not apply to --group"),
            ("a produce --topic t --group g", "`produce` does not apply to --group"),
            ("a read --subject s", "`read` does not apply to --subject"),
            ("a read --topic *-eu", "as in 'orders-*'"),
            ("a read --topic t --host 10.0.0.0/8", "one IP address"),
        ] {
            let said = acls(line, false);
            assert!(said.contains(expected), "{line}: {said}");
        }
    }
}
