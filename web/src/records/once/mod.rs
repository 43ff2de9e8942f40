//! What recognizes a repeated request: its `Idempotency-Key`, and a fingerprint of its records.
//!
//! A topic's key index finds an earlier append to a key, since its last record has the header [`MARK_HEADER`]. Any other
//! request is recognized by its partitions, as a [`Request`].

mod fingerprint;
mod remembered;

use std::hash::Hasher;

use axum::body::Body;
use flowstone_client::internal::Request;
use flowstone_notation::record_json::Parsed;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use siphasher::sip128::{Hasher128, SipHasher24};

pub(super) use self::remembered::{Remembered, Results};
use crate::failure::Failure;
use crate::headers::single;

/// Name of the record header that has a request's [`Once::mark`].
pub(super) const MARK_HEADER: &str = "flowstone-request";
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const IDEMPOTENCY_SCOPE: HeaderName = HeaderName::from_static("idempotency-scope");

/// Who recognizes a repetition of a request. The answer says so, in the header `Idempotency-Scope`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    Cluster,
    Broker,
    None,
}

/// A request with an `Idempotency-Key`. Its hashes are stored, so brokers of all releases must compute the same ones.
#[derive(Clone, Debug)]
pub(super) struct Once {
    user: String,
    text: String,
    fingerprint: u64,
}

impl Scope {
    /// Returns whether a request has an `Idempotency-Key`.
    pub(crate) fn is_asked_for(request: &HeaderMap) -> bool {
        request.contains_key(IDEMPOTENCY_KEY)
    }

    /// Adds the header, unless the response has it.
    pub(crate) fn tell(self, response: &mut Response<Body>) {
        let name = match self {
            Self::Cluster => "cluster",
            Self::Broker => "broker",
            Self::None => "none",
        };
        response.headers_mut().entry(IDEMPOTENCY_SCOPE).or_insert(HeaderValue::from_static(name));
    }
}

impl Once {
    /// Returns `None` if the request has no `Idempotency-Key`.
    pub(super) fn of(user: &str, request: &HeaderMap, records: &[Parsed]) -> Result<Option<Self>, Failure> {
        let Some(text) = single(request, &IDEMPOTENCY_KEY)? else { return Ok(None) };
        Ok(Some(Self { user: user.to_owned(), text: text.to_owned(), fingerprint: fingerprint::of(records) }))
    }

    /// Hashes the user, the `Idempotency-Key` and `more`.
    pub(super) fn id(&self, more: &[&[u8]]) -> [u8; 16] {
        let mut hasher = SipHasher24::new();
        [self.user.as_bytes(), self.text.as_bytes()].iter().chain(more).for_each(|part| add(&mut hasher, part));
        hasher.finish128().as_bytes()
    }

    /// Returns what partitions know the request by.
    pub(super) fn request(&self) -> Request {
        Request { id: u128::from_be_bytes(self.id(&[])) as u64, fingerprint: self.fingerprint }
    }

    /// Returns the value of [`MARK_HEADER`]: the hash of user and `Idempotency-Key`, a dot, and the fingerprint.
    pub(super) fn mark(&self) -> String {
        format!("{:032x}.{:016x}", u128::from_be_bytes(self.id(&[])), self.fingerprint)
    }
}

/// Returns whether two marks are of the same user and `Idempotency-Key`.
pub(super) fn has_same_key(mark: &[u8], other: &[u8]) -> bool {
    mark.split(|byte| *byte == b'.').next() == other.split(|byte| *byte == b'.').next()
}

/// Returns the refusal of a request whose `Idempotency-Key` was used for other records. `earlier` says where those are.
pub(super) fn reused(earlier: &str) -> Failure {
    let message = format!(
        "this `Idempotency-Key` was used for the records {earlier}; this request has other records or another route, so \
         nothing was written now: repeat a request unchanged, and give each new change a key of its own"
    );
    Failure::invalid(message).with_status(StatusCode::UNPROCESSABLE_ENTITY)
}

/// Adds bytes with their length. `Hash` of a slice would differ between architectures.
fn add(hasher: &mut SipHasher24, part: &[u8]) {
    hasher.write(&(part.len() as u64).to_le_bytes());
    hasher.write(part);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_hashes_never_change() {
        let record = Parsed { value: Some(r#"{"a":[1,"x"]}"#.into()), timestamp: Some(7), ..Parsed::default() };
        let once = Once { user: "User:ann".into(), text: "p-17".into(), fingerprint: fingerprint::of(&[record]) };
        assert_eq!(once.mark(), "0666d6eb2aa0eb364f6b57a32bb099dd.2197a6db54cb2705");
        let (id, epoch) = once.request().as_producer();
        assert_eq!((id.get(), epoch.get()), (0x4f6b_57a3_2bb0_99dd, -30921));
    }
}
