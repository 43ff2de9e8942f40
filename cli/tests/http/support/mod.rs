//! What the tests share: clusters of `flowstone dev`, and an HTTP client.

mod cluster;
pub(crate) mod contract;
mod request;
#[allow(dead_code, reason = "the tests of the command line use the rest")]
#[path = "../../process/running.rs"]
pub(crate) mod running;

pub(crate) use self::cluster::{Cluster, unique};
pub(crate) use self::request::{Answer, Api, Event, Events, encoded};
