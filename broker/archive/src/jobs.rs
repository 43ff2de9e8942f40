//! [`Jobs`]: long work on the controller, which a client follows by repeating its request.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Maximum number of running jobs with the same method. So lists cannot keep a restore from starting.
const RUNNING_MAX: usize = 16;
/// Maximum number of results that are kept for repeated requests, and for how long.
const RESULTS_MAX: usize = 64;
const RESULT_KEPT: Duration = Duration::from_secs(10 * 60);
/// Time for which a request waits for the result, before it is answered with the progress. After a second, a client
/// would report that the broker does not answer.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Takes the progress of a job.
pub(crate) type Reporter = Arc<dyn Fn(pb::Progress) + Send + Sync>;

#[derive(Clone, Debug)]
pub(crate) enum Stage {
    Running(pb::Progress),
    /// The encoded response, and when the job ended.
    Ended(Result<Bytes, Error>, Instant),
}

#[derive(Debug)]
struct Job {
    method: &'static str,
    /// The whole request, which contains its id.
    request: Bytes,
    stage: watch::Receiver<Stage>,
}

impl Job {
    fn ended_at(&self) -> Option<Instant> {
        match *self.stage.borrow() {
            Stage::Running(_) => None,
            Stage::Ended(_, at) => Some(at),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Jobs(Mutex<VecDeque<Job>>);

impl Jobs {
    /// Returns the stage of the job for this request, after a short wait for its end. If there is no such job, spawns
    /// the future of `start`.
    pub(crate) async fn follow(
        &self,
        method: &'static str,
        request: Bytes,
        start: impl FnOnce(Reporter) -> BoxFuture<'static, Result<Bytes, Error>>,
    ) -> Result<Stage, Error> {
        let mut watched = self.find_or_start(method, &request, start)?;
        drop(tokio::time::timeout(WAIT_MAX, watched.wait_for(|stage| matches!(stage, Stage::Ended(..)))).await);
        let stage = watched.borrow().clone();
        if matches!(&stage, Stage::Ended(Err(error), _) if error.is_retriable()) {
            // The client's next request is another attempt.
            self.0.lock().retain(|job| !job.stage.same_channel(&watched));
        }
        Ok(stage)
    }

    fn find_or_start(
        &self,
        method: &'static str,
        request: &Bytes,
        start: impl FnOnce(Reporter) -> BoxFuture<'static, Result<Bytes, Error>>,
    ) -> Result<watch::Receiver<Stage>, Error> {
        let mut jobs = self.0.lock();
        jobs.retain(|job| job.ended_at().is_none_or(|at| at.elapsed() < RESULT_KEPT));
        if let Some(job) = jobs.iter().find(|job| job.method == method && job.request == *request) {
            return Ok(job.stage.clone());
        }
        if jobs.iter().filter(|job| job.method == method && job.ended_at().is_none()).count() >= RUNNING_MAX {
            let text =
                format!("{RUNNING_MAX} such requests to the archive are in progress; try again when one has ended");
            return Err(Error::new(ErrorCode::Overloaded, text));
        }
        let ended: Vec<_> = jobs.iter().enumerate().filter_map(|(at, job)| Some((job.ended_at()?, at))).collect();
        if let Some(&(_, oldest)) = ended.iter().min().filter(|_| ended.len() >= RESULTS_MAX) {
            jobs.remove(oldest);
        }
        let waiting = pb::Progress { step: "waiting for the archive".to_owned(), ..pb::Progress::default() };
        let (sender, stage) = watch::channel(Stage::Running(waiting));
        let reported = sender.clone();
        let work = start(Arc::new(move |progress| {
            reported.send_modify(|stage| {
                if let Stage::Running(latest) = stage {
                    *latest = progress;
                }
            });
        }));
        tokio::spawn(async move {
            let result = work.await;
            sender.send_replace(Stage::Ended(result, Instant::now()));
        });
        jobs.push_back(Job { method, request: request.clone(), stage: stage.clone() });
        Ok(stage)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{pending, ready};

    use super::*;

    async fn result(
        jobs: &Jobs,
        request: &'static str,
        of: Result<&'static str, ErrorCode>,
    ) -> Result<Bytes, ErrorCode> {
        let result = of.map(Bytes::from).map_err(|code| Error::new(code, ""));
        match jobs.follow("a", request.into(), |_| Box::pin(ready(result))).await.expect("room") {
            Stage::Ended(result, _) => result.map_err(|error| error.code),
            Stage::Running(_) => panic!("the job is ready at once"),
        }
    }

    #[tokio::test]
    async fn repeated_request_gets_the_first_result_unless_that_may_be_retried() {
        let jobs = Jobs::default();
        assert_eq!(result(&jobs, "1", Err(ErrorCode::StorageFailed)).await, Err(ErrorCode::StorageFailed));
        assert_eq!(result(&jobs, "1", Ok("first")).await, Ok("first".into()));
        assert_eq!(result(&jobs, "1", Ok("second")).await, Ok("first".into()));
        assert_eq!(result(&jobs, "2", Ok("second")).await, Ok("second".into()));
    }

    #[tokio::test]
    async fn too_many_jobs_of_one_method_leave_room_for_another() {
        let jobs = Jobs::default();
        let start = |method, id: usize| jobs.find_or_start(method, &id.to_string().into(), |_| Box::pin(pending()));
        assert!((0..RUNNING_MAX).all(|id| start("list", id).is_ok()));
        assert!(start("list", RUNNING_MAX).is_err_and(|error| error.code == ErrorCode::Overloaded));
        assert!(start("list", 0).is_ok() && start("restore", 0).is_ok());
    }
}
