//! Parses the records in the body of an HTTP request.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::parse::{HeaderBudget, Origin, Parsed, parse_line, parse_object};
use super::parts::parts;

/// The form of a body. Parsing it checks the syntax, and takes no memory.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    #[serde(rename = "records")]
    _records: Vec<IgnoredAny>,
}

/// Parses the object `{"records": [...]}`, one record at a time.
///
/// # Errors
/// A text that describes the mistake and says where it is.
pub fn parse_list(object: &[u8]) -> Result<impl Iterator<Item = Result<Parsed, String>>, String> {
    serde_json::from_slice::<List>(object)
        .map_err(|error| format!("{error}; write {{\"records\":[{{\"value\":...}}]}}"))?;
    // The object has one member, whose name has no bracket.
    let array = &object[memchr::memchr(b'[', object).unwrap_or_default()..];
    let mut budget = HeaderBudget::of(object);
    let records = parts(array).enumerate();
    Ok(records
        .map(move |(index, json)| record(json, &mut budget).map_err(|error| format!("records[{index}]: {error}"))))
}

/// Parses one record from each line that is not blank. An error is a text that names the line and the mistake.
pub fn parse_lines(body: &[u8]) -> impl Iterator<Item = Result<Parsed, String>> {
    let ends = memchr::memchr_iter(b'\n', body).chain([body.len()]);
    let lines = ends.scan(0, move |start, end| Some(&body[std::mem::replace(start, end + 1)..end]));
    let lines = lines.zip(1_usize..).filter(|(line, _)| !line.trim_ascii().is_empty());
    let mut budget = HeaderBudget::of(body);
    lines.map(move |(line, number)| {
        parse_line(line, Origin::Request, &mut budget)
            .and_then(Parsed::with_required_value)
            .map_err(|error| format!("line {number}: {error}"))
    })
}

fn record(json: &[u8], budget: &mut HeaderBudget) -> Result<Parsed, String> {
    if !json.starts_with(b"{") {
        return Err("expected an object, as in {\"value\":\"text\"}".to_owned());
    }
    parse_object(json, Origin::Request, budget)?.with_required_value()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn list(body: &[u8]) -> Result<Vec<Parsed>, String> {
        parse_list(body)?.collect()
    }

    #[test]
    fn json_values_keep_their_text() {
        for (value, stored) in [
            (
                r#"{"json":{"id": 7331451071417548801, "total":249.90}}"#,
                r#"{"id": 7331451071417548801, "total":249.90}"#,
            ),
            (r#"{"json":"text"}"#, r#""text""#),
            (r#"{"json":null}"#, "null"),
            (r#"{"json":{"base64":"eA=="}}"#, r#"{"base64":"eA=="}"#),
            (r#"{"json":1,"more":2}"#, r#"{"json":1,"more":2}"#),
        ] {
            let records = list(format!("{{\n\"records\": [\n{{\"value\":{value}}} ]}}").as_bytes()).expect(value);
            assert_eq!(records[0].value.as_deref(), Some(stored.as_bytes()));
        }
        let of_command = crate::record_json::parse(br#"{"value":{"json":1}}"#).expect("valid");
        assert_eq!(of_command.value.as_deref(), Some(&br#"{"json":1}"#[..]));
    }

    #[test]
    fn partition_counts_unless_the_record_is_a_copy() {
        let lines = b"{\"value\":1,\"partition\":2}\r\n\n{\"value\":1,\"partition\":2,\"offset\":0}";
        let partitions: Vec<_> = parse_lines(lines).map(|record| record.expect("valid").partition).collect();
        assert_eq!(partitions, [Some(2), None]);
    }

    #[test]
    fn mistakes_are_named_with_their_place() {
        for (body, says) in [
            (r#"{"records":[{"value":1},]}"#, "line 1 column 25"),
            (r#"{"value":1}"#, "unknown field `value`"),
            (r#"{"records":[{"value":1},"x"]}"#, "records[1]: expected an object"),
            (r#"{"records":[{"key":"a"}]}"#, "records[0]: missing field `value`"),
            (r#"{"records":[{"value":1,"partition":-1}]}"#, "records[0]: `partition`"),
        ] {
            let error = list(body.as_bytes()).expect_err(body);
            assert!(error.contains(says), "{body}: {error}");
        }
        let error = parse_lines(b"{\"value\":1}\n\n{").find_map(Result::err).expect("a mistake");
        assert!(error.starts_with("line 3: "), "{error}");
    }

    #[test]
    fn headers_of_a_line_and_of_a_whole_body_have_a_limit() {
        // Each header takes 1 MiB.
        let record = |values| format!(r#"{{"value":1,"headers":{{"{}":{:?}}}}}"#, "a".repeat(1 << 20), vec![1; values]);
        let is_too_large = |error: String| error.ends_with(crate::record_json::HEADERS_TOO_LARGE);
        assert!(crate::record_json::parse(record(40).as_bytes()).is_err_and(is_too_large));

        let half = record(20);
        let lines = format!("{half}\n{half}");
        assert_eq!(Vec::from_iter(parse_lines(lines.as_bytes()).map(|it| it.is_err_and(is_too_large))), [false, true]);
        assert!(list(format!(r#"{{"records":[{half},{half}]}}"#).as_bytes()).is_err_and(is_too_large));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(2_000)
        })]

        #[test]
        fn damaged_list_is_refused_or_gives_every_record(edits in vec((0..200_usize, option::of(0..16_usize)), 1..4)) {
            let mut body = br#"{"records":[{"key":"[","value":{"json":[1,{"a":"\""}]}},{"value":null,"partition":1}]}"#.to_vec();
            for (at, byte) in edits {
                let at = at % body.len();
                match byte {
                    Some(byte) => body.insert(at, b"{}[]\",:\\ 1-.nx\0\xff"[byte]),
                    None => drop(body.remove(at)),
                }
            }
            if let Ok(records) = list(&body) {
                let json: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
                prop_assert_eq!(Some(records.len()), json["records"].as_array().map(Vec::len));
            }
        }
    }
}
