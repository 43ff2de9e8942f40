//! Handles the Kafka requests `DescribeUserScramCredentials` and `AlterUserScramCredentials`.
//!
//! In Kafka, a user exists only as a set of SCRAM keys. These handlers therefore create a user when its first key is
//! set, and do not list users without keys. Removing a user's last key does not remove the user's roles.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytestring::ByteString;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::security::{alter_principals, list_principals};
use flowstone_coordination::access::{ITERATIONS_MAX, ITERATIONS_MIN};
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult, ScramCredentialUpsertion,
};
use flowstone_protocol::pb;
use flowstone_security::scram::{Hash, Keys};

use crate::admin::items::{ITEMS_MAX, Items};
use crate::admin::refusal::{Refusal, error_fields, permitted};
use crate::call::Call;

const USER: &str = "User:";
/// Timeout for altering passwords, since the request carries none. It equals the Java client's default.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maps each user that has SCRAM credentials to the mechanism and iteration count of each credential.
type Users = BTreeMap<ByteString, Vec<CredentialInfo>>;

/// Sets or removes a user's credential for one SCRAM mechanism.
enum Change {
    /// Removes the user's credential for one SCRAM mechanism, given by its number in Kafka's protocol.
    Remove(i8),
    Set(ScramCredentialUpsertion),
}

pub(in crate::admin) async fn describe(
    call: &Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let result = users(call).await;
    let (error_code, error_message) = error_fields(call, &result);
    let Ok(mut users) = result else {
        return DescribeUserScramCredentialsResponse { error_code, error_message, ..Default::default() };
    };
    // How often each user is named. Like null, an empty list stands for all users.
    let mut named = BTreeMap::<ByteString, usize>::new();
    if request.users.as_ref().is_some_and(|users| users.len() > ITEMS_MAX) {
        call.log_refusal(&format!("a request describes at most {ITEMS_MAX} users; the others get no result"));
    }
    for user in request.users.into_iter().flatten().take(ITEMS_MAX) {
        *named.entry(user.name).or_default() += 1;
    }
    if named.is_empty() {
        named.extend(users.keys().map(|user| (user.clone(), 1)));
    }
    let results = named.into_iter().map(|(user, count)| {
        let result = match count {
            1 => users.remove(&user).ok_or_else(|| {
                Refusal::new(
                    ErrorCode::RESOURCE_NOT_FOUND,
                    "Attempt to describe a user credential that does not exist: the user has no password",
                )
            }),
            _ => Err(Refusal::new(ErrorCode::DUPLICATE_RESOURCE, "named twice in the request; name it once")),
        };
        let (error_code, error_message) = error_fields(call, &result);
        DescribeUserScramCredentialsResult {
            user,
            error_code,
            error_message,
            credential_infos: result.unwrap_or_default(),
        }
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

async fn users(call: &Call) -> Result<Users, Refusal> {
    let listed = list_principals(&call.node, &call.caller, pb::ListPrincipalsRequest::default()).await?;
    let users = listed.principals.iter().filter(|user| !user.keys.is_empty()).filter_map(|user| {
        let keys = user.keys.iter();
        let keys =
            keys.map(|key| CredentialInfo { mechanism: key.hash() as i8, iterations: key.iterations.cast_signed() });
        Some((user.principal.strip_prefix(USER)?.into(), keys.collect()))
    });
    Ok(users.collect())
}

/// Handles `AlterUserScramCredentials`. All changes of one user are applied together. A failure for one user does not
/// affect the other users.
pub(in crate::admin) async fn alter(
    call: &Call,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut by_user = HashMap::<ByteString, Vec<Change>>::new();
    let removed = request.deletions.into_iter().map(|asked| (asked.name, Change::Remove(asked.mechanism)));
    for (user, change) in removed.chain(request.upsertions.into_iter().map(|key| (key.name.clone(), Change::Set(key))))
    {
        by_user.entry(user).or_default().push(change);
    }
    let known = match permitted(call, Operation::Alter, Resource::Cluster) {
        Ok(()) => users(call).await,
        Err(denied) => Err(denied),
    };
    let items = Items::new(by_user.into_iter()).provided(known.as_ref().map(drop).map_err(Refusal::clone));
    let known = &known.unwrap_or_default();
    let results = items.run(TIMEOUT, |user, changes| async move {
        let changes = vec![to_change(&user, changes, known)?];
        call.audited(alter_principals(&call.node, &call.caller, pb::AlterPrincipalsRequest { changes })).await?;
        Ok(())
    });
    let results = results.await.into_iter().map(|(user, result)| {
        let (error_code, error_message) = error_fields(call, &result);
        AlterUserScramCredentialsResult { user, error_code, error_message }
    });
    AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

fn to_change(user: &ByteString, changes: Vec<Change>, known: &Users) -> Result<pb::PrincipalChange, Refusal> {
    if user.is_empty() {
        return Err(Refusal::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, "the user's name is empty; name the user"));
    }
    let mut wanted = pb::PrincipalChange { principal: format!("{USER}{user}"), ..Default::default() };
    let mut seen = Vec::new();
    for change in changes {
        let (Change::Remove(mechanism) | Change::Set(ScramCredentialUpsertion { mechanism, .. })) = change;
        let (hash, number) = hash_of(mechanism)?;
        if seen.contains(&mechanism) {
            let text = format!("the user's key for {} is changed twice; change it once", hash.mechanism());
            return Err(Refusal::new(ErrorCode::DUPLICATE_RESOURCE, text));
        }
        seen.push(mechanism);
        match change {
            Change::Set(key) => wanted.set_keys.push(to_key(hash, number, &key)?),
            Change::Remove(_)
                if known.get(user).is_some_and(|keys| keys.iter().any(|key| key.mechanism == mechanism)) =>
            {
                wanted.remove_keys.push(number.into());
            }
            Change::Remove(_) => {
                let text =
                    format!("Attempt to delete a user credential that does not exist: no key for {}", hash.mechanism());
                return Err(Refusal::new(ErrorCode::RESOURCE_NOT_FOUND, text));
            }
        }
    }
    Ok(wanted)
}

/// Returns the hash function of a SCRAM mechanism, both as a `Hash` and as a protobuf value. `mechanism` is the
/// mechanism's number in Kafka's protocol.
fn hash_of(mechanism: i8) -> Result<(Hash, pb::ScramHash), Refusal> {
    match pb::ScramHash::try_from(i32::from(mechanism)) {
        Ok(number @ pb::ScramHash::Sha256) => Ok((Hash::Sha256, number)),
        Ok(number @ pb::ScramHash::Sha512) => Ok((Hash::Sha512, number)),
        _ => {
            let text = format!("unknown SCRAM mechanism {mechanism}; use SCRAM-SHA-256 or SCRAM-SHA-512");
            Err(Refusal::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, text))
        }
    }
}

/// Derives SCRAM's stored key and server key from the salted password that a client sent. The salted password itself is
/// not stored, because anyone who read it could log in.
fn to_key(hash: Hash, number: pb::ScramHash, sent: &ScramCredentialUpsertion) -> Result<pb::ScramKey, Refusal> {
    let iterations = u32::try_from(sent.iterations).unwrap_or_default();
    if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
        let how = if iterations < ITERATIONS_MIN { "few" } else { "many" };
        let text = format!("Too {how} iterations; use {ITERATIONS_MIN} to {ITERATIONS_MAX}");
        return Err(Refusal::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, text));
    }
    let keys = Keys::from_salted_password(hash, &sent.salted_password, &sent.salt, iterations)
        .map_err(|error| Refusal::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, error.to_string()))?;
    Ok(pb::ScramKey {
        hash: number.into(),
        salt: keys.salt.into(),
        iterations,
        stored_key: keys.stored_key.into(),
        server_key: keys.server_key.into(),
    })
}
