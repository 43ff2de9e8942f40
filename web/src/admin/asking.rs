//! Takes values from a request, and asks brokers with a deadline.

use std::time::Duration;

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Admin, Error, ErrorCode, Security};
use http::StatusCode;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::call::Call;
use crate::failure::Failure;

/// Deadline of a read. A broker waits 5 s for another one that hangs, and then answers without it.
pub(super) const READ_MAX: Duration = Duration::from_secs(7);

impl Call {
    pub(super) fn admin(&self) -> Result<Admin, Failure> {
        Ok(self.client()?.admin())
    }

    pub(super) fn security(&self) -> Result<Security, Failure> {
        Ok(self.client()?.security())
    }

    pub(super) fn is_dry_run(&self) -> Result<bool, Failure> {
        self.query.flag("dry_run")
    }

    /// Refuses an empty value of these parameters, such as a script's variable that was not set.
    pub(super) fn has_no_empty(&self, parameters: &[&str]) -> Result<(), Failure> {
        match parameters.iter().find(|name| self.query.all(name).any(str::is_empty)) {
            Some(name) => Err(Failure::invalid(format!("the parameter `{name}` is empty; give a name"))),
            None => Ok(()),
        }
    }

    /// Refuses a body other than `{}`. Whoever writes `dry_run` there must not get the change.
    pub(crate) async fn has_no_body(&self) -> Result<(), Failure> {
        match self.json::<Map<String, Value>>().await?.keys().next() {
            Some(field) => Err(Failure::invalid(format!("unknown field `{field}`; this route takes no body"))),
            None => Ok(()),
        }
    }

    /// Checks a permission before the route's first call to a broker. That call may need a lesser one, so a dry run
    /// would pass where the change fails, and a denial would name a permission that does not help.
    pub(super) fn needs(&self, operation: Operation, resource: &Resource) -> Result<(), Failure> {
        Ok(self.visitor.check(operation, resource)?)
    }

    /// Returns the operations that the visitor may perform on `resource`.
    pub(super) fn allowed(&self, resource: &Resource) -> Vec<Operation> {
        use Operation::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};

        let needed_by_routes = [Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
        needed_by_routes.into_iter().filter(|it| it.applies_to(resource) && self.visitor.may(*it, resource)).collect()
    }
}

/// Waits for a call of a `GET` route, for [`READ_MAX`] at most. A timeout invites the caller to repeat it.
pub(crate) async fn read<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
    let failure = match tokio::time::timeout(READ_MAX, call).await {
        Ok(Err(error)) if error.code() == ErrorCode::TimedOut => error.into(),
        Ok(answer) => return Ok(answer?),
        Err(_) => Failure::new(
            ErrorCode::TimedOut,
            format!("the brokers did not answer in {READ_MAX:?}; try again, or look at the cluster's health"),
        ),
    };
    Err(failure.with_status(StatusCode::SERVICE_UNAVAILABLE))
}

/// Returns the result of a call that an answer can do without. If it has failed, says so in `missing`.
pub(super) fn if_known<T>(what: &str, result: Result<T, Failure>, missing: &mut Vec<String>) -> Option<T> {
    result.map_err(|failure| missing.push(format!("{what} are missing: {}", failure.message()))).ok()
}

/// Reads a field that may be left out, but not be null.
pub(super) fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// Refuses an empty list in a body, which would otherwise change nothing, or everything.
pub(super) fn not_empty<T>(field: &str, list: &[T]) -> Result<(), Failure> {
    if list.is_empty() { Err(Failure::invalid(format!("`{field}` is empty; name at least one"))) } else { Ok(()) }
}

/// A broker's id or a partition's number. gRPC's calls give negative ones other meanings.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "i64")]
pub(super) struct Id(pub(super) i32);

impl TryFrom<i64> for Id {
    type Error = String;

    fn try_from(number: i64) -> Result<Self, String> {
        let id = i32::try_from(number).ok().filter(|id| *id >= 0);
        id.map(Self).ok_or_else(|| format!("{number} is not a number from 0 to {}", i32::MAX))
    }
}

impl std::str::FromStr for Id {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse::<i64>().map_err(|error| error.to_string())?.try_into()
    }
}
