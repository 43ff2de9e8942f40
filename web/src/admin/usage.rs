//! Says who uses a topic.

use std::time::Duration;

use super::answers::ok;
use super::asking::read;
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

const DAYS_DEFAULT: u64 = 7;
const DAYS_MAX: u64 = 90;

pub(super) async fn topic_clients(call: Call) -> Answer {
    let days = call.query.get::<u64>("days")?.unwrap_or(DAYS_DEFAULT);
    if !(1..=DAYS_MAX).contains(&days) {
        return Err(Failure::invalid(format!("the parameter `days` is {days}; give a number from 1 to {DAYS_MAX}")));
    }
    let (admin, topics) = (call.admin()?, [call.name("topic")]);
    let admin = if call.query.flag("partial")? { admin.accepting_partial_usage() } else { admin };
    ok(&read(admin.list_topic_clients(&topics, Duration::from_secs(days * 24 * 3_600))).await?)
}
