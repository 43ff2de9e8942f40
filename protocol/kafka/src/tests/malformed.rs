//! Tests of malformed Kafka messages. Decoding one must fail, and may allocate memory only in proportion to its size.

use bytes::{BufMut, Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::random::{Random, Source};
use super::received;
use crate::api::all_apis;
use crate::messages::*;
use crate::{
    ApiKey, DecodeError, DecodeReason, EncodeReason, FrameLengthError, Request, RequestError, Response,
    decode_response, encode_request, encode_response, frame_length, parse_request,
};

/// Maximum size of a random field value, in bytes. It keeps messages short, because the tests truncate each message at
/// every byte.
const BYTES_MAX: usize = 20;

fn parse<R: Request>(frame: Bytes) -> Result<R, RequestError> {
    Ok(parse_request(frame)?.1.decode()?)
}

fn damage<Q: Request + Random, S: Response + Random>(seed: u64, version: i16) {
    let request = Q::random(&mut Source::new(seed, version, BYTES_MAX));
    let request = received(encode_request(version, 1, Some(&"client".into()), &request).expect("valid"));
    let response = S::random(&mut Source::new(seed, version, BYTES_MAX));
    let response = received(encode_response(version, 1, &response).expect("valid"));

    for length in 0..request.len() {
        assert!(parse::<Q>(request.slice(..length)).is_err(), "{} bytes of {:?}", length, request);
    }
    for length in 0..response.len() {
        assert!(decode_response::<S>(version, response.slice(..length)).is_err(), "{} of {:?}", length, response);
    }

    // The result may be an error or a value, but not a panic.
    let mut rng = StdRng::seed_from_u64(seed);
    for _ in 0..20 {
        // Changes bytes after the API key, so that the request still calls this API, or is refused for its version.
        let mut changed = BytesMut::from(&*request);
        let at = rng.random_range(2..changed.len());
        changed[at] = rng.random();
        let _ = parse::<Q>(changed.freeze());
        let mut changed = BytesMut::from(&*response);
        let at = rng.random_range(0..changed.len());
        changed[at] = rng.random();
        let _ = decode_response::<S>(version, changed.freeze());

        let mut random = BytesMut::from(&request[..8]);
        random.extend((0..rng.random_range(0..200)).map(|_| rng.random::<u8>() >> rng.random_range(0..8)));
        let random = random.freeze();
        let _ = parse::<Q>(random.clone());
        let _ = decode_response::<S>(version, random);
    }
}

macro_rules! damage_all {
    ($(
        $key:literal $name:ident($request:ident, $response:ident)
            $first:literal - $last:literal $(flexible $flexible:literal +)?;
    )*) => {
        fn damage_all(seed: u64) {
            $(for version in ApiKey::$name.versions() {
                damage::<$request, $response>(seed, version);
            })*
        }
    };
}

all_apis!(damage_all);

#[test]
fn cut_and_damaged_frames_of_every_message_are_errors() {
    for seed in 0..3 {
        damage_all(seed);
    }
}

/// Builds a Kafka `Metadata` request: a header without a client id, followed by `message` as the body.
fn metadata(version: i16, message: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_i16(ApiKey::Metadata.key());
    frame.put_i16(version);
    frame.put_i32(1);
    frame.put_i16(-1);
    if ApiKey::Metadata.is_flexible(version) {
        frame.put_u8(0);
    }
    frame.put_slice(message);
    frame.freeze()
}

#[track_caller]
fn check_metadata(version: i16, message: &[u8], field: &'static str, reason: DecodeReason) {
    let error = parse::<MetadataRequest>(metadata(version, message)).expect_err("malformed");
    assert_eq!(error, RequestError::Malformed(DecodeError { field, reason }));
}

#[test]
fn malformed_fields_are_named_with_the_reason() {
    let topics = "MetadataRequest.topics";
    let name = "MetadataRequestTopic.name";
    // An array with a claimed length of 2^31 elements, in both encodings.
    check_metadata(1, &[0x7f, 0xff, 0xff, 0xff], topics, DecodeReason::LongArray(i32::MAX as usize));
    check_metadata(9, &[0xff, 0xff, 0xff, 0xff, 0x0f], topics, DecodeReason::LongArray(u32::MAX as usize - 1));
    check_metadata(1, &[0x80, 0, 0, 0], topics, DecodeReason::NegativeLength(i32::MIN));
    check_metadata(9, &[0xff, 0xff, 0xff, 0xff, 0x10], topics, DecodeReason::LongNumber);
    check_metadata(0, &[0xff, 0xff, 0xff, 0xff], topics, DecodeReason::Null);
    check_metadata(1, &[0, 0, 0, 1, 0, 5, b'a'], name, DecodeReason::Truncated);
    check_metadata(1, &[0, 0, 0, 1, 0xff, 0xff], name, DecodeReason::Null);
    check_metadata(9, &[2, 0x82, 0x80, 2, 0], name, DecodeReason::LongString(1 << 15 | 1));
    let not_text = String::from_utf8(vec![0xff]).expect_err("not UTF-8").utf8_error();
    check_metadata(1, &[0, 0, 0, 1, 0, 1, 0xff], name, DecodeReason::NotText(not_text));
    check_metadata(9, &[0, 1, 0, 0, 1, 0, 9], "tagged fields", DecodeReason::Truncated);
}

#[test]
fn message_that_grows_more_than_eight_times_is_refused() {
    // A topic name of one byte takes three bytes in the frame, but many more in memory.
    let frame = |topics: i32| {
        let mut message = BytesMut::new();
        message.put_i32(topics);
        (0..topics).for_each(|_| message.put_slice(b"\0\x01a"));
        metadata(1, &message)
    };
    assert_eq!(parse::<MetadataRequest>(frame(1000)).expect("small").topics.map(|topics| topics.len()), Some(1000));
    let error = parse::<MetadataRequest>(frame(100_000)).expect_err("large");
    let reason = DecodeReason::TooLarge;
    assert_eq!(error, RequestError::Malformed(DecodeError { field: "MetadataRequest.topics", reason }));
}

#[test]
fn many_arrays_share_the_limit_of_their_message() {
    // Each array of names is small enough. All of them are not.
    let keys = Some(vec!["a".into(); 1000]);
    let resource = DescribeConfigsResource { configuration_keys: keys, ..Default::default() };
    let request = DescribeConfigsRequest { resources: vec![resource; 100], ..Default::default() };
    let frame = received(encode_request(1, 1, None, &request).expect("valid"));
    let error = parse::<DescribeConfigsRequest>(frame).expect_err("large");
    let (field, reason) = ("DescribeConfigsResource.configuration_keys", DecodeReason::TooLarge);
    assert_eq!(error, RequestError::Malformed(DecodeError { field, reason }));
}

#[test]
fn unknown_tags_are_skipped() {
    // Unknown tagged fields in the header and after the message: tag 5 with 3 bytes, tag 300 without bytes.
    let tags = [2, 5, 3, 1, 2, 3, 0xac, 2, 0];
    let mut frame = BytesMut::new();
    frame.put_slice(&[0, 12, 0, 4, 0, 0, 0, 1, 0xff, 0xff]);
    frame.put_slice(&tags);
    frame.put_slice(&[2, b'g', 0, 0, 0, 7, 2, b'm', 0]);
    frame.put_slice(&tags);
    let expected =
        HeartbeatRequest { group_id: "g".into(), generation_id: 7, member_id: "m".into(), group_instance_id: None };
    assert_eq!(parse::<HeartbeatRequest>(frame.freeze()), Ok(expected));
}

#[test]
fn known_tag_with_wrong_length_is_an_error() {
    // `finalized_features_epoch`, tag 1, has 8 bytes.
    for (length, value) in [(9, &[0; 9][..]), (7, &[0; 8])] {
        let mut frame = BytesMut::new();
        frame.put_slice(&[0, 0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 1, 1, length]);
        frame.put_slice(value);
        let error = decode_response::<ApiVersionsResponse>(3, frame.freeze()).expect_err("malformed");
        assert_eq!(error, DecodeError { field: "tagged fields", reason: DecodeReason::TagLength(1) });
    }
}

#[test]
fn unknown_apis_and_versions_are_not_malformed() {
    let frame = |key: i16, version: i16, rest: &'static [u8]| {
        let mut frame = BytesMut::new();
        frame.put_i16(key);
        frame.put_i16(version);
        frame.put_i32(77);
        frame.put_slice(rest);
        parse_request(frame.freeze()).expect_err("unknown")
    };
    let client_id = Some("me".into());
    let unknown = RequestError::UnknownApi { key: 999, version: 1, client_id: client_id.clone() };
    assert_eq!(frame(999, 1, b"\0\x02me"), unknown);
    assert_eq!(frame(-1, -1, b""), RequestError::UnknownApi { key: -1, version: -1, client_id: None });
    for version in [-1, 5, i16::MAX] {
        let error = frame(18, version, b"\0\x02me");
        let RequestError::UnknownVersion(header) = error else { panic!("{error}") };
        assert_eq!((header.api, header.version, header.correlation_id), (ApiKey::ApiVersions, version, 77));
        assert_eq!(header.client_id, client_id);
    }
    assert!(matches!(frame(18, 0, b"\0\x02m"), RequestError::Malformed(_)));
}

#[test]
fn frame_length_refuses_other_protocols_and_long_frames() {
    let max = 100 << 20;
    assert_eq!(frame_length([0, 0, 1, 0], max), Ok(256));
    assert_eq!(frame_length([6, 0x40, 0, 0], max), Ok(max));
    let claimed = FrameLengthError::TooLong { length: i32::MAX as usize, max };
    assert_eq!(frame_length([0x7f, 0xff, 0xff, 0xff], max), Err(claimed));
    assert_eq!(frame_length([0xff; 4], max), Err(FrameLengthError::Negative(-1)));
    assert_eq!(frame_length([0x16, 3, 1, 2], max), Err(FrameLengthError::Tls));
    assert_eq!(frame_length(*b"GET ", max), Err(FrameLengthError::Http));
}

#[test]
fn message_that_its_version_cannot_express_is_an_error() {
    let all_topics = MetadataRequest { topics: None, ..Default::default() };
    assert!(encode_request(1, 1, None, &all_topics).is_ok());
    let error = encode_request(0, 1, None, &all_topics).expect_err("version 0 has no null");
    assert_eq!((error.field, error.reason), ("MetadataRequest.topics", EncodeReason::Null(0)));

    let long = HeartbeatRequest { group_id: "g".repeat(1 << 15).into(), ..Default::default() };
    for version in [0, 4] {
        let error = encode_request(version, 1, None, &long).expect_err("strings have 32767 bytes at most");
        assert_eq!((error.field, error.reason), ("HeartbeatRequest.group_id", EncodeReason::TooLong(1 << 15)));
    }

    let error = encode_response(9, 1, &HeartbeatResponse::default()).expect_err("no such version");
    assert_eq!(error.reason, EncodeReason::UnsupportedVersion(9));
}
