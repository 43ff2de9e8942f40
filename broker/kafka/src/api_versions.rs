//! `ApiVersions`: tells clients which APIs and versions they may use. Usually the first request of a connection.

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_kafka::messages::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use flowstone_kafka::{ApiKey, ErrorCode};

use super::call::Call;
use super::dispatch::is_served;

/// Kafka features that the broker can advertise in `ApiVersions`, as (name, level, required API). The broker advertises
/// a feature only if it serves the required API.
///
/// At level 2 or higher, the feature `transaction.version` means two things. A producer's first write to a partition
/// adds that partition to the transaction. Ending a transaction bumps the producer epoch.
///
/// At level 2 of `share.version`, share groups have dead letters.
const FEATURES: [(&str, i16, ApiKey); 3] = [
    ("group.version", 1, ApiKey::ConsumerGroupHeartbeat),
    ("share.version", 2, ApiKey::ShareFetch),
    ("transaction.version", 2, ApiKey::EndTxn),
];
/// Lowest supported level that `ApiVersions` responses advertise for each Kafka feature, such as `transaction.version`.
/// It is not 0, because clients that send `ApiVersions` requests below version 4 reject level 0.
const LEVEL_MIN: i16 = 1;

pub(super) fn api_versions(call: &Call, request: &ApiVersionsRequest) -> ApiVersionsResponse {
    tracing::debug!(
        caller = %call.caller,
        client = %call.client_id,
        software = %request.client_software_name,
        version = %request.client_software_version,
        "a client asks for the supported APIs"
    );
    let level = call.node.table.with(MetadataTable::feature_level);
    ApiVersionsResponse { finalized_features_epoch: i64::from(level), ..versions() }
}

/// Returns the response to an `ApiVersions` request whose version the broker does not know. The response lists the
/// supported versions, so that the client can ask again.
pub(super) fn unknown_version() -> ApiVersionsResponse {
    ApiVersionsResponse { error_code: ErrorCode::UNSUPPORTED_VERSION, ..versions() }
}

fn versions() -> ApiVersionsResponse {
    let api_keys = ApiKey::ALL.iter().copied().filter(|api| is_served(*api)).map(|api| {
        let versions = api.versions();
        // Librdkafka does not compress if a broker lacks version 0 of `Produce`. It never uses that version.
        let first = if api == ApiKey::Produce { 0 } else { *versions.start() };
        ApiVersion { api_key: api.key(), min_version: first, max_version: *versions.end() }
    });
    let features = || FEATURES.iter().filter(|(_, _, api)| is_served(*api));
    let supported = features().map(|(name, level, _)| SupportedFeatureKey {
        name: (*name).into(),
        min_version: LEVEL_MIN,
        max_version: *level,
    });
    let finalized = features().map(|(name, level, _)| FinalizedFeatureKey {
        name: (*name).into(),
        max_version_level: *level,
        min_version_level: *level,
    });
    ApiVersionsResponse {
        api_keys: api_keys.collect(),
        supported_features: supported.collect(),
        finalized_features_epoch: 0,
        finalized_features: finalized.collect(),
        ..ApiVersionsResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_of_produce_are_told_but_not_served() {
        let produce = versions().api_keys.into_iter().find(|it| it.api_key == 0).expect("listed");
        assert_eq!((produce.min_version, produce.max_version), (0, 13));
        assert!(!ApiKey::Produce.versions().contains(&2));
    }
}
