//! Has a broker rehearse all changes of a plan together, with their permissions and the limits that they share.

use super::diff::Diff;
use super::document::Mistake;
use super::read::File;
use super::state::State;
use super::topics::{new_topic, refused};
use crate::commands::topic::change::Checked;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use flowstone_client::admin::Rehearsed;
use flowstone_client::{Admin, ErrorCode};

/// Number of ACLs that a cluster takes. So many do not fit into one request, so they are counted here.
const ACLS_MAX: usize = 50_000;
/// Number of ACLs that fit into one request, whatever their names. It is more than an owner may have in a space.
const ACLS_PER_CALL: usize = 1_500;

/// What a change belongs to in the file.
#[derive(Clone, Copy)]
enum Place<'a> {
    Topic(&'a str),
    Line(Option<usize>),
}

/// Why the changes of a plan must not be made.
#[derive(Debug, Default)]
pub(super) struct Objections {
    pub(super) mistakes: Vec<Mistake>,
    /// The first change for which the user lacks a permission.
    pub(super) denial: Option<Failure>,
}

/// Returns the objections to `diff`, whose changes of existing topics are `altered`. Changes nothing.
pub(super) async fn rehearse(
    admin: &Admin,
    file: &File,
    cluster: &State,
    diff: &Diff,
    altered: &[Checked],
) -> Outcome<Objections> {
    let mut objections = Objections::default();
    // ACLs are added before any is removed.
    let acls = cluster.acls.len() + diff.added_acls.len();
    if acls > ACLS_MAX && !diff.added_acls.is_empty() {
        let what =
            format!("the cluster would have {acls} ACLs, and takes {ACLS_MAX}; replace some by a role or a prefix");
        objections.mistakes.push(Mistake { line: None, what });
        return Ok(objections);
    }

    let anywhere = |changes: Vec<Rehearsed>| Vec::from_iter(changes.into_iter().map(|it| (Place::Line(None), it)));
    let calls = [of_topics_queues_and_spaces(diff, altered)].into_iter().chain(of_access(diff).map(anywhere));
    for call in calls.filter(|call| !call.is_empty()).collect::<Vec<_>>() {
        let (places, changes): (Vec<_>, Vec<_>) = call.into_iter().unzip();
        let refusals = match admin.rehearse(changes).await {
            Ok(refusals) => refusals,
            Err(error) if error.code() == ErrorCode::MessageTooLarge => {
                let what = "the file has more changes than a broker checks at once; split it, or raise \
                            `limits.admin_request_bytes`";
                objections.mistakes.push(Mistake { line: None, what: what.to_owned() });
                break;
            }
            // A broker of release 0.5.0 lacks the call.
            Err(error) if error.code() == ErrorCode::Unsupported => {
                say(format_args!(
                    "warning: this broker checks each change alone, so a limit can stop the file halfway"
                ));
                break;
            }
            Err(error) => return Err(error.into()),
        };
        for (index, error) in refusals {
            match (places.get(index).copied().unwrap_or(Place::Line(None)), Failure::from(error)) {
                (_, denial @ Failure::Error { exit: Exit::Denied, .. }) => _ = objections.denial.get_or_insert(denial),
                (Place::Topic(name), failure) => objections.mistakes.push(refused(file, name, failure)?),
                (Place::Line(line), Failure::Error { message, .. }) => {
                    objections.mistakes.push(Mistake { line, what: message });
                }
                (_, failure) => return Err(failure),
            }
        }
    }
    Ok(objections)
}

/// Returns the changes that depend on each other, in the order of `Plan::carry_out`.
fn of_topics_queues_and_spaces<'a>(diff: &'a Diff, altered: &'a [Checked]) -> Vec<(Place<'a>, Rehearsed)> {
    let spaces = |are_new: bool| {
        let changes = diff.spaces.iter().filter(move |space| space.before.is_none() == are_new);
        changes.map(|space| (Place::Line(space.line), space.rehearsed()))
    };
    let mut all = Vec::new();
    all.extend(diff.deleted_spaces.iter().map(|name| (Place::Line(None), Rehearsed::delete_space(name))));
    all.extend(spaces(false));
    all.extend(diff.created.iter().map(|(name, topic)| (Place::Topic(name), new_topic(name, topic).into())));
    for topic in altered {
        let (before_moves, after_moves) = topic.requests();
        let moves = topic.moves.iter().map(|it| Rehearsed::shift_partition(&it.topic, it.partition, &it.to));
        let changes =
            before_moves.map(Rehearsed::from).into_iter().chain(moves).chain(after_moves.map(Rehearsed::from));
        all.extend(changes.map(|change| (Place::Topic(&topic.change.name), change)));
    }
    all.extend(diff.queues.iter().map(|queue| (Place::Line(queue.line), queue.rehearsed())));
    all.extend(diff.deleted_queues.iter().map(|name| (Place::Line(None), Rehearsed::delete_queue(name))));
    all.extend(diff.deleted.iter().map(|name| (Place::Topic(name), Rehearsed::delete_topic(name))));
    all.extend(spaces(true));
    all
}

/// Returns the changes of quotas, roles and ACLs, as one list for each call.
fn of_access(diff: &Diff) -> impl Iterator<Item = Vec<Rehearsed>> {
    let limits = diff.quotas.iter().map(|((entity, kind), value)| (entity.as_str(), *kind, *value));
    let quotas = Vec::from_iter((!diff.quotas.is_empty()).then(|| Rehearsed::quotas(limits)));
    let granted = (!diff.granted.is_empty()).then(|| Rehearsed::roles(&diff.granted, &[]));
    let revoked = (!diff.revoked.is_empty()).then(|| Rehearsed::roles(&[], &diff.revoked));
    let added = diff.added_acls.chunks(ACLS_PER_CALL).map(|acls| vec![Rehearsed::acls(acls, &[])]);
    let removed = diff.removed_acls.chunks(ACLS_PER_CALL).map(|acls| vec![Rehearsed::acls(&[], acls)]);
    [quotas, granted.into_iter().chain(revoked).collect()].into_iter().chain(added).chain(removed)
}
