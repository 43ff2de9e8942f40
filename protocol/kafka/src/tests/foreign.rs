//! Round-trips messages through an independent implementation of Kafka's protocol. Versions that the other
//! implementation lacks are round-tripped through this crate alone.

use std::collections::HashSet;
use std::fmt::Debug;

use bytes::{Buf, Bytes, BytesMut};
use bytestring::ByteString;
use kafka_protocol::messages as foreign;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message};
use uuid::Uuid;

use super::random::{Random, Source};
use super::received;
use crate::api::all_apis;
use crate::messages::*;
use crate::{
    ApiKey, ErrorCode, Request, RequestHeader, Response, decode_response, encode_request, encode_response,
    parse_request,
};

const SEEDS: u64 = 12;
const BYTES_MAX: usize = 2000;
const CORRELATION_ID: i32 = 0x0102_0304;

fn check_request<R, F>(seed: u64, version: i16)
where
    R: Request + Random + Clone + Debug + PartialEq,
    F: Encodable + Decodable + HeaderVersion + Message + Debug,
{
    let request = R::random(&mut Source::new(seed, version, BYTES_MAX));
    let client_id = (!seed.is_multiple_of(3)).then(|| ByteString::from("client"));
    let frame = encode_request(version, CORRELATION_ID, client_id.as_ref(), &request).expect("valid in its version");
    let bytes = received(frame);

    let (header, body) = parse_request(bytes.clone()).expect("our header");
    let expected = RequestHeader { api: R::API, version, correlation_id: CORRELATION_ID, client_id: client_id.clone() };
    assert_eq!(header, expected);
    assert_eq!(body.decode::<R>().expect("our request"), request);

    if F::VERSIONS.min <= version && version <= F::VERSIONS.max {
        let mut rest = bytes.clone();
        let header = foreign::RequestHeader::decode(&mut rest, F::header_version(version)).expect("their header");
        assert_eq!((header.request_api_key, header.request_api_version), (R::API.key(), version));
        assert_eq!(header.correlation_id, CORRELATION_ID);
        assert_eq!(header.client_id.as_deref(), client_id.as_deref());
        check_message::<F>(&format!("{request:?}"), rest, version);
    }
}

fn check_response<R, F>(seed: u64, version: i16)
where
    R: Response + Random + Clone + Debug + PartialEq,
    F: Encodable + Decodable + HeaderVersion + Message + Debug,
{
    let response = R::random(&mut Source::new(seed, version, BYTES_MAX));
    let bytes = received(encode_response(version, CORRELATION_ID, &response).expect("valid in its version"));
    assert_eq!(decode_response::<R>(version, bytes.clone()), Ok((CORRELATION_ID, response.clone())));

    if F::VERSIONS.min <= version && version <= F::VERSIONS.max {
        let mut rest = bytes.clone();
        let header = foreign::ResponseHeader::decode(&mut rest, F::header_version(version)).expect("their header");
        assert_eq!(header.correlation_id, CORRELATION_ID);
        check_message::<F>(&format!("{response:?}"), rest, version);
    }
}

/// Checks that an independent implementation of Kafka's protocol decodes `bytes` to the same values as this crate, and
/// encodes those values to the same bytes. `ours` is this crate's `Debug` output of the message.
fn check_message<F: Encodable + Decodable + Debug>(ours: &str, bytes: Bytes, version: i16) {
    let mut rest = bytes.clone();
    let theirs = F::decode(&mut rest, version).expect("their message");
    assert!(!rest.has_remaining(), "{} bytes are left", rest.remaining());
    check_fields(&plain(ours), &plain(&format!("{theirs:?}")));
    let mut again = BytesMut::new();
    theirs.encode(&mut again, version).expect("their encoding");
    assert_eq!(again, bytes);
}

/// Compares a message's `Debug` output from this crate and from the other Kafka implementation. Both must have the same
/// values in the same order. A field that appears in only one output belongs to a version that the other side lacks,
/// and must have its default value.
fn check_fields(ours: &str, theirs: &str) {
    let (ours, theirs) = (fields(ours), fields(theirs));
    assert_eq!(without_extra(&ours, &theirs), without_extra(&theirs, &ours));
}

/// Splits the debug text of a value into field names and values.
fn fields(text: &str) -> Vec<(&str, &str)> {
    text.split(',').map(|field| field.rsplit_once(':').unwrap_or((field, ""))).collect()
}

/// Returns a filtered copy of `fields`, a list of (name, value) pairs. Drops a pair if its value is a default and the
/// list `other` has no field of that name.
fn without_extra<'a>(fields: &[(&'a str, &'a str)], other: &[(&str, &str)]) -> Vec<(&'a str, &'a str)> {
    let nil = Uuid::nil().to_string();
    let names: HashSet<&str> = other.iter().map(|(name, _)| *name).collect();
    let is_extra = |name: &str, value: &str| !names.contains(name) && ["", "0", "-1", "false", &nil].contains(&value);
    fields.iter().copied().filter(|(name, value)| !is_extra(name, value)).collect()
}

/// Reduces the `Debug` output of a value to field names and field values, so that two implementations of Kafka's
/// protocol can be compared. Removes type names, which differ between the implementations. Also removes the brackets
/// around arrays and the difference between null and empty, because the encoded bytes already show both.
fn plain(debug: &str) -> String {
    let mut plain = String::new();
    let mut rest = debug.replace(", unknown_tagged_fields: {}", "").replace("unknown_tagged_fields: {}", "");
    rest = rest.replace("_match:", "match:").replace("r#match:", "match:");
    let mut chars = rest.chars().peekable();
    let mut word = String::new();
    while let Some(char) = chars.next() {
        match char {
            '"' => {
                if word != "b" {
                    plain.push_str(&word);
                }
                word.clear();
                plain.push('"');
                while let Some(char) = chars.next() {
                    plain.push(char);
                    match char {
                        '\\' => plain.extend(chars.next()),
                        '"' => break,
                        _ => {}
                    }
                }
            }
            '(' | '{' => word.clear(),
            ')' | '}' | ' ' => {}
            _ if char.is_alphanumeric() || "_-.".contains(char) => word.push(char),
            _ => {
                plain.push_str(&word);
                word.clear();
                plain.push(char);
            }
        }
        if chars.peek().is_none() {
            plain.push_str(&word);
        }
    }
    plain.replace("None", "").replace("\"\"", "").replace(['[', ']'], "")
}

macro_rules! round_trips {
    ($(
        $key:literal $name:ident($request:ident, $response:ident)
            $first:literal - $last:literal $(flexible $flexible:literal +)?;
    )*) => {
        /// Checks one random request and response of each API and version.
        fn check_all(seed: u64) {
            $(for version in ApiKey::$name.versions() {
                check_request::<$request, foreign::$request>(seed, version);
                check_response::<$response, foreign::$response>(seed, version);
            })*
        }
    };
}

all_apis!(round_trips);

#[test]
fn every_message_and_version_survives_a_foreign_round_trip() {
    for seed in 0..SEEDS {
        check_all(seed);
    }
}

#[test]
fn consumer_protocol_is_the_foreign_one() {
    for (seed, version) in (0..40).zip((0..=CONSUMER_PROTOCOL_VERSION).cycle()) {
        let subscription = ConsumerProtocolSubscription::random(&mut Source::new(seed, version, BYTES_MAX));
        let mut bytes = subscription.encode(version).expect("short names");
        assert_eq!(ConsumerProtocolSubscription::decode(bytes.clone()), Ok(subscription.clone()));
        assert_eq!(bytes.get_i16(), version);
        check_message::<foreign::ConsumerProtocolSubscription>(&format!("{subscription:?}"), bytes, version);

        let assignment = ConsumerProtocolAssignment::random(&mut Source::new(seed, version, BYTES_MAX));
        let mut bytes = assignment.encode(version).expect("short names");
        assert_eq!(ConsumerProtocolAssignment::decode(bytes.clone()), Ok(assignment.clone()));
        assert_eq!(bytes.get_i16(), version);
        check_message::<foreign::ConsumerProtocolAssignment>(&format!("{assignment:?}"), bytes, version);
    }
}

#[test]
fn error_codes_have_the_foreign_names() {
    for code in i16::MIN..=i16::MAX {
        let Some(theirs) = kafka_protocol::ResponseError::try_from_code(code) else { continue };
        let Some(ours) = ErrorCode(code).name() else { continue };
        assert_eq!(format!("{theirs:?}").to_lowercase(), ours.replace('_', "").to_lowercase(), "{code}");
    }
}
