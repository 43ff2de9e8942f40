//! The route that finds the offsets of a topic at many positions, as a timeline needs them.

use flowstone_client::OffsetSpec;
use flowstone_client::security::Operation;
use flowstone_notation::position;
use http::StatusCode;
use serde_json::json;

use super::request::{items, partitions};
use super::topic::{Topic, read_failure};
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

const POSITIONS_MAX: usize = 200;
/// Maximum of positions times partitions. A lookup by time may read from the disk.
const LOOKUPS_MAX: usize = 20_000;

pub(super) async fn find(call: Call) -> Answer {
    let mut texts: Vec<_> = items(&call.query, "at").collect();
    if texts.is_empty() {
        texts = vec!["start", "end"];
    }
    let positions = texts.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
    let mut partitions = partitions(&call.query)?;
    let topic = Topic::open(&call, call.name("topic"), Operation::Describe).await?;
    if partitions.is_empty() {
        partitions = topic.partitions().await?;
    }
    let most = POSITIONS_MAX.min(LOOKUPS_MAX / partitions.len().max(1));
    if positions.len() > most {
        let count = partitions.len();
        return Err(Failure::invalid(format!(
            "`at` takes {most} positions at most for {count} partitions; name fewer"
        )));
    }
    let (name, partitions) = (topic.name.as_str(), partitions.as_slice());
    let queries: Vec<_> =
        positions.iter().flat_map(|at| partitions.iter().map(move |partition| (name, *partition, *at))).collect();
    let found = topic.client.admin().list_offsets(&queries).await.map_err(read_failure)?;
    let items = texts.iter().zip(found.chunks(partitions.len().max(1))).map(|(at, found)| {
        let offsets: Vec<_> = found.iter().map(|found| found.offset).collect();
        let timestamp = found.iter().filter_map(|found| found.timestamp).min();
        json!({"at": at, "sum": offsets.iter().sum::<i64>(), "offsets": offsets, "timestamp": timestamp})
    });
    Ok(json(StatusCode::OK, &json!({"topic": name, "partitions": partitions, "items": items.collect::<Vec<_>>()})))
}

fn parse(text: &str) -> Result<OffsetSpec, Failure> {
    let mistake = match text.parse() {
        Ok(position::From::Start) => return Ok(OffsetSpec::Start),
        Ok(position::From::End) => return Ok(OffsetSpec::End),
        Ok(position::From::Last(records)) => return Ok(OffsetSpec::FromEnd(records)),
        Ok(position::From::Time(ms)) => return Ok(OffsetSpec::Timestamp(ms)),
        Ok(position::From::Offset(offset)) => format!("{offset} is an offset; write a time as @{offset}"),
        Err(mistake) => mistake,
    };
    Err(Failure::invalid(format!("the parameter `at` is not valid: {mistake}")))
}
