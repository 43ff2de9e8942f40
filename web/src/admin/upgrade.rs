//! Shows, holds and finishes an upgrade.

use super::answers::ok;
use super::asking::read;
use crate::call::Call;
use crate::route::Answer;

pub(super) async fn describe(call: Call) -> Answer {
    ok(&read(call.admin()?.describe_upgrade()).await?)
}

pub(super) async fn hold(call: Call) -> Answer {
    call.has_no_body().await?;
    ok(&call.admin()?.hold_upgrade().await?)
}

pub(super) async fn resume(call: Call) -> Answer {
    call.has_no_body().await?;
    ok(&call.admin()?.resume_upgrade().await?)
}

pub(super) async fn finish(call: Call) -> Answer {
    call.has_no_body().await?;
    ok(&call.admin()?.finish_upgrade(call.is_dry_run()?).await?)
}
