//! The routes of one key in a topic with the key index: its newest record, its history, and appends on a condition.

pub(super) mod address;
mod condition;
mod erase;
mod lone;
mod read;
mod write;

use flowstone_client::Keys;
use flowstone_client::security::{Operation, Resource};
use http::Method;

pub(super) use self::lone::append_lone;
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Route;
use crate::visitor::Sharing;

pub(super) fn routes() -> Vec<Route> {
    /// The parameters that name a key, and those of one route.
    macro_rules! key {
        ($($own:literal),*) => {
            &["key", "key_base64", $($own),*]
        };
    }
    const KEY: &str = "topics/{topic}/keys/{key}";
    const HISTORY: &str = "topics/{topic}/keys/{key}/history";
    vec![
        Route::new(Method::GET, KEY, key!["decode", "cut", "ignore_losses"], read::newest),
        Route::new(Method::POST, KEY, key![], write::append),
        Route::new(Method::PUT, KEY, key![], write::put),
        Route::new(Method::DELETE, KEY, key!["dry_run"], write::delete),
        Route::new(Method::GET, HISTORY, key!["from", "limit", "decode", "cut"], read::history),
        Route::new(Method::POST, "topics/{topic}/keys/{key}/erase", key!["dry_run"], erase::erase),
        Route::new(Method::GET, "topics/{topic}/keys/{key}/erasure", key![], erase::erasure),
    ]
}

/// The key that a request is about.
struct Target {
    keys: Keys,
    key: Vec<u8>,
}

impl Target {
    /// Checks that the visitor may perform `operations` on the topic.
    fn open(call: &Call, operations: &[Operation]) -> Result<Self, Failure> {
        let (topic, key) = (call.name("topic"), address::key(call.name("key"), &call.query)?);
        for operation in operations {
            call.visitor.check(*operation, &Resource::topic(topic))?;
        }
        Ok(Self { keys: call.connected(Sharing::User)?.client.keys(topic), key })
    }
}
