//! Messages about a connection: the supported APIs, and login.

use super::*;

messages! {
    /// Requests the APIs and versions that the broker supports. Usually the first request of a connection.
    ApiVersionsRequest {
        [3+] client_software_name: ByteString,
        [3+] client_software_version: ByteString,
    }

    ApiVersionsResponse {
        [0+]        error_code: ErrorCode,
        [0+]        api_keys: Vec<ApiVersion>,
        [1+]        throttle_time_ms: i32,
        [tag 0, 3+] supported_features: Vec<SupportedFeatureKey>,
        [tag 1, 3+] finalized_features_epoch: i64 = -1,
        [tag 2, 3+] finalized_features: Vec<FinalizedFeatureKey>,
        [tag 3, 3+] zk_migration_ready: bool,
    }

    ApiVersion {
        [0+] api_key: i16,
        [0+] min_version: i16,
        [0+] max_version: i16,
    }

    SupportedFeatureKey {
        [3+] name: ByteString,
        [3+] min_version: i16,
        [3+] max_version: i16,
    }

    FinalizedFeatureKey {
        [3+] name: ByteString,
        [3+] max_version_level: i16,
        [3+] min_version_level: i16,
    }

    /// Selects the SASL mechanism for the login.
    SaslHandshakeRequest {
        [0+] mechanism: ByteString,
    }

    SaslHandshakeResponse {
        [0+] error_code: ErrorCode,
        [0+] mechanisms: Vec<ByteString>,
    }

    /// Sends the client's next message of the SASL mechanism.
    SaslAuthenticateRequest {
        [0+] auth_bytes: Bytes,
    }

    SaslAuthenticateResponse {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] auth_bytes: Bytes,
        [1+] session_lifetime_ms: i64,
    }
}
