//! The route that accepts, releases, rejects and renews jobs by their receipts.

use flowstone_client::ErrorCode;
use flowstone_client::queue::{Outcome, Receipt, Settled};
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::{JOBS_MAX, open};
use crate::call::Call;
use crate::failure::Failure;
use crate::records::delay;
use crate::response::json;
use crate::route::Answer;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settlements {
    jobs: Vec<Settlement>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settlement {
    receipt: String,
    outcome: Verb,
    delay: Option<String>,
    reason: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verb {
    Accept,
    Release,
    Reject,
    Renew,
    GiveBack,
}

impl Verb {
    fn result(self) -> &'static str {
        match self {
            Self::Accept => "accepted",
            Self::Release => "released",
            Self::Reject => "rejected",
            Self::Renew => "renewed",
            Self::GiveBack => "given_back",
        }
    }
}

impl Settlement {
    fn parse(&self) -> Result<(Receipt, Outcome), String> {
        let receipt = self.receipt.parse().map_err(|error: flowstone_client::Error| error.message().to_owned())?;
        let outcome = match (self.outcome, &self.delay, &self.reason) {
            (Verb::Accept, None, None) => Outcome::Accept,
            (Verb::Release, None, None) => Outcome::Release,
            (Verb::Release, Some(text), None) => Outcome::ReleaseAfter(delay::parse(text)?),
            (Verb::Reject, None, reason) => Outcome::Reject(reason.clone().unwrap_or_default()),
            (Verb::Renew, None, None) => Outcome::Renew,
            (Verb::GiveBack, None, None) => Outcome::GiveBack,
            _ => return Err("only `release` takes a `delay`, and only `reject` takes a `reason`".to_owned()),
        };
        Ok((receipt, outcome))
    }
}

pub(super) async fn settle(call: Call) -> Answer {
    let queue = open(&call)?;
    let Settlements { jobs } = call.json().await?;
    if !(1..=JOBS_MAX).contains(&jobs.len()) {
        return Err(Failure::invalid(format!("`jobs` takes 1 to {JOBS_MAX} receipts with their outcomes")));
    }
    let parse = |(index, job): (usize, &Settlement)| {
        job.parse().map_err(|why| Failure::invalid(format!("jobs[{index}]: {why}; nothing was settled")))
    };
    let settlements = jobs.iter().enumerate().map(parse).collect::<Result<Vec<_>, _>>()?;
    let (mut results, mut first_failure) = (Vec::new(), None);
    for (job, settled) in jobs.iter().zip(queue.settle(&settlements).await?) {
        let failure = match settled {
            Ok(Settled::Done) => {
                results.push(json!({"receipt": job.receipt, "result": job.outcome.result()}));
                continue;
            }
            Ok(refusal) => lock_lost(matches!(refusal, Settled::AlreadyFinished)),
            Err(error) => error.into(),
        };
        results.push(json!({"receipt": job.receipt, "error": failure.to_json()}));
        first_failure.get_or_insert(failure);
    }
    Ok(match first_failure {
        None => json(StatusCode::OK, &json!({"results": results})),
        Some(failure) => {
            let body = json!({"error": failure.to_json(), "results": results});
            failure.respond_with(&body)
        }
    })
}

/// A finished job is a failure too: only the caller knows whether it has sent this receipt before.
fn lock_lost(is_finished: bool) -> Failure {
    let message = if is_finished {
        "the job is already finished, by an earlier request with this receipt or after its lock was lost"
    } else {
        "the receipt no longer has the job's lock, so the job is delivered again; settle or renew within `lock_ms`"
    };
    Failure::new(ErrorCode::LockLost, message).with("is_finished", is_finished)
}
