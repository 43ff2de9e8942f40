//! Puts the schemas of a source before its first steps.

use std::rc::Rc;

use crate::engine::{Code, Decoder, Scope};
use crate::plan::Plan;
use crate::registry::{Role, Wire};

/// Returns the plain form of the value that the current record corrects.
pub(super) fn plain_earlier(
    scope: &Scope,
    wire: Option<&Wire>,
    earlier: Option<Vec<u8>>,
) -> Result<Option<Vec<u8>>, String> {
    let (Some(wire), Some(origin)) = (wire, &scope.origin) else { return Ok(earlier) };
    let (_, plain) = wire.read((None, earlier.as_deref()), &mut origin.records.headers(origin.index))?;
    Ok(plain)
}

/// Makes the decoders of sources with schemas get plain records. It comes last, because `Table::shuffle` moves a
/// decoder behind a shuffle, where records are plain already.
pub(super) fn wrap_decoders(plan: &Plan, code: &mut Code) {
    for wire in &plan.catalog.wires {
        let Role::Source(input, index) = wire.role else { continue };
        let (wire, decoders) = (wire.clone(), code.decoders_of(input));
        let plain_decoder = decoders.remove(index);
        let decoder: Decoder = Box::new(move |scope, raw| {
            let headers = scope.headers();
            let header_count = headers.len();
            let mut record = match raw.plain(&wire, headers) {
                Ok(record) => record,
                Err(reason) => return scope.reject(reason),
            };
            let kept = (record.headers.len() < header_count).then(|| Rc::new(std::mem::take(&mut record.headers)));
            let before = std::mem::replace(&mut scope.own_headers, kept);
            let result = plain_decoder(scope, record.raw());
            scope.own_headers = before;
            result
        });
        decoders.insert(index, decoder);
    }
}
