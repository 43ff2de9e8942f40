//! JSON in these tests has `'` for `"`.

mod compatibility;
mod lenient;
mod limits;
mod parsing;
mod random;
mod records;
mod strings;

use crate::wire::Payload;
use crate::{Format, Referenced, Schema, Strictness};

const DRAFT_4: &str = "'$schema':'http://json-schema.org/draft-04/schema#'";
const DRAFT_2019: &str = "'$schema':'https://json-schema.org/draft/2019-09/schema'";
const DRAFT_2020: &str = "'$schema':'https://json-schema.org/draft/2020-12/schema'";

/// Also expands `@4`, `@2019` and `@2020` to `$schema`.
fn json(text: &str) -> String {
    text.replace("@4", DRAFT_4).replace("@2019", DRAFT_2019).replace("@2020", DRAFT_2020).replace('\'', "\"")
}

fn parse(text: &str, references: &[(&str, &str)], strictness: Strictness) -> Result<Schema, String> {
    let referenced: Vec<_> = references.iter().map(|it| Referenced { name: it.0.into(), text: json(it.1) }).collect();
    Schema::parse(Format::Json, &json(text), &referenced, strictness).map_err(|error| error.to_string())
}

fn schema(text: &str) -> Schema {
    parse(text, &[], Strictness::Strict).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn refusal(text: &str) -> String {
    parse(text, &[], Strictness::Strict).map(drop).expect_err(text)
}

/// Returns why the record fails, or nothing.
fn fault(schema: &Schema, record: &str) -> String {
    schema.check(Payload::new(json(record).as_bytes())).err().map(|error| error.to_string()).unwrap_or_default()
}
