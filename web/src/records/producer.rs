//! The producer that all requests of one visitor share.

use flowstone_client::{Error, Producer};

use super::body::DELIVERY_TIMEOUT;
use crate::clients::Connected;

const BUFFER_BYTES_MIN: usize = 64 << 20;

pub(super) async fn producer(connected: &Connected, request_bytes: usize) -> Result<&Producer, Error> {
    let build = || {
        // A record's size is estimated generously, so it may exceed that of the body. The topic's limit decides.
        let record_bytes = request_bytes.saturating_mul(2).min(1 << 30);
        let builder = connected
            .client
            .producer()
            .record_bytes_max(record_bytes)
            .buffer_bytes(BUFFER_BYTES_MIN.max(2 * record_bytes));
        // A request is in memory already, so pacing it would only split its batches.
        builder.paced(false).delivery_timeout(DELIVERY_TIMEOUT).build()
    };
    connected.producer.0.get_or_try_init(build).await
}
