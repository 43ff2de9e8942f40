//! Decodes the requests of a `Produce` call. A large batch stays in its HTTP/2 frame until it is written to the log.

use bytes::buf::Chain;
use bytes::{Buf, Bytes};
use flowstone_protocol::pb;
use prost::Message;
use tonic::Status;

use super::stream_requests::{FromWire, HEAD_BYTES_MAX, StreamRequests};

/// The requests in the body of a `Produce` call.
pub(super) type ProduceRequests = StreamRequests<pb::ProduceRequest>;

impl FromWire for pb::ProduceRequest {
    fn from_wire(message: Chain<Bytes, Bytes>) -> Result<Self, Status> {
        let length = message.remaining();
        let mut request = Self::decode(message).map_err(|error| Status::internal(error.to_string()))?;
        // A request may consist mostly of unknown fields, but a shard counts only the batch against its memory limit.
        if length > HEAD_BYTES_MAX && request.batch.len() < length / 2 {
            request.batch = Bytes::copy_from_slice(&request.batch);
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use tonic::Code;
    use tonic::body::Body;

    use super::*;

    fn request(batch_bytes: usize) -> pb::ProduceRequest {
        let batch = (0..batch_bytes).map(|at| at as u8).collect::<Vec<u8>>().into();
        pb::ProduceRequest { request_id: 7, topic_id: vec![1; 16].into(), batch, ..Default::default() }
    }

    fn wire(requests: &[pb::ProduceRequest]) -> Bytes {
        let framed = |request: &pb::ProduceRequest| {
            [&[0][..], &(request.encoded_len() as u32).to_be_bytes(), &request.encode_to_vec()].concat()
        };
        requests.iter().flat_map(framed).collect()
    }

    fn decode(frames: impl IntoIterator<Item = Bytes>) -> Result<Vec<pb::ProduceRequest>, Code> {
        let frames = frames.into_iter().map(|frame| Ok::<_, Status>(http_body::Frame::data(frame)));
        let body = http_body_util::StreamBody::new(futures::stream::iter(frames.collect::<Vec<_>>()));
        let mut requests = ProduceRequests::new(Body::new(body), 1 << 20);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let next = || match requests.poll_next(&mut cx) {
            Poll::Ready(next) => next.map(|next| next.map_err(|status| status.code())),
            Poll::Pending => panic!("all frames are ready"),
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn requests_cut_into_any_frames_are_decoded() {
        let mut sent = [0, 1, 900, 1100, 20_000, 100_000, 5].map(request).to_vec();
        sent.push(pb::ProduceRequest::default());
        let wire = wire(&sent);
        for step in [1, 2, 3, 5, 7, 64, 1000, 16_384, 22_100, 65_536, wire.len()] {
            let frames = wire.chunks(step).map(|frame| wire.slice_ref(frame));
            assert_eq!(decode(frames).as_ref(), Ok(&sent), "in frames of {step} bytes");
        }
    }

    #[test]
    fn batch_stays_in_its_frame_only_if_it_fills_half_of_it() {
        let shares = |wire: Bytes, cut: usize| -> Vec<bool> {
            let decoded = decode([wire.slice(..cut), wire.slice(cut..)]).expect("requests");
            decoded.iter().map(|request| wire.as_ptr_range().contains(&request.batch.as_ptr())).collect()
        };
        let large = wire(&[request(100_000)]);
        assert_eq!(shares(large.clone(), 0), [true]);
        assert_eq!(shares(large.clone(), large.len() - 100_000), [true], "the other fields have their own frame");
        assert_eq!(shares(large, 50_000), [false]);
        let padded = pb::ProduceRequest { transactional_id: "x".repeat(100_000), ..request(70) };
        assert_eq!(shares(wire(&[padded]), 0), [false]);
        assert_eq!(shares(wire(&[request(20_000), request(100_000), request(10)]), 0), [false, true, false]);
    }

    #[test]
    fn bad_requests_are_refused_with_their_cause() {
        let refusal = |bytes: &'static [u8]| decode([Bytes::from_static(bytes)]).expect_err("refused");
        assert_eq!(refusal(&[0, 0, 0x10, 0, 1]), Code::OutOfRange);
        assert_eq!(refusal(&[1, 0, 0, 0, 0]), Code::Internal);
        assert_eq!(refusal(&[0, 0, 0, 0, 2, 0xff, 0xff]), Code::Internal);
        assert_eq!(refusal(&[0, 0, 0]), Code::Internal);
        assert_eq!(refusal(&[0, 0, 0, 0, 2, 8]), Code::Internal);
    }
}
