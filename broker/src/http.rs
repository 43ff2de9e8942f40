//! What a program needs to answer requests on `listen.http`: see [`Listeners::with_site`](crate::Listeners::with_site).

pub use flowstone_broker_http::api::{Site, Visitor};
pub use flowstone_broker_node::access::{Operation, Resource};
