//! The routes of administration: nearly one for each method of the client's `Admin`, `Security`, `Archive` and `Mirrors`.
//!
//! A list costs one call per broker, whatever its length. A read answers within [`READ_MAX`](asking::READ_MAX), with
//! what it has, and names the rest in `missing`.

mod acls;
mod answers;
mod archive;
mod asking;
mod autopilot;
mod brokers;
mod cluster;
mod confirming;
mod deleted;
mod groups;
mod history;
mod list;
mod losses;
mod mirrors;
mod moves;
mod pipes;
mod queues;
mod quotas;
mod replicas;
mod reset;
mod spaces;
mod subjects;
mod topic_list;
mod topics;
mod transactions;
mod trim;
mod upgrade;
mod usage;
mod users;

use http::Method;

pub(crate) use self::asking::read;
pub(crate) use self::groups::naming_members;
use crate::route::Route;

const NONE: &[&str] = &[];
const DRY_RUN: &[&str] = &["dry_run"];

/// The parameters of every list, and those of one route.
macro_rules! list {
    ($($own:literal),*) => {
        &["match", "sort", "limit", "cursor", $($own),*]
    };
}

pub(crate) fn routes() -> Vec<Route> {
    const TEST: &[&str] = &["principal", "operation", "resource", "name", "host", "member_of"];
    vec![
        Route::new(Method::GET, "topics", list!["internal"], topic_list::list),
        Route::new(Method::POST, "topics", DRY_RUN, topics::create),
        Route::new(Method::GET, "topics/{topic}", NONE, topics::describe),
        Route::new(Method::PATCH, "topics/{topic}", DRY_RUN, topics::alter),
        Route::new(Method::DELETE, "topics/{topic}", &["dry_run", "now"], topics::delete),
        Route::new(Method::GET, "topics/{topic}/index", NONE, topics::key_index),
        Route::new(Method::GET, "topics/{topic}/clients", &["days", "partial"], usage::topic_clients),
        Route::new(Method::POST, "topics/{topic}/trim", DRY_RUN, trim::trim),
        Route::new(Method::POST, "topics/{topic}/acknowledge-loss", &["dry_run", "partition"], losses::acknowledge),
        Route::new(Method::POST, "topics/{topic}/restore", DRY_RUN, archive::restore_topic),
        Route::new(Method::POST, "topics/{topic}/freeze", DRY_RUN, mirrors::freeze),
        Route::new(Method::DELETE, "topics/{topic}/freeze", DRY_RUN, mirrors::unfreeze),
        Route::new(Method::GET, "subjects", list!["subject", "deleted"], subjects::list),
        Route::new(Method::GET, "mirrors", list![], mirrors::list),
        Route::new(Method::GET, "mirrors/{mirror}", NONE, mirrors::describe),
        Route::new(Method::GET, "pipes", list![], pipes::list),
        Route::new(Method::GET, "groups", list!["topic", "members"], groups::list),
        Route::new(Method::GET, "groups/{group}", NONE, groups::describe),
        Route::new(Method::DELETE, "groups/{group}", DRY_RUN, groups::delete),
        Route::new(Method::POST, "groups/{group}/reset", &["dry_run", "create"], reset::reset),
        Route::new(Method::DELETE, "groups/{group}/members", &["member"], groups::remove_member),
        Route::new(Method::DELETE, "groups/{group}/offsets/{topic}", NONE, groups::delete_offsets),
        Route::new(Method::GET, "queues", list!["topic", "figures"], queues::list),
        Route::new(Method::POST, "queues", DRY_RUN, queues::create),
        Route::new(Method::GET, "queues/{queue}", &["open"], queues::describe),
        Route::new(Method::PATCH, "queues/{queue}", DRY_RUN, queues::alter),
        Route::new(Method::DELETE, "queues/{queue}", &["dry_run", "force", "now"], queues::delete),
        Route::new(Method::POST, "queues/{queue}/seek", &["dry_run", "force"], queues::seek),
        Route::new(Method::POST, "queues/{queue}/pause", DRY_RUN, queues::pause),
        Route::new(Method::POST, "queues/{queue}/resume", DRY_RUN, queues::resume),
        Route::new(Method::POST, "queues/{queue}/job", &[], queues::change_job),
        Route::new(Method::GET, "deleted/topics", list!["topic"], deleted::list_topics),
        Route::new(Method::DELETE, "deleted/topics/{topic}", &["id"], deleted::purge_topic),
        Route::new(Method::POST, "deleted/topics/{topic}/undelete", NONE, deleted::undelete_topic),
        Route::new(Method::GET, "deleted/queues", list!["queue"], deleted::list_queues),
        Route::new(Method::DELETE, "deleted/queues/{queue}", &["id"], deleted::purge_queue),
        Route::new(Method::POST, "deleted/queues/{queue}/undelete", NONE, deleted::undelete_queue),
        Route::new(Method::GET, "transactions", list!["open", "hanging"], transactions::list),
        Route::new(Method::GET, "transactions/{transaction}", NONE, transactions::describe),
        Route::new(Method::POST, "transactions/{transaction}/abort", DRY_RUN, transactions::abort),
        Route::new(Method::GET, "brokers", list![], cluster::brokers),
        Route::new(Method::DELETE, "brokers/{broker}", DRY_RUN, brokers::decommission),
        Route::new(Method::POST, "brokers/{broker}/drain", DRY_RUN, brokers::drain),
        Route::new(Method::DELETE, "brokers/{broker}/drain", NONE, brokers::undo_drain),
        Route::new(Method::POST, "brokers/{broker}/replace", DRY_RUN, brokers::replace),
        Route::new(Method::POST, "brokers/{broker}/maintenance", DRY_RUN, brokers::maintain),
        Route::new(Method::DELETE, "brokers/{broker}/maintenance", DRY_RUN, brokers::end_maintenance),
        Route::new(Method::GET, "autopilot", NONE, autopilot::describe),
        Route::new(Method::POST, "autopilot/pause", NONE, autopilot::pause),
        Route::new(Method::DELETE, "autopilot/pause", NONE, autopilot::resume),
        Route::new(Method::DELETE, "topics/{topic}/pins", &["dry_run", "partition"], autopilot::unpin),
        Route::new(Method::GET, "moves", list![], moves::list),
        Route::new(Method::POST, "moves", DRY_RUN, moves::start),
        Route::new(Method::DELETE, "moves", &["all", "to", "from", "broker", "dry_run"], moves::cancel_many),
        Route::new(Method::DELETE, "moves/{topic}/{partition}", NONE, moves::cancel),
        Route::new(Method::POST, "leaders", NONE, moves::transfer_leader),
        Route::new(Method::GET, "cluster", NONE, cluster::describe),
        Route::new(Method::GET, "cluster/health", &["without"], cluster::health),
        Route::new(Method::GET, "cluster/replicas", list!["internal", "topic", "broker"], replicas::map),
        Route::new(Method::POST, "cluster/rebalance", &["dry_run", "leaders_only"], moves::rebalance),
        Route::new(Method::GET, "cluster/config", NONE, cluster::config),
        Route::new(Method::PATCH, "cluster/config", DRY_RUN, cluster::alter_config),
        Route::new(Method::GET, "cluster/upgrade", NONE, upgrade::describe),
        Route::new(Method::POST, "cluster/upgrade/hold", NONE, upgrade::hold),
        Route::new(Method::DELETE, "cluster/upgrade/hold", NONE, upgrade::resume),
        Route::new(Method::POST, "cluster/upgrade/finish", DRY_RUN, upgrade::finish),
        Route::new(Method::POST, "cluster/restore", DRY_RUN, archive::restore_cluster),
        Route::new(Method::GET, "archive", NONE, archive::status),
        Route::new(Method::POST, "archive/enable", DRY_RUN, archive::enable),
        Route::new(Method::POST, "archive/afresh", DRY_RUN, archive::start_afresh),
        Route::new(Method::POST, "archive/adopt", DRY_RUN, archive::adopt),
        Route::new(Method::GET, "backups", &["cluster", "topic", "retention"], archive::list),
        Route::new(Method::POST, "backups", NONE, archive::create),
        Route::new(Method::POST, "backups/verify", NONE, archive::verify),
        Route::new(Method::DELETE, "holds/{hold}", &["dry_run", "force"], archive::release),
        Route::new(Method::GET, "history", &["span", "brokers", "topic", "group", "queue"], history::read),
        Route::new(Method::GET, "users", list![], users::list),
        Route::new(Method::POST, "users", NONE, users::create),
        Route::new(Method::PATCH, "users/{user}", NONE, users::alter),
        Route::new(Method::DELETE, "users/{user}", NONE, users::delete),
        Route::new(Method::POST, "users/{user}/password", NONE, users::set_password),
        Route::new(Method::GET, "roles", list![], users::roles),
        Route::new(Method::POST, "roles/{role}/grant", NONE, users::grant),
        Route::new(Method::POST, "roles/{role}/revoke", NONE, users::revoke),
        Route::new(Method::GET, "acls", list!["principal", "topic", "group"], acls::list),
        Route::new(Method::POST, "acls", NONE, acls::add),
        Route::new(Method::POST, "acls/remove", NONE, acls::remove),
        Route::new(Method::GET, "acls/test", TEST, acls::test),
        Route::new(Method::GET, "denials", list!["lacking"], acls::denials),
        Route::new(Method::GET, "quotas", list![], quotas::list),
        Route::new(Method::PATCH, "quotas/{entity}", NONE, quotas::alter),
        Route::new(Method::DELETE, "quotas/{entity}", NONE, quotas::delete),
        Route::new(Method::GET, "spaces", list![], spaces::list),
        Route::new(Method::POST, "spaces", DRY_RUN, spaces::create),
        Route::new(Method::GET, "spaces/{space}", NONE, spaces::describe),
        Route::new(Method::PATCH, "spaces/{space}", DRY_RUN, spaces::alter),
        Route::new(Method::DELETE, "spaces/{space}", DRY_RUN, spaces::delete),
    ]
}
