//! Tests that large fields of Kafka messages, such as record batches, share memory with the encoded message instead of
//! being copied.

use std::ops::Range;

use bytes::{Buf, Bytes};

use super::received;
use crate::messages::*;
use crate::{encode_request, encode_response, parse_request};

fn place(bytes: &[u8]) -> Range<usize> {
    let start = bytes.as_ptr() as usize;
    start..start + bytes.len()
}

fn produce(records: Bytes) -> ProduceRequest {
    ProduceRequest {
        topic_data: vec![TopicProduceData {
            name: "orders".into(),
            partition_data: vec![PartitionProduceData { index: 3, records: Some(records) }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

#[test]
fn decoded_strings_and_records_are_slices_of_the_frame() {
    let frame = received(encode_request(9, 1, None, &produce(vec![7; 5000].into())).expect("valid"));
    let inside = place(&frame);
    let request: ProduceRequest = parse_request(frame).expect("valid").1.decode().expect("valid");
    let topic = &request.topic_data[0];
    let records = topic.partition_data[0].records.as_ref().expect("5000 bytes");
    for part in [place(topic.name.as_bytes()), place(records)] {
        assert!(inside.start <= part.start && part.end <= inside.end);
    }
}

#[test]
fn encoded_records_are_parts_of_their_own() {
    let records = [Bytes::from(vec![1; 5000]), Bytes::from(vec![2; 10]), Bytes::from(vec![3; 1 << 20])];
    let response = FetchResponse {
        responses: vec![FetchableTopicResponse {
            partitions: records
                .iter()
                .map(|records| FetchablePartitionResponse { records: Some(records.clone()), ..Default::default() })
                .collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let frame = encode_response(12, 1, &response).expect("valid");
    let (length, parts) = (frame.remaining(), frame.clone().into_parts());
    assert_eq!(parts.iter().map(Bytes::len).sum::<usize>(), length);
    assert_eq!(parts.len(), 5);
    assert_eq!((place(&parts[1]), place(&parts[3])), (place(&records[0]), place(&records[2])));
}

#[test]
fn frame_sent_piece_by_piece_is_the_whole_frame() {
    let frame = encode_request(3, 1, None, &produce(vec![7; 5000].into())).expect("valid");
    let whole = frame.clone().copy_to_bytes(frame.remaining());
    for step in [1, 7, 4999, 5001, whole.len()] {
        let (mut frame, mut sent) = (frame.clone(), Vec::new());
        while frame.has_remaining() {
            let mut slices = [std::io::IoSlice::new(&[]); 8];
            let filled = frame.chunks_vectored(&mut slices);
            let before = sent.len();
            slices[..filled].iter().for_each(|slice| sent.extend_from_slice(slice));
            sent.truncate(before + step);
            let count = sent.len() - before;
            frame.advance(count);
        }
        assert_eq!(sent, whole);
    }
}
