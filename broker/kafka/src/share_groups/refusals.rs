//! The checks with which requests for share groups begin, and the form of their errors.

use bytestring::ByteString;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::groups::calls::well_named;
use flowstone_broker_node::names::repeated;
use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::Error;

use crate::call::Call;
use crate::share::sessions::{Refusal, SessionKey};

/// Maximum length of a member's id, as in Kafka. Clients choose a UUID.
const MEMBER_BYTES_MAX: usize = 36;

/// The `error_code` and `error_message` of a response, or of a part of it. The default is success.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Refused {
    pub(crate) code: Code,
    pub(crate) message: Option<ByteString>,
}

impl Refused {
    pub(super) fn new(code: Code, message: impl Into<ByteString>) -> Self {
        Self { code, message: Some(message.into()) }
    }

    pub(super) fn invalid(message: &'static str) -> Self {
        Self::new(Code::INVALID_REQUEST, ByteString::from_static(message))
    }

    pub(super) fn of(call: &Call, error: Error) -> Self {
        Self::new(call.code(&error), error.message)
    }

    /// Like [`Self::of`], but a missing permission is one on a topic.
    pub(super) fn of_topic(call: &Call, error: Error) -> Self {
        Self::new(call.topic_code(&error), error.message)
    }

    pub(super) fn of_session(call: &Call, refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unknown => Self::new(Code::SHARE_SESSION_NOT_FOUND, "the share session has ended; open a new one"),
            Refusal::OtherEpoch { expected } => Self::new(
                Code::INVALID_SHARE_SESSION_EPOCH,
                format!("the share session's next epoch is {expected}; open a new session"),
            ),
            Refusal::Limit(why) => {
                call.log_refusal(why);
                Self::new(Code::SHARE_SESSION_LIMIT_REACHED, why)
            }
        }
    }
}

/// Checks that the caller may perform `operation` on this one.
pub(super) fn check_group(call: &Call, operation: Operation, group: &str) -> Result<(), Refused> {
    let permitted = call.check_early(operation, Resource::Group(repeated(group)));
    permitted.map_err(|error| Refused::new(Code::GROUP_AUTHORIZATION_FAILED, error.message))
}

pub(super) fn check_member(id: &str) -> Result<(), Refused> {
    if id.trim().is_empty() || id.len() > MEMBER_BYTES_MAX || id.contains(char::is_control) {
        return Err(Refused::invalid("a member id has 1 to 36 bytes, and no control characters; use a UUID"));
    }
    Ok(())
}

/// Checks the ids and the permission of a request to a share session, and returns the session's key.
pub(super) fn session_key(
    call: &Call,
    group: Option<&ByteString>,
    member: Option<&ByteString>,
) -> Result<SessionKey, Refused> {
    let group = group.ok_or_else(|| Refused::invalid("the group id is null; name the share group"))?;
    check_group(call, Operation::Read, group)?;
    let member = member.map_or("", |member| &**member);
    check_member(member)?;
    well_named(group).map_err(|error| Refused::new(Code::INVALID_REQUEST, error.message))?;
    Ok(SessionKey {
        principal: call.caller.principal().to_owned(),
        group: group.to_string(),
        member: member.to_owned(),
    })
}
