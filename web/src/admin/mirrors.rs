//! Shows the mirrors that fill this cluster, and freezes topics.

use flowstone_client::ErrorCode;
use flowstone_client::mirror::Mirror;
use http::StatusCode;

use super::answers::{done, ok};
use super::asking::read;
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

impl Listed for Mirror {
    const SORTS: &'static [&'static str] = &["name", "synced_age_ms", "lag_offsets"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        if sort == "lag_offsets" { self.lag_offsets } else { Some(self.synced_age_ms) }
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let listing = Listing::of::<Mirror>(&call.query)?;
    ok(&listing.page(read(call.client()?.mirrors().list()).await?, Vec::new())?)
}

pub(super) async fn describe(call: Call) -> Answer {
    let name = call.name("mirror");
    let unknown = || {
        let message = format!("there is no mirror {name} with a topic that you may describe; `mirrors` lists them");
        Failure::new(ErrorCode::NotAMirror, message).with_status(StatusCode::NOT_FOUND)
    };
    ok(&read(call.client()?.mirrors().describe(name)).await?.ok_or_else(unknown)?)
}

pub(super) async fn freeze(call: Call) -> Answer {
    call.has_no_body().await?;
    let (topic, dry_run) = (call.name("topic"), call.is_dry_run()?);
    call.client()?.mirrors().freeze(&[topic.to_owned()], dry_run).await?;
    done(topic, "frozen", dry_run)
}

pub(super) async fn unfreeze(call: Call) -> Answer {
    call.has_no_body().await?;
    let (topic, dry_run) = (call.name("topic"), call.is_dry_run()?);
    call.client()?.mirrors().unfreeze(&[topic.to_owned()], dry_run).await?;
    done(topic, "unfrozen", dry_run)
}
