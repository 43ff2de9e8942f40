//! The call between brokers that asks the registry's coordinator about schemas: both its ends.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::cluster::broker_calls::BrokerCall;
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::schemas_routing::{coordinator, coordinator_broker};
use flowstone_coordination::schemas::table::{LATEST, SchemaTable, Size};
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use flowstone_schemas::wire::SchemaId;

use super::cache::{Fact, Found, Question};
use super::name_taken;
use crate::broker_calls::{Answered, Asked, Request, ResolveSchemas, Response};
use crate::parser::Parser;
use crate::sources::Sources;

/// Time limit of the call. The client's connection writes nothing meanwhile.
const DEADLINE: Duration = Duration::from_secs(2);
/// Size of the schemas in a response at which the remaining questions are left unanswered.
const RESPONSE_BYTES: usize = 1 << 20;

/// Returns the facts for the first questions, at least one. `known` has each question's cached schema.
pub(super) async fn ask(
    node: &Node,
    parser: &Parser,
    questions: &[Question],
    known: Vec<Option<Arc<Found>>>,
) -> Result<Vec<Fact>, Error> {
    let Some(to) = find(node).await? else {
        let fact = if node.table.with(name_taken::is_so) { Fact::NameTaken } else { Fact::NoRegistry };
        return Ok(vec![fact; questions.len()]);
    };
    let asked = questions.iter().zip(&known).map(|(question, known)| Asked {
        subject: question.subject.clone(),
        id: if let Some(SchemaId::Id(id)) = question.schema { Some(id) } else { None },
        guid: if let Some(SchemaId::Guid(guid)) = question.schema { guid.to_vec() } else { Vec::new() },
        parses: question.parses,
        known: known.as_ref().map(|found| found.identity.clone()).unwrap_or_default(),
    });
    let call = ResolveSchemas(Request { questions: asked.collect() });
    let Response { answers } = feature_calls::call(node, to, &call, DEADLINE).await?;
    if answers.is_empty() {
        return Err(ResolveSchemas::malformed("it has no answer".to_owned()));
    }
    let must_parse = answers.iter().any(|answer| answer.sources.is_some());
    let facts = move || answers.into_iter().zip(known).map(|(answer, known)| fact(answer, known)).collect();
    if must_parse { parser.run(facts).await } else { Ok(facts()) }
}

/// Returns the coordinator's broker; `None` if the cluster has no registry.
async fn find(node: &Node) -> Result<Option<BrokerId>, Error> {
    let by_metadata = || match coordinator_broker(node) {
        // A user's topic has the registry's name.
        Err(error) if error.code == ErrorCode::Unsupported => Ok(None),
        other => other,
    };
    if let Some(broker) = by_metadata()? {
        return Ok(Some(broker));
    }
    // Another broker may have begun the registry a moment ago.
    let late = |_| Error::new(ErrorCode::TimedOut, "the controller did not answer in time");
    tokio::time::timeout(node.control.prolonged(DEADLINE), node.control.caught_up()).await.map_err(late)??;
    by_metadata()
}

fn fact(Answered { id, identity, sources, fault }: Answered, known: Option<Arc<Found>>) -> Fact {
    let Some(id) = id else { return Fact::Absent };
    let (parsed, text_bytes) = match (sources, known.filter(|known| known.identity == identity)) {
        (Some(sources), _) => (Some(sources.parse().map_err(|error| error.message)), sources.bytes()),
        (None, Some(known)) => (known.parsed.clone(), known.text_bytes),
        (None, None) => (fault.map(Err), 0),
    };
    Fact::Found(Arc::new(Found { id, identity, parsed, text_bytes }))
}

/// Answers the call on the coordinator, with all that was acknowledged before.
pub(super) async fn answer(node: &Node, Request { questions }: Request) -> Result<Response, Error> {
    let coordinator = coordinator(node)?;
    coordinator.confirmed().await?;
    let (mut answers, mut bytes) = (Vec::new(), 0);
    for question in &questions {
        let answer = coordinator.table().with(|table| answered(table, question));
        bytes += answer.sources.as_ref().map_or(0, Sources::bytes);
        answers.push(answer);
        if bytes >= RESPONSE_BYTES {
            break;
        }
    }
    Ok(Response { answers })
}

fn answered(table: &SchemaTable, question: &Asked) -> Answered {
    let Some((id, schema)) = id_of(table, question).and_then(|id| Some((id, table.schema(id).ok()?))) else {
        return Answered::default();
    };
    let (sources, fault) = match (question.parses && question.known != schema.identity).then(|| Sources::of(table, id))
    {
        None => (None, None),
        Some(Ok(sources)) => (Some(sources), None),
        Some(Err(error)) => (None, Some(error.message)),
    };
    Answered { id: Some(id), identity: schema.identity.clone(), sources, fault }
}

fn id_of(table: &SchemaTable, Asked { subject, id, guid, .. }: &Asked) -> Option<i32> {
    let ids: Vec<i32> = match id {
        Some(id) => vec![*id],
        None if guid.is_empty() => return Some(table.version(subject.as_deref()?, LATEST, false).ok()?.1.id),
        None => table.ids_of(guid).collect(),
    };
    match subject {
        Some(subject) => table.versions(subject, true).map(|(_, version)| version.id).rfind(|id| ids.contains(id)),
        None => ids.first().copied(),
    }
}

/// Returns the registry's size if this broker is its coordinator.
pub(super) fn size_here(node: &Node) -> Option<Size> {
    Some(coordinator(node).ok()?.table().with(SchemaTable::size))
}
