//! Runs a job for each of many topics, in rounds whose calls share few requests.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;

use crate::connection::bundles::bundling;

/// Maximum number of jobs in a round.
const JOBS_MAX: usize = 256;
/// After a round below the first time the next has twice the jobs, and after one above the second half of them.
const QUICK: Duration = Duration::from_millis(500);
const SLOW: Duration = Duration::from_secs(2);

/// Returns the results of `jobs` in their order. A round begins only when its first result is asked for, and no job runs
/// while a result is returned. So a caller can stop at a failure.
///
/// A round has at least `first` jobs, and more only while rounds are quick. Otherwise calls would time out behind each
/// other under a quota, or in large topics.
pub fn in_rounds<'a, T: Send + 'a>(jobs: Vec<BoxFuture<'a, T>>, first: usize) -> BoxStream<'a, T> {
    assert!(first > 0, "a round needs a job");
    let rounds = stream::unfold((jobs.into_iter(), first), move |(mut jobs, count)| {
        let round = (jobs.len() > 0).then(|| join_all(jobs.by_ref().take(count)));
        async move {
            let began = Instant::now();
            let results = bundling(round?).await;
            Some((stream::iter(results), (jobs, next_count(count, began.elapsed()).max(first))))
        }
        .boxed()
    });
    rounds.flatten().boxed()
}

fn next_count(count: usize, took: Duration) -> usize {
    if took < QUICK {
        (2 * count).min(JOBS_MAX)
    } else if took > SLOW {
        count.div_ceil(2)
    } else {
        count
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[test]
    fn rounds_grow_only_while_they_are_quick() {
        let after = |count, millis| next_count(count, Duration::from_millis(millis));
        assert_eq!([after(8, 10), after(200, 10), after(8, 900), after(8, 3000), after(1, 3000)], [16, 256, 8, 4, 1]);
    }

    #[tokio::test]
    async fn no_job_of_a_later_round_begins_before_its_result_is_asked_for() {
        let begun = &AtomicUsize::new(0);
        let jobs = Vec::from_iter((0..9).map(|_| async move { begun.fetch_add(1, Relaxed) }.boxed()));
        let mut results = in_rounds(jobs, 2);
        assert_eq!((results.next().await, results.next().await, begun.load(Relaxed)), (Some(0), Some(1), 2));
        assert_eq!(results.collect::<Vec<_>>().await, Vec::from_iter(2..9));
    }
}
