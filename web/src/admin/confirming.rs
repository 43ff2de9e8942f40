//! Refuses a change of settings that would delete records, unless the request accepts the loss.

use flowstone_client::RetentionLoss;
use http::StatusCode;

use crate::failure::Failure;

/// Fails with the `losses` if there are any.
pub(super) fn refuse(losses: &[RetentionLoss]) -> Result<(), Failure> {
    if losses.is_empty() {
        return Ok(());
    }
    let told = Vec::from_iter(losses.iter().map(|loss| loss.message.as_str())).join("; ");
    let message = format!("nothing was changed: {told}; send `\"accept_loss\": true` if that is meant");
    Err(Failure::invalid(message).with_status(StatusCode::CONFLICT))
}
