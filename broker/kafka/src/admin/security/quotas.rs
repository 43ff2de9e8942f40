//! Handles Kafka's `DescribeClientQuotas` and `AlterClientQuotas` requests.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::time::Duration;

use bytestring::ByteString;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::security::{alter_quotas, list_quotas};
use flowstone_broker_node::names::repeated;
use flowstone_coordination::access::QuotaKey;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterClientQuotasResult, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, DescribedQuotas, QuotaEntity, QuotaFilter, QuotaOperation, QuotaValue,
};
use flowstone_protocol::pb;
use flowstone_protocol::quota_entity::{CLIENT_ID, IP, USER, from_parts, to_parts};

use crate::admin::items::Items;
use crate::admin::refusal::{Refusal, error_fields, permitted};
use crate::call::Call;

// Values of a filter's `match_type`.
const THIS_NAME: i8 = 0;
const THE_DEFAULT: i8 = 1;
const ANY_NAME: i8 = 2;

/// Timeout for altering quotas, since the request carries none. It equals the Java client's default.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Whom a quota applies to, as a Kafka request gives it: pairs of an entity type, such as `user`, and a name. A name of
/// `None` selects the default quota.
type Entity = Vec<(ByteString, Option<ByteString>)>;

pub(in crate::admin) async fn describe(
    call: &Call,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let result = selected(call, &request).await;
    let (error_code, error_message) = error_fields(call, &result);
    DescribeClientQuotasResponse { error_code, error_message, entries: result.ok(), ..Default::default() }
}

async fn selected(call: &Call, request: &DescribeClientQuotasRequest) -> Result<Vec<DescribedQuotas>, Refusal> {
    let stored = list_quotas(&call.node, &call.caller, pb::ListQuotasRequest { every_key: true }).await?.quotas;
    check_filters(&request.components)?;
    let mut by_entity = BTreeMap::<String, Vec<QuotaValue>>::new();
    for quota in stored {
        let value = quota.value.unwrap_or_default() as f64;
        by_entity.entry(quota.entity).or_default().push(QuotaValue { key: quota.key.into(), value });
    }
    let entries = by_entity.into_iter().filter_map(|(stored, values)| {
        let (entity, filters) = (to_entity(&stored), &request.components);
        // A strict request selects only entities that have no part without a filter.
        let is_selected = (!request.strict || filters.len() == entity.len())
            && filters.iter().all(|filter| entity.iter().any(|part| selects(filter, part)));
        is_selected.then_some(DescribedQuotas { entity, values })
    });
    Ok(entries.collect())
}

/// Rejects malformed filters in a `DescribeClientQuotas` request.
fn check_filters(filters: &[QuotaFilter]) -> Result<(), Refusal> {
    let mut seen = HashSet::new();
    for QuotaFilter { entity_type, match_type, r#match } in filters {
        if entity_type.is_empty() {
            return Err(Refusal::invalid_request("a filter has an empty entity type; use `user`, `client-id` or `ip`"));
        }
        if !matches!(&**entity_type, USER | CLIENT_ID | IP) {
            let text = format!("Unsupported entity type {}; use `user`, `client-id` or `ip`", repeated(entity_type));
            return Err(Refusal::new(ErrorCode::UNSUPPORTED_VERSION, text));
        }
        if !seen.insert(&**entity_type) {
            return Err(Refusal::invalid_request(format!("two filters have the type `{entity_type}`; send one")));
        }
        if !matches!((*match_type, r#match), (THIS_NAME, Some(_)) | (THE_DEFAULT | ANY_NAME, None)) {
            return Err(Refusal::invalid_request(
                "a filter needs match type 0 and a name, or match type 1 or 2 and no name",
            ));
        }
    }
    if seen.contains(IP) && seen.len() > 1 {
        return Err(Refusal::invalid_request("a filter for `ip` cannot be combined with others; send two requests"));
    }
    Ok(())
}

fn selects(filter: &QuotaFilter, entity: &QuotaEntity) -> bool {
    let address = |name: &Option<ByteString>| Some(name.as_ref()?.parse::<IpAddr>().ok()?.to_canonical());
    let is_same_address = || entity.entity_type == IP && address(&filter.r#match) == address(&entity.entity_name);
    filter.entity_type == entity.entity_type
        && (filter.match_type == ANY_NAME
            || filter.r#match == entity.entity_name
            || (address(&filter.r#match).is_some() && is_same_address()))
}

/// Converts the name under which a quota is stored, such as `User:billing`, to the parts of Kafka's entity.
fn to_entity(stored: &str) -> Vec<QuotaEntity> {
    let parts = to_parts(stored).into_iter();
    parts.map(|(kind, name)| QuotaEntity { entity_type: kind.into(), entity_name: name.map(Into::into) }).collect()
}

pub(in crate::admin) async fn alter(call: &Call, request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let validate_only = request.validate_only;
    let items = Items::new(request.entries.into_iter().map(|entry| {
        let entity: Entity = entry.entity.into_iter().map(|part| (part.entity_type, part.entity_name)).collect();
        (entity, entry.ops)
    }));
    let items = items.provided(permitted(call, Operation::AlterConfigs, Resource::Cluster));
    let results = items.run(TIMEOUT, |entity, changes| alter_one(call, entity, changes, validate_only)).await;
    let entries = results.into_iter().map(|(entity, result)| {
        let (error_code, error_message) = error_fields(call, &result);
        let parts = entity.into_iter().map(|(entity_type, entity_name)| QuotaEntity { entity_type, entity_name });
        AlterClientQuotasResult { error_code, error_message, entity: parts.collect() }
    });
    AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
}

async fn alter_one(
    call: &Call,
    entity: Entity,
    changes: Vec<QuotaOperation>,
    validate_only: bool,
) -> Result<(), Refusal> {
    let entity = stored_name(&entity)?;
    let mut keys = HashSet::new();
    let mut quotas = Vec::new();
    for change in &changes {
        let name = repeated(&change.key);
        if !keys.insert(name) {
            return Err(Refusal::invalid_request(format!("`{name}` is changed twice; change it once")));
        }
        let key = match QuotaKey::parse(name) {
            // As in Kafka, any key can be removed. Tools remove all of Kafka's keys to clear an entity.
            Err(_) if change.remove => continue,
            key => key?.as_str(),
        };
        let value = if change.remove { None } else { Some(limit(key, change.value)?) };
        quotas.push(pb::Quota { entity: entity.clone(), key: key.to_owned(), value });
    }
    if !quotas.is_empty() {
        call.audited(alter_quotas(&call.node, &call.caller, pb::AlterQuotasRequest { quotas, validate_only })).await?;
    }
    Ok(())
}

/// Converts a quota entity in a Kafka request to the name under which its quota is stored, such as `User:billing`.
fn stored_name(entity: &Entity) -> Result<String, Refusal> {
    let parts = Vec::from_iter(entity.iter().map(|(kind, name)| (&**kind, name.as_deref())));
    from_parts(&parts).map_err(Refusal::invalid_request)
}

/// Converts a quota value from Kafka's floating-point number to an integer. Fails unless the value is a whole number of
/// at least 1.
fn limit(key: &str, value: f64) -> Result<u64, Refusal> {
    if (1.0..=i64::MAX as f64).contains(&value) && value.fract() == 0.0 {
        return Ok(value as u64);
    }
    Err(Refusal::invalid_request(format!("`{key}` is {value}; give a whole number from 1 to {}", i64::MAX)))
}
