//! Writes the results of a pipe to its topic.

use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use flowstone_registry::Loaded;
use flowstone_schemas::wire;
use flowstone_streams::{App, Topic};
use siphasher::sip128::{Hasher128, SipHasher13};

use crate::error::{Error, ErrorKind};
use crate::json::write;
use crate::plan::Plan;
use crate::source::shapes::{columns_of, first_shape};
use crate::steps::Builder;
use crate::value::datum::{Datum, Fault};
use crate::value::packing::{Key, Tuple, key_of, values_of};
use crate::value::types::Column;

/// Changes whenever a release would keep other state for the same text.
const STATE_VERSION: u8 = 1;

/// Adds all steps of a pipe. `schema` is the latest one of the topic's values.
pub(crate) fn add(app: &App, plan: &Plan, topic: &str, schema: Option<Loaded>, grace: Duration) -> Result<(), Error> {
    let refused = |message: String| Err(Error::new(ErrorKind::Refused, message));
    if plan.sources.iter().any(|source| source.topic == topic) {
        return refused(format!("the query reads `{topic}`, so it would read its own results; write to another topic"));
    }
    if let Some(fields) = schema.as_ref().and_then(|it| first_shape(&it.schema)).map(|shape| columns_of(&shape))
        && let Some(Column { name, kind: _ }) =
            plan.columns.iter().find(|column| fields.iter().all(|it| it.name != column.name))
    {
        return refused(format!(
            "the schema of `{topic}` has no field `{name}`; rename the column with `AS`, or add the field"
        ));
    }
    app.fingerprint(&fingerprint(plan, topic));

    let flow = Builder::build(app, plan, grace, None);
    let (columns, count) = (plan.columns.clone(), plan.columns.len());
    let value = move |row: Tuple| encoded(&row.0, &columns, schema.as_ref());
    let Some(key_columns) = plan.key.as_deref().map(Arc::<[Column]>::from) else {
        flow.stream(&plan.outputs).try_map(value).to(Topic::raw(topic));
        return Ok(());
    };
    let key = move |key: &Key| json(&values_of(key), &key_columns);
    if flow.is_table() {
        flow.outcomes(&plan.outputs).to_with(Topic::raw(topic), key, move |outcome| outcome?.map(&value).transpose());
    } else {
        flow.stream(&plan.outputs)
            .key_by(move |row| key(&key_of(&row.0[count..])))
            .try_map(value)
            .to(Topic::raw(topic));
    }
    Ok(())
}

fn json(values: &[Datum], columns: &[Column]) -> Vec<u8> {
    let mut json = Vec::with_capacity(128);
    write::object(values, columns, &mut json);
    json
}

fn encoded(values: &[Datum], columns: &[Column], schema: Option<&Loaded>) -> Result<Vec<u8>, Fault> {
    let json = json(values, columns);
    let Some(Loaded { id, schema, .. }) = schema else { return Ok(json) };
    let mut record = wire::prefix(id.unwrap_or_default()).to_vec();
    match schema.encode(&String::from_utf8_lossy(&json), None, &mut record) {
        Ok(()) => Ok(record),
        Err(error) => Err(format!("its result does not fit the topic's schema: {error}")),
    }
}

/// Returns what must stay the same for as long as a pipe keeps its state. A query without state may change.
///
/// It covers the whole text. After a change of only the last step, the topic would still have the rows of the old query.
pub(crate) fn fingerprint(plan: &Plan, topic: &str) -> String {
    if !plan.has_state() {
        return String::new();
    }
    let mut hasher = SipHasher13::new();
    for part in plan.sources.iter().map(|source| source.identified()).chain([plan.text.clone(), topic.to_owned()]) {
        hasher.write(part.as_bytes());
        hasher.write(&[0xff]);
    }
    format!("sql-{STATE_VERSION}-{:032x}", hasher.finish128().as_u128())
}
