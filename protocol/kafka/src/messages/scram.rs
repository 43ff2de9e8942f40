//! Messages about passwords for SASL/SCRAM.

use super::*;

messages! {
    /// Lists users that have a password, without the passwords.
    DescribeUserScramCredentialsRequest {
        [0+] users: Option<Vec<DescribeScramUser>>,
    }

    DescribeScramUser {
        [0+] name: ByteString,
    }

    DescribeUserScramCredentialsResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] results: Vec<DescribeUserScramCredentialsResult>,
    }

    DescribeUserScramCredentialsResult {
        [0+] user: ByteString,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] credential_infos: Vec<CredentialInfo>,
    }

    CredentialInfo {
        [0+] mechanism: i8, // 1: SCRAM-SHA-256, 2: SCRAM-SHA-512
        [0+] iterations: i32,
    }

    /// Sets and deletes passwords.
    AlterUserScramCredentialsRequest {
        [0+] deletions: Vec<ScramCredentialDeletion>,
        [0+] upsertions: Vec<ScramCredentialUpsertion>,
    }

    ScramCredentialDeletion {
        [0+] name: ByteString,
        [0+] mechanism: i8,
    }

    ScramCredentialUpsertion {
        [0+] name: ByteString,
        [0+] mechanism: i8,
        [0+] iterations: i32,
        [0+] salt: Bytes,
        [0+] salted_password: Bytes,
    }

    AlterUserScramCredentialsResponse {
        [0+] throttle_time_ms: i32,
        [0+] results: Vec<AlterUserScramCredentialsResult>,
    }

    AlterUserScramCredentialsResult {
        [0+] user: ByteString,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }
}
