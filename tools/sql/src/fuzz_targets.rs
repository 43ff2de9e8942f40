//! Fuzz targets: functions that accept arbitrary bytes and must not panic. The module in `tests/fuzz` runs them with
//! libFuzzer, and a test runs them on the inputs in `tests/fuzz/corpus`.

use flowstone_streams::App;

use crate::error::{Error, ErrorKind};
use crate::json::infer::Inference;
use crate::json::{read, write};
use crate::plan::Mode;
use crate::query::{Bound, Query, bind};
use crate::rows::{Limits, results};
use crate::source::topic::Source;
use crate::syntax::STACK_BYTES;
use crate::value::datum::Datum;
use crate::value::packing::unpack;

/// A fuzz target. It panics if it finds a defect.
pub type Target = fn(&[u8]);

/// The fuzz targets by name. The folder with a target's corpus has the same name.
pub const TARGETS: [(&str, Target); 2] = [("sql_text", sql_text), ("sql_record", sql_record)];

/// Compiles a text. It is refused with a place, or the engine takes its steps.
pub fn sql_text(data: &[u8]) {
    for mode in [Mode::Once, Mode::Follow] {
        match declared(&String::from_utf8_lossy(data), mode) {
            Ok(query) => drop((query.plan(), results(&App::new("query"), &query.plan, Limits::default(), 0))),
            Err(error) => assert!(error.place().is_some(), "{error}"),
        }
    }
}

/// Reads bytes as a stored row, and as JSON in the columns that it suggests. The values are written as valid JSON, which
/// reads back the same.
pub fn sql_record(data: &[u8]) {
    unpack(data);
    let mut inference = Inference::new();
    inference.add(data);
    let columns = inference.columns();
    let read = |json: &[u8]| {
        let mut row = vec![Datum::Null; columns.len()];
        read::record(json, &columns, &mut row, read::Reading::default()).map(|()| row)
    };
    let Ok(row) = read(data) else {
        let is_object = serde_json::from_slice::<serde_json::Value>(data).is_ok_and(|value| value.is_object());
        return assert!(
            !is_object || read::record(data, &[], &mut [], read::Reading::default()).is_ok(),
            "valid JSON is refused"
        );
    };
    let mut json = Vec::new();
    write::object(&row, &columns, &mut json);
    serde_json::from_slice::<serde::de::IgnoredAny>(&json).expect("results are JSON");
    assert_eq!(read(&json), Ok(row));
}

/// Compiles a text without a cluster. Its topics have only the columns that it declares.
pub(crate) fn declared(text: &str, mode: Mode) -> Result<Query, Error> {
    let compile = || {
        let mut sources = Vec::new();
        loop {
            match bind(text, mode, sources.clone())? {
                Bound::Plan(plan) => return Ok(Query { plan: plan.into(), registry: None }),
                Bound::Needs(table) => sources.push(Source::new(table).map_err(|refusal| refusal.in_text(text))?),
            }
        }
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, compile);
        let thread = thread.map_err(|error| Error::new(ErrorKind::Failed, error.to_string()))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
