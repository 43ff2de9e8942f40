//! Lists the pipes, as their runners have reported them.

use flowstone_client::ErrorCode;
use flowstone_pipes::{Error, Status};

use super::answers::ok;
use super::asking::read;
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

impl Listed for Status {
    const SORTS: &'static [&'static str] = &["name", "held_bytes"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn figure(&self, _sort: &str) -> Option<u64> {
        self.held_bytes
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let (listing, client) = (Listing::of::<Status>(&call.query)?, call.client()?);
    let pipes = read(async { Ok(flowstone_pipes::list(&client).await) }).await??;
    ok(&listing.page(pipes, Vec::new())?)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Passing(_) => ErrorCode::Overloaded,
            Error::Denied(_) => ErrorCode::PermissionDenied,
            Error::Stop(_) => ErrorCode::Internal,
        };
        Failure::new(code, error.to_string())
    }
}
