//! A broker's part in backups: it answers the controller's calls, and keeps what it has captured until it is saved.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::partition_machine::MachineView;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::future::{join_all, select};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;

use super::calls::{Content, Request, Response, Step};
use super::cluster::{Cluster, Led, Timing};
use super::save::{Captured, Saver, entry, still_leads};
use super::wire;
use crate::env::{Env, timeout};

/// A session ends if the controller makes no call for this many call timeouts.
const IDLE_CALLS: u32 = 3;

pub(super) struct Participant {
    pub(super) saver: Saver,
    /// The newest backup. Nothing awaits while this is locked.
    session: Mutex<Option<Session>>,
    /// Wakes all waiters when `session` changes.
    changed: Notify,
}

/// This broker's state in one backup.
struct Session {
    backup: BackupId,
    /// See [`Response::session`].
    token: u64,
    steps: BTreeSet<Step>,
    called_at: Duration,
    /// The transaction coordinators that have written the markers of all commits from before the pause.
    drained: Vec<Led>,
    captured: Captured,
    total: u32,
    done: Arc<AtomicU32>,
    /// Set when the session is over.
    outcome: Option<Result<Response, Error>>,
}

impl Participant {
    pub(super) fn new(saver: Saver) -> Self {
        Self { saver, session: Mutex::new(None), changed: Notify::new() }
    }

    fn parts(&self) -> (&dyn Cluster, &dyn Env, Timing) {
        (&*self.saver.cluster, &*self.saver.env, self.saver.timing())
    }

    /// Saves what each session has captured, and ends sessions that the controller has abandoned. Never returns.
    pub(super) async fn run(&self) {
        loop {
            let token = self.until(|session| session.outcome.is_none().then_some(session.token)).await;
            let save = async {
                let (backup, captured, done) = self
                    .until(|session| {
                        let is_asked = session.token == token && session.steps.contains(&Step::Save);
                        is_asked.then(|| (session.backup, std::mem::take(&mut session.captured), session.done.clone()))
                    })
                    .await;
                self.saver.save(backup, captured, &done).await
            };
            let outcome = select(pin!(save), pin!(self.abandoned(token))).await.factor_first().0;
            self.with(token, |session| {
                session.captured = Captured::default();
                session.outcome = Some(outcome);
                self.end_pause();
            });
            self.changed.notify_waiters();
        }
    }

    /// Waits until a newer backup has replaced the session, or the controller has stopped calling.
    async fn abandoned(&self, token: u64) -> Result<Response, Error> {
        let (_, env, timing) = self.parts();
        let is_called = |session: &mut Session| env.elapsed() < session.called_at + timing.call * IDLE_CALLS;
        while self.with(token, is_called) == Some(true) {
            timeout(env, timing.call, self.until(|session| (session.token != token).then_some(()))).await;
        }
        Err(self.refusal())
    }

    /// Answers a call of the controller.
    pub(super) async fn answer(&self, request: Bytes) -> Result<Bytes, Error> {
        let malformed =
            || Error::new(ErrorCode::InvalidRequest, "malformed call for a backup; run one version on all brokers");
        let request = Request::decode(request).map_err(|_| malformed())?;
        let backup = wire::parse_backup(request.backup.as_ref()).map_err(|_| malformed())?;
        let step = Step::try_from(request.step).map_err(|_| malformed())?;
        let with_objects = request.with_objects.iter().map(|tp| wire::parse_partition(Some(tp)));
        let with_objects = with_objects.collect::<Result<_, _>>().map_err(|_| malformed())?;
        let token = if request.session == 0 { self.begin(backup, step) } else { self.enter(request.session, step) };
        let token = token.ok_or_else(|| self.refusal())?;
        self.changed.notify_waiters();
        let response = match step {
            Step::Progress => {
                let progress = self.saver.capture_progress(request.queue_topics.into_iter().collect()).await;
                self.with(token, |session| session.captured.progress = Some(progress)).map(|()| Response::default())
            }
            Step::Pause => self.pause(token).await,
            Step::Offsets => self.offsets(token).await,
            Step::Cut => self.cut(token, &with_objects).await,
            Step::Resume => self.resume(token).await,
            Step::Save => self.wait_until_saved(token).await.transpose()?,
        };
        Ok(Response { session: token, ..response.ok_or_else(|| self.refusal())? }.encode_to_vec().into())
    }

    /// Begins a session for `backup`, and returns its token.
    fn begin(&self, backup: BackupId, step: Step) -> Option<u64> {
        let (_, env, _) = self.parts();
        let mut slot = self.session.lock();
        let is_later = |it: &Session| it.backup == backup || (it.outcome.is_none() && it.backup.number > backup.number);
        if step == Step::Save || slot.as_ref().is_some_and(is_later) {
            return None;
        }
        self.end_pause();
        let token = env.random() as u64 | 1;
        *slot = Some(Session {
            backup,
            token,
            steps: BTreeSet::from([step]),
            called_at: env.elapsed(),
            drained: Vec::new(),
            captured: Captured::default(),
            total: 0,
            done: Arc::default(),
            outcome: None,
        });
        Some(token)
    }

    /// Continues a session. Refuses a repeated step, which would capture a later state than the controller assumes.
    fn enter(&self, token: u64, step: Step) -> Option<u64> {
        let is_new = self.with(token, |session| {
            session.called_at = self.saver.env.elapsed();
            session.outcome.is_none() && session.steps.insert(step)
        })?;
        (is_new || step == Step::Save).then_some(token)
    }

    async fn pause(&self, token: u64) -> Option<Response> {
        let (cluster, env, timing) = self.parts();
        let (pause, until) = (cluster.pause(), cluster.now() + timing.pause);
        let coordinators = self.saver.led().into_iter().filter_map(|led| match led.view.clone() {
            MachineView::Transactions(view) => Some((led, view)),
            _ => None,
        });
        let coordinators: Vec<_> = coordinators.collect();
        self.with(token, |_| {
            for (led, view) in coordinators.iter().filter(|_| !is_injected(Bug::BackupWithoutPause)) {
                view.with(|table| pause.begin(led.tp, table, until));
            }
        })?;
        let skips = is_injected(Bug::PauseBeforeMarkers) || is_injected(Bug::BackupWithoutPause);
        let mut drained = Vec::new();
        let drain = async {
            for (led, view) in coordinators {
                let mut changes = view.changes();
                while !skips && !view.with(|table| pause.is_drained(led.tp, table)) {
                    if changes.changed().await.is_err() {
                        return;
                    }
                }
                drained.push(led);
            }
        };
        timeout(env, timing.pause * 2, drain).await;
        self.with(token, |session| session.drained = drained).map(|()| Response::default())
    }

    /// Captures what the transactions before the pause have consumed: the offsets of groups, and the jobs of queues.
    async fn offsets(&self, token: u64) -> Option<Response> {
        let groups = self.saver.capture_offsets();
        let queue_topics = self.with(token, |session| {
            session.captured.groups = groups;
            let progress = session.captured.progress.as_ref().filter(|it| !it.queues.is_empty());
            progress.filter(|_| session.steps.contains(&Step::Pause)).map(|it| it.queue_topics.clone())
        })?;
        if let Some(queue_topics) = queue_topics {
            let later = self.saver.capture_progress(queue_topics).await;
            self.with(token, |session| session.captured.progress.as_mut().map(|it| it.add_commits(later)))??;
        }
        Some(Response::default())
    }

    async fn cut(&self, token: u64, with_objects: &BTreeSet<TopicPartition>) -> Option<Response> {
        let partitions = self.saver.capture_partitions(with_objects).await;
        self.with(token, |session| {
            session.total = u32::try_from(partitions.len()).unwrap_or(u32::MAX);
            // The cuts hold uploads back, so a session that is over must not keep them.
            session.outcome.is_none().then(|| {
                session.captured.partitions = partitions;
                Response::default()
            })
        })?
    }

    /// Ends the pause. A coordinator counts as paused only if it still leads in the same term: a successor would have
    /// written markers without knowing of the pause.
    async fn resume(&self, token: u64) -> Option<Response> {
        let (cluster, env, timing) = self.parts();
        let (mut drained, unbroken) = self.with(token, |it| (std::mem::take(&mut it.drained), self.end_pause()))?;
        let is_trusted = is_injected(Bug::PauseUnconfirmed);
        drained.retain(|led| unbroken.contains(&led.tp) || is_trusted || is_injected(Bug::BackupWithoutPause));
        let confirmed = drained.iter().map(async |led| {
            let leads = is_trusted || timeout(env, timing.pause * 2, still_leads(cluster, led)).await == Some(Ok(()));
            leads.then(|| entry(led, Content::Whole, 0))
        });
        Some(Response { entries: join_all(confirmed).await.into_iter().flatten().collect(), ..Response::default() })
    }

    /// Returns the session's outcome, or its progress if that takes long.
    async fn wait_until_saved(&self, token: u64) -> Option<Result<Response, Error>> {
        let (_, env, timing) = self.parts();
        let is_over = |session: &mut Session| (session.token != token || session.outcome.is_some()).then_some(());
        timeout(env, timing.call / 3, self.until(is_over)).await;
        self.with(token, |session| {
            let (done, total) = (session.done.load(Ordering::Relaxed), session.total);
            session.outcome.clone().unwrap_or(Ok(Response { done, total, ..Response::default() }))
        })
    }

    fn end_pause(&self) -> Vec<TopicPartition> {
        let unbroken = self.saver.cluster.pause().end();
        self.saver.cluster.wake_transactions();
        unbroken
    }

    /// Calls `act` with the session, unless another one has replaced it.
    fn with<T>(&self, token: u64, act: impl FnOnce(&mut Session) -> T) -> Option<T> {
        self.session.lock().as_mut().filter(|session| session.token == token).map(act)
    }

    /// Waits until there is a session for which `find` returns something.
    async fn until<T>(&self, mut find: impl FnMut(&mut Session) -> Option<T>) -> T {
        loop {
            // Created before the check, so that a change in between is not missed.
            let changed = self.changed.notified();
            let found = self.session.lock().as_mut().and_then(&mut find);
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }

    fn refusal(&self) -> Error {
        let text = format!("broker {} got the call too late, or has begun a newer backup", self.saver.cluster.me());
        Error::new(ErrorCode::TimedOut, text)
    }
}
