//! The body of a fuzz target.

use bytes::Bytes;
use flowstone_protocol::{Error, pb};
use prost::Message;
use tonic::{Code, Status};

use crate::{ErrorStatus, STATUS_NAME_BYTES_MAX};

/// Tests decoding of the details that a server may send with a status.
pub fn status_details(data: &[u8]) {
    let _ = Error::from_status(&Status::with_details(Code::Internal, "", Bytes::copy_from_slice(data)));
    if let Ok(detail) = pb::ErrorDetail::decode(data) {
        let error = Error::from_detail(&detail);
        let told = Error::from_status(&error.to_status());
        // Texts that are too long for a status are cut.
        if data.len() <= STATUS_NAME_BYTES_MAX {
            assert_eq!(told, Some(error));
        } else {
            assert_eq!(told.map(|told| (told.code, told.kind)), Some((error.code, error.kind)));
        }
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::ErrorCode;

    use super::*;

    #[test]
    fn details_with_any_changed_byte_are_read_or_refused() {
        let error = Error::new(ErrorCode::UnknownTopic, "no such topic").with_topic("orders");
        for details in [error.to_detail().encode_to_vec(), error.to_status().details().to_vec()] {
            for (place, byte) in (0..details.len()).flat_map(|place| (0..=u8::MAX).map(move |byte| (place, byte))) {
                let mut changed = details.clone();
                changed[place] = byte;
                status_details(&changed);
            }
        }
    }
}
