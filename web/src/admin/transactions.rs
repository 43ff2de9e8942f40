//! Lists and describes transactions, and aborts open ones.

use flowstone_client::security::Resource;
use flowstone_client::{ErrorCode, TransactionState, TransactionSummary};
use flowstone_notation::moment::parse_span;
use serde_json::{Value, json};

use super::answers::{done, ok};
use super::asking::read;
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

impl Listed for TransactionSummary {
    const SORTS: &'static [&'static str] = &["transactional_id", "started_at"];

    fn name(&self) -> String {
        self.transactional_id.clone()
    }

    fn figure(&self, _sort: &str) -> Option<u64> {
        self.started_at?.try_into().ok()
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let (listing, only_open) = (Listing::of::<TransactionSummary>(&call.query)?, call.query.flag("open")?);
    let hanging = call.query.text("hanging")?.map(parse_span).transpose();
    let hanging = hanging.map_err(|why| Failure::invalid(format!("the parameter `hanging` is not valid: {why}")))?;
    let mut found = read(call.admin()?.survey_transactions(hanging)).await?;
    found.items.retain(|it| !only_open || it.started_at.is_some());
    let page = listing.page(found.items, found.missing)?;
    ok(&page.map(|it| with_allowed(&call, &it.transactional_id, json!(it))).allowing(call.allowed(&Resource::Cluster)))
}

pub(super) async fn describe(call: Call) -> Answer {
    let id = call.name("transaction");
    let described = read(call.admin()?.describe_transaction(id)).await?;
    ok(&with_allowed(&call, id, json!(described)))
}

fn with_allowed(call: &Call, id: &str, mut transaction: Value) -> Value {
    transaction["allowed"] = json!(call.allowed(&Resource::transactional_id(id)));
    transaction
}

pub(super) async fn abort(call: Call) -> Answer {
    call.has_no_body().await?;
    let (admin, id, dry_run) = (call.admin()?, call.name("transaction"), call.is_dry_run()?);
    super::spaces::needs_cluster_or_space(&call).await?;
    if dry_run {
        let state = admin.describe_transaction(id).await?.summary.state;
        if !matches!(state, TransactionState::Ongoing | TransactionState::PrepareAbort) {
            let message = format!("no transaction of `{id}` is open, so there is nothing to abort");
            return Err(Failure::new(ErrorCode::InvalidTransactionState, message));
        }
    } else {
        admin.abort_transaction(id).await?;
    }
    done(id, "aborted", dry_run)
}
