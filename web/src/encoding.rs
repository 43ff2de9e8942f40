//! Inflates the bodies of requests, and limits the memory of bodies that the broker's listener does not count.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use flate2::bufread::MultiGzDecoder;
use flowstone_client::ErrorCode;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::failure::Failure;

/// Size up to which a body is inflated on the request's thread, and without a reservation.
pub(crate) const SMALL_BYTES_MAX: usize = 64 << 10;
const SPACE_BYTES_MIN: usize = 256 << 20;
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Memory for inflated bodies, and for those of requests that go on after their connection is closed. A permit is 1 KiB.
pub(crate) struct BodySpace(Arc<Semaphore>);

impl BodySpace {
    pub(crate) fn new(request_bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(2 * kib(request_bytes.max(SPACE_BYTES_MIN / 2)))))
    }

    /// Waits a little for free memory.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Failure> {
        let permits = Arc::clone(&self.0).acquire_many_owned(kib(bytes) as u32);
        tokio::time::timeout(WAIT_MAX, permits).await.ok().and_then(Result::ok).ok_or_else(|| {
            Failure::new(ErrorCode::Overloaded, "the bodies of other requests use all the memory for them; try again")
        })
    }
}

/// Returns the number of permits that cover `bytes`.
pub(crate) fn kib(bytes: usize) -> usize {
    bytes.min(u32::MAX as usize) / 1024 + 1
}

/// Returns whether the body is compressed with gzip. Refuses any other `Content-Encoding`.
pub(crate) fn is_gzip(headers: &HeaderMap) -> Result<bool, Failure> {
    let lists = headers.get_all(header::CONTENT_ENCODING).iter().map(|list| list.as_bytes().to_ascii_lowercase());
    let lists = lists.collect::<Vec<_>>().join(&b',');
    let names = lists.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    match names.filter(|name| !matches!(*name, b"" | b"identity")).collect::<Vec<_>>()[..] {
        [] => Ok(false),
        [b"gzip" | b"x-gzip"] => Ok(true),
        _ => {
            let name = lists.escape_ascii();
            let message = format!("the `Content-Encoding` `{name}` is not supported; use `gzip`, or none");
            let failure = Failure::invalid(message).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE);
            Err(failure.with_header(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip")))
        }
    }
}

/// Inflates all members of a gzip file. Returns `None` as soon as they have more than `bytes_max` bytes.
pub(crate) fn inflate(compressed: &[u8], bytes_max: usize) -> Result<Option<Vec<u8>>, Failure> {
    let mut inflated = Vec::new();
    MultiGzDecoder::new(compressed).take(bytes_max as u64 + 1).read_to_end(&mut inflated).map_err(|error| {
        Failure::invalid(format!("the body is not valid gzip, as its `Content-Encoding` says it is: {error}"))
    })?;
    inflated.shrink_to_fit();
    Ok((inflated.len() <= bytes_max).then_some(inflated))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use futures::FutureExt;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).expect("in memory");
        encoder.finish().expect("in memory")
    }

    #[test]
    fn only_one_gzip_is_accepted() {
        let of = |values: &[&'static str]| {
            let headers = values.iter().map(|value| (header::CONTENT_ENCODING, HeaderValue::from_static(value)));
            is_gzip(&headers.collect()).ok()
        };
        assert_eq!([of(&[]), of(&[""]), of(&["Identity"])], [Some(false); 3]);
        assert_eq!([of(&["GZip"]), of(&["x-gzip"]), of(&["identity, gzip"])], [Some(true); 3]);
        assert_eq!([of(&["zstd"]), of(&["gzip, br"]), of(&["gzip", "gzip"])], [None; 3]);
    }

    #[test]
    fn every_member_counts_against_the_limit() {
        let two = [gzip(b"one "), gzip(b"two")].concat();
        assert_eq!(inflate(&two, 7).expect("valid").as_deref(), Some(&b"one two"[..]));
        assert_eq!(inflate(&two, 6).expect("valid"), None);
    }

    #[test]
    fn damaged_gzip_never_gives_other_bytes() {
        let text = b"paid 5, paid 7, paid 5, paid 7";
        let whole = gzip(text);
        assert!(inflate(&[&whole[..], b"more"].concat(), 100).is_err());
        for at in 0..whole.len() {
            assert!(inflate(&whole[..at], 100).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut damaged = whole.clone();
                damaged[at] ^= 1 << bit;
                assert!(inflate(&damaged, 100).ok().flatten().is_none_or(|it| it == text), "bit {bit} of {at}");
            }
        }
    }

    #[tokio::test]
    async fn full_space_gives_nothing_until_a_body_is_dropped() {
        let space = BodySpace::new(1 << 30);
        let held = [space.reserve(1 << 30).await.expect("free"), space.reserve(1 << 30).await.expect("free")];
        assert!(space.reserve(0).now_or_never().is_none());
        drop(held);
        assert!(space.reserve(0).await.is_ok());
    }
}
