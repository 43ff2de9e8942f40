//! The service `flowstone.v1.Queues`. [`flowstone_broker_queues`] has the functions behind the calls.
//!
//! | module | its part of the stream `Work` |
//! |---|---|
//! | `session` | connects the stream to its queue, and limits its memory |
//! | `requests` | decodes and checks requests |
//! | `accepts` | takes accepts in transactions past their coordinators |
//! | `grant` | permissions, and the topics that the stream reads |
//! | `outbox` | collects the queue's notices for the next response |
//! | `body` | sends responses as HTTP/2 frames |

mod accepts;
mod body;
mod grant;
mod outbox;
mod requests;
mod session;

use std::future::ready;
use std::sync::Arc;

use flowstone_broker_node::metrics::Api;
use flowstone_broker_queues::admin;

use crate::calls::{Call, Serve, unary, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, queues:
    CreateQueueRequest => admin::create,
    AlterQueueRequest => admin::alter,
    DeleteQueueRequest => admin::delete,
    ListDeletedQueuesRequest => admin::list_deleted,
    UndeleteQueueRequest => admin::undelete,
    PurgeQueueRequest => admin::purge,
    SeekQueueRequest => admin::seek,
    ListQueuesRequest => admin::list,
    DescribeQueueRequest => admin::describe,
    GetQueueProgressRequest => admin::progress,
    ChangeJobRequest => admin::change_job,
    RetryDeadLettersRequest => admin::retry_dead_letters,
};

/// The call of the service `Mirrors` that a queue answers.
pub(crate) const MIRROR_CALLS: &[Call] = &[unary!(Some(Api::Admin), queues, CopyQueueRequest, admin::copy)];

pub(crate) const STREAMS: &[Call] = &[Call {
    path: "/flowstone.v1.Queues/Work",
    serve: Serve::Streams(|parts, call, _| Box::pin(ready(body::serve(Arc::clone(&parts.queues), call)))),
}];
