//! Stubs for the SASL, ACL, quota and SCRAM APIs, which the broker does not implement.
//!
//! SASL and ACL requests are answered as by a Kafka broker with security disabled. Listing quotas or credentials
//! returns an empty list, because an error would break admin consoles. Changes are refused, so that nobody relies on a
//! rule that is not enforced.

use bytestring::ByteString;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    AclCreationResult, AlterClientQuotasRequest, AlterClientQuotasResponse, AlterClientQuotasResult,
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    CreateAclsRequest, CreateAclsResponse, DeleteAclsFilterResult, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult,
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use super::items::ITEMS_MAX;
use crate::kafka::call::Call;

const NO_LOGIN: &str = "the broker has no login; connect with `security.protocol=PLAINTEXT`";
const NO_ACLS: &str = "the broker has no access rules";
const NO_QUOTAS: &str = "the broker has no quotas";
const NO_USERS: &str = "the broker has no users";

pub(super) async fn sasl_handshake(call: &Call, _request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    tracing::debug!(caller = %call.caller, client = %call.client_id, "a client tries to log in, but {NO_LOGIN}");
    SaslHandshakeResponse { error_code: ErrorCode::ILLEGAL_SASL_STATE, mechanisms: Vec::new() }
}

pub(super) async fn sasl_authenticate(_call: &Call, _request: SaslAuthenticateRequest) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        error_code: ErrorCode::ILLEGAL_SASL_STATE,
        error_message: Some(NO_LOGIN.into()),
        ..Default::default()
    }
}

pub(super) async fn describe_acls(_call: &Call, _request: DescribeAclsRequest) -> DescribeAclsResponse {
    DescribeAclsResponse {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(NO_ACLS.into()),
        ..Default::default()
    }
}

pub(super) async fn create_acls(_call: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let refused = AclCreationResult { error_code: ErrorCode::SECURITY_DISABLED, error_message: Some(NO_ACLS.into()) };
    CreateAclsResponse { results: vec![refused; request.creations.len().min(ITEMS_MAX)], ..Default::default() }
}

pub(super) async fn delete_acls(_call: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let refused = DeleteAclsFilterResult {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(NO_ACLS.into()),
        matching_acls: Vec::new(),
    };
    DeleteAclsResponse { filter_results: vec![refused; request.filters.len().min(ITEMS_MAX)], ..Default::default() }
}

pub(super) async fn describe_quotas(
    _call: &Call,
    _request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse { entries: Some(Vec::new()), ..Default::default() }
}

pub(super) async fn alter_quotas(_call: &Call, request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let entries = request.entries.into_iter().take(ITEMS_MAX).map(|asked| AlterClientQuotasResult {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(NO_QUOTAS.into()),
        entity: asked.entity,
    });
    AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
}

pub(super) async fn describe_passwords(
    _call: &Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = distinct(request.users.into_iter().flatten().map(|user| user.name));
    let results = users.into_iter().map(|user| DescribeUserScramCredentialsResult {
        user,
        error_code: ErrorCode::RESOURCE_NOT_FOUND,
        error_message: Some(NO_USERS.into()),
        credential_infos: Vec::new(),
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

pub(super) async fn alter_passwords(
    _call: &Call,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deleted = request.deletions.into_iter().map(|user| user.name);
    let users = distinct(deleted.chain(request.upsertions.into_iter().map(|user| user.name)));
    let results = users.into_iter().map(|user| AlterUserScramCredentialsResult {
        user,
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(NO_USERS.into()),
    });
    AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

/// Returns the first `ITEMS_MAX` user names, sorted and without duplicates.
fn distinct(users: impl Iterator<Item = ByteString>) -> Vec<ByteString> {
    let mut users: Vec<ByteString> = users.take(ITEMS_MAX).collect();
    users.sort_unstable();
    users.dedup();
    users
}
