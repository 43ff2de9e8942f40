//! Starts an app, and keeps it running: it begins a new session when a topic has changed or the local state is damaged.

use std::sync::Arc;
use std::time::Duration;

use flowstone_client::Client;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::board::Board;
use super::prepare::prepare;
use super::running::Running;
use super::session::Session;
use super::shares::Shares;
use super::sink::SinkRunner;
use super::{copies, denial};
use crate::engine::Code;
use crate::error::{Error, ErrorKind, Result};
use crate::plan::Plan;
use crate::store::{DiskStores, Folder, MemoryStores, Stores};

const RETRY_AFTER: Duration = Duration::from_millis(200);
/// If local state or positions fail again within this time, the app stops.
const FAILURE_REPEATS_WITHIN: Duration = Duration::from_secs(600);

struct Supervisor {
    client: Client,
    plan: Arc<Plan>,
    code: Arc<Code>,
    /// `None` after they were thrown away. They are closed before the folder is unlocked.
    stores: Option<Arc<dyn Stores>>,
    folder: Arc<Folder>,
    discarded_at: Option<Instant>,
    /// When positions have last ended a session.
    doubted_at: Option<Instant>,
    copies: JoinSet<Result<()>>,
    sinks: JoinSet<Result<()>>,
}

pub(crate) async fn start(client: Client, plan: Plan, code: Code, sinks: Vec<SinkRunner>) -> Result<Running> {
    let plan = Arc::new(plan);
    let (mut supervisor, session) = match Supervisor::begin(&client, &plan, Arc::new(code)).await {
        Ok(begun) => begun,
        Err(error) => return Err(denial::explained(&client, &plan, error).await),
    };
    let (stop_sinks, sinks_stop) = watch::channel(false);
    for sink in sinks {
        supervisor.sinks.spawn(sink(
            client.clone(),
            plan.clone(),
            supervisor.folder.instance.clone(),
            sinks_stop.clone(),
        ));
    }
    let (stop, stopping) = watch::channel(false);
    let (boards, board) = watch::channel(session.board.clone());
    let (tell, ended) = watch::channel(None);
    tokio::spawn(async move {
        let mut result = supervisor.run(session, stopping, &boards).await;
        stop_sinks.send_replace(true);
        while let Some(ended) = supervisor.sinks.join_next().await {
            result = result.and(ended.unwrap_or(Ok(())));
        }
        if let Err(error) = result {
            result = Err(denial::explained(&supervisor.client, &supervisor.plan, error).await);
        }
        let Supervisor { stores, folder, .. } = supervisor;
        blocking(move || drop((stores, folder))).await;
        tell.send_replace(Some(result));
    });
    Ok(Running::new(client, board, stop, ended))
}

/// Runs work that waits for the disk.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops this task too.
        Err(_) => std::future::pending().await,
    }
}

impl Supervisor {
    async fn begin(client: &Client, plan: &Arc<Plan>, code: Arc<Code>) -> Result<(Self, Session)> {
        let (name, chosen) = (plan.name.clone(), plan.settings.state_dir.clone());
        let folder = Arc::new(blocking(move || Folder::take(&name, chosen.as_deref())).await?);
        let (client, plan, copies, sinks) = (client.clone(), plan.clone(), JoinSet::new(), JoinSet::new());
        let mut supervisor =
            Self { client, plan, code, stores: None, folder, discarded_at: None, doubted_at: None, copies, sinks };
        // A start that the registry or the manifest refuses must have changed neither.
        #[cfg(feature = "registry")]
        supervisor.plan.catalog.check(&supervisor.client).await?;
        let layout = prepare(&supervisor.client, &supervisor.plan, &supervisor.folder.instance).await?;
        #[cfg(feature = "registry")]
        supervisor.plan.catalog.register(&supervisor.client).await?;
        copies::load(&supervisor.client, &supervisor.plan, &mut supervisor.copies).await?;
        let stores = supervisor.stores().await?;
        let session =
            Session::begin(&supervisor.client, layout, supervisor.code.clone(), stores, &supervisor.folder.instance)
                .await?;
        Ok((supervisor, session))
    }

    /// Returns the local stores, and opens them if need be.
    async fn stores(&mut self) -> Result<Arc<dyn Stores>> {
        loop {
            if let Some(stores) = &self.stores {
                return Ok(stores.clone());
            }
            if self.plan.stores().next().is_none() {
                return Ok(Arc::new(MemoryStores::default()));
            }
            let (path, shares) = (self.folder.stores(), Shares::new(self.plan.settings.memory_bytes, 1));
            match blocking(move || DiskStores::open(&path, shares.blocks, shares.writes)).await {
                Ok(stores) => self.stores = Some(Arc::new(stores)),
                Err(error) => self.discard_stores(error).await?,
            }
        }
    }

    /// Throws the local state away because of `error`, unless the disk is to blame, or that has not helped before.
    async fn discard_stores(&mut self, error: Error) -> Result<()> {
        let (stores, folder) = (self.stores.take(), self.folder.clone());
        let has_failed_before = self.discarded_at.is_some_and(|at| at.elapsed() < FAILURE_REPEATS_WITHIN);
        self.discarded_at = Some(Instant::now());
        blocking(move || {
            let checked = folder.check_disk();
            drop(stores);
            checked?;
            if has_failed_before {
                return Err(
                    error.reworded(format!("{error}. It was restored a moment ago; check the disk and its free space"))
                );
            }
            tracing::warn!("{error}; it is thrown away and restored");
            folder.discard_stores()
        })
        .await
    }

    async fn run(
        &mut self,
        mut session: Session,
        mut stop: watch::Receiver<bool>,
        boards: &watch::Sender<Arc<Board>>,
    ) -> Result<()> {
        // Without a standby, a restart is quicker than another process's restore.
        let keeps_place = self.plan.stores().next().is_some() && self.plan.settings.standbys == 0;
        loop {
            let (ended, is_last) = tokio::select! {
                ended = session.run() => (ended, false),
                Some(Ok(Err(error))) = self.copies.join_next() => (Err(error), true),
                Some(Ok(Err(error))) = self.sinks.join_next() => (Err(error), true),
                _ = stop.wait_for(|stop| *stop) => (Ok(()), true),
            };
            let goes_on = !is_last && ended.as_ref().err().is_none_or(|error| self.may_pass(error));
            let hurry = async {
                if goes_on {
                    let _ = stop.wait_for(|stop| *stop).await;
                }
            };
            let closed = session.end(goes_on || keeps_place && ended.is_ok(), hurry).await;
            if !goes_on {
                return ended.and(closed);
            }
            if closed.as_ref().is_err_and(|error| !self.may_pass(error)) {
                return closed;
            }
            match ended.and(closed) {
                Err(error) if error.kind() == ErrorKind::LocalState => self.discard_stores(error).await?,
                Err(error) if error.kind() == ErrorKind::Positions => self.doubted_at = Some(Instant::now()),
                _ => {}
            }
            session = tokio::select! {
                session = self.next_session() => session?,
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
            };
            boards.send_replace(session.board.clone());
        }
    }

    /// Returns whether a new session may get past an error, or explain it better.
    ///
    /// Positions get a second look. A process that has slept past its session does not know that at once. It may compare
    /// its positions with what the next owner has written or trimmed.
    fn may_pass(&self, error: &Error) -> bool {
        match error.kind() {
            ErrorKind::LocalState => true,
            ErrorKind::Positions => self.doubted_at.is_none_or(|at| at.elapsed() > FAILURE_REPEATS_WITHIN),
            _ => error.is_not_found(),
        }
    }

    async fn next_session(&mut self) -> Result<Session> {
        loop {
            tokio::time::sleep(RETRY_AFTER).await;
            let begin = async {
                let layout = prepare(&self.client, &self.plan, &self.folder.instance).await?;
                let stores = self.stores().await?;
                Session::begin(&self.client, layout, self.code.clone(), stores, &self.folder.instance).await
            };
            match begin.await {
                Err(error) if error.is_retriable() => tracing::warn!("app `{}` waits: {error}", self.plan.name),
                begun => return begun,
            }
        }
    }
}
