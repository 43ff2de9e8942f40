//! What a program needs to answer requests on `listen.http`: see [`Listeners::with_site`](crate::Listeners::with_site).

pub use flowstone_broker_http::api::{Site, Visitor};
pub use flowstone_broker_node::access::{Operation, Resource};
pub use flowstone_broker_node::shared_limits::Limited;
pub use flowstone_coordination::limits::{Detail, Limit, LimitOverrides, LimitUse};
