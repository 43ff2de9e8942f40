//! An app at work: its status, queries of its state, and its end.

use std::collections::BTreeMap;
use std::iter::{once, once_with};
use std::net::SocketAddr;
use std::sync::Arc;

use flowstone_client::Client;
use tokio::net::{TcpListener, ToSocketAddrs};
use tokio::sync::watch;

use super::board::{Board, TaskState, TaskStatus};
use super::{metrics, scrapes};
use crate::counters::Counts;
use crate::error::{Error, ErrorKind, Result};
use crate::key::{self, Key};
use crate::layout::TaskId;
use crate::locked;
use crate::query::{Keys, Page, Queried};
use crate::store::Store;
use crate::timestamp::Timestamp;
use crate::windowed::Windowed;

/// An app that runs in the background; made by [`App::start`](crate::App::start). Dropping this stops it.
pub struct Running {
    client: Client,
    board: watch::Receiver<Arc<Board>>,
    stop: watch::Sender<bool>,
    ended: watch::Receiver<Option<Result<()>>>,
}

/// The answer to a query of state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found<V> {
    /// This process has the key's task. `None` if the key has no value.
    Here(Option<V>),
    /// Another process has it. This is that process's [client id](flowstone_client::ClientBuilder::client_id), so set
    /// that to the address at which it answers queries.
    Elsewhere(String),
    /// The task is moving, or being restored. Ask again in a moment.
    Moving,
}

/// The answer to a query of a range, which spans all tasks of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FoundRange<K, V> {
    /// This process has all tasks.
    Whole(Page<K, V>),
    /// The page has only the keys of this process, and lacks those of the listed tasks.
    ///
    /// Ask their owners for the same keys, and merge the rows up to the least `next`. That is whole if no task is missing
    /// from all answers.
    Part(Page<K, V>, Vec<MissingTask>),
}

/// A task whose keys an answer lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingTask {
    /// The number of its partitions.
    pub number: i32,
    /// The process that has it, as in [`Found::Elsewhere`]. `None` while it is moving, or being restored.
    pub owner: Option<String>,
}

impl Running {
    pub(super) fn new(
        client: Client,
        board: watch::Receiver<Arc<Board>>,
        stop: watch::Sender<bool>,
        ended: watch::Receiver<Option<Result<()>>>,
    ) -> Self {
        Self { client, board, stop, ended }
    }

    /// Returns the committed value of a key in the store of a table, an aggregate or a processor.
    ///
    /// # Errors
    /// There is no such store, or it has other types; the group's coordinator does not answer; the key may be in
    /// any of the other processes, because the producers of the store's source do not follow its partitioner.
    pub async fn get<K: Key, V: 'static>(&self, store: &str, key: &K) -> Result<Found<V>> {
        let (board, key) = (self.board.borrow().clone(), key::bytes_of(key));
        let store = Queried::of_values::<K>(&board.layout, store)?;
        let absent = match search(&board, &store, &key, |copy| store.value(&**copy, &key))? {
            Searched::Done(found) => return Ok(found),
            Searched::Absent(absent) => absent,
        };
        self.locate(&board, absent).await
    }

    /// Returns the committed sums of a key's open windows, in the order of their ends. `A` is the type of the sums.
    ///
    /// A window is open until it gives its result, and again while a correction of that is still to come.
    ///
    /// # Errors
    /// As [`get`](Self::get), and if there are more than 10 000 windows.
    pub async fn windows<K: Key, A: Send + 'static>(&self, store: &str, key: &K) -> Result<Found<Vec<Windowed<A>>>> {
        self.find_windows::<K, A>(store, key::bytes_of(key), None).await
    }

    /// As [`windows`](Self::windows), with those that end after `time`. It includes the windows that have given their
    /// results, and are still kept for a correction. Those are [final](Windowed::is_final).
    ///
    /// # Errors
    /// As [`windows`](Self::windows).
    pub async fn windows_since<K: Key, A: Send + 'static>(
        &self,
        store: &str,
        key: &K,
        time: Timestamp,
    ) -> Result<Found<Vec<Windowed<A>>>> {
        self.find_windows::<K, A>(store, key::bytes_of(key), Some(time.0)).await
    }

    async fn find_windows<K: Key, A: Send + 'static>(
        &self,
        store: &str,
        key: Vec<u8>,
        since: Option<i64>,
    ) -> Result<Found<Vec<Windowed<A>>>> {
        let board = self.board.borrow().clone();
        let store = Queried::of_windows::<K>(&board.layout, store)?;
        let shared = board.clone();
        match off_runtime(move || search(&shared, &store, &key, |copy| store.windows(copy, &key, since))).await? {
            Searched::Done(found) => Ok(found),
            Searched::Absent(absent) => self.locate(&board, absent).await,
        }
    }

    /// Returns a page of committed keys and values from the store of a table, an aggregate or a processor.
    ///
    /// The rows of each task are those of one commit, and the task's next commit waits while they are read. For a key
    /// type of your own, all rows are read, unless it [sorts as its bytes](Key::sorts_as_bytes).
    ///
    /// # Errors
    /// As [`get`](Self::get), and if the limit is not allowed.
    pub async fn range<K: Key, V: Send + 'static>(&self, store: &str, keys: &Keys<K>) -> Result<FoundRange<K, V>> {
        let board = self.board.borrow().clone();
        let store = Queried::of_values::<K>(&board.layout, store)?;
        let (stage, shared, keys) = (store.stage, board.clone(), keys.clone());
        let (page, missing) = off_runtime(move || read_range(&shared, &store, &keys)).await?;
        if missing.is_empty() {
            return Ok(FoundRange::Whole(page));
        }
        let mut owners = self.owners(&board, stage).await?;
        let missing = missing.into_iter().map(|number| MissingTask { number, owner: owners.remove(&number) });
        Ok(FoundRange::Part(page, missing.collect()))
    }

    async fn locate<V>(&self, board: &Board, Absent { task, refusal }: Absent) -> Result<Found<V>> {
        if locked(&board.posts).get(&task).is_some_and(|post| post.status.state != TaskState::Standby) {
            return Ok(Found::Moving);
        }
        let Some(owner) = self.owners(board, task.stage).await?.remove(&task.number) else { return Ok(Found::Moving) };
        refusal.map_or(Ok(Found::Elsewhere(owner)), Err)
    }

    /// Returns the client ids of the other processes, by the numbers of the tasks that they have of a stage.
    async fn owners(&self, board: &Board, stage: usize) -> Result<BTreeMap<i32, String>> {
        let topic = board.layout.input_topics(stage).next().unwrap_or_default();
        let members = self.client.admin().describe_group(&board.layout.plan.name).await?.members;
        let mut owners = BTreeMap::new();
        for member in members.iter().filter(|member| member.instance_id != board.instance) {
            let owned = member.owned.iter().filter(|it| it.topic == topic);
            owners.extend(owned.map(|it| (it.partition, member.client_id.clone())));
        }
        Ok(owners)
    }

    /// Returns the tasks of this process, for the program's own metrics. The figures are up to 100 ms old, or older while
    /// a step blocks.
    pub fn status(&self) -> Vec<TaskStatus> {
        locked(&self.board.borrow().posts).values().map(|post| post.status.clone()).collect()
    }

    /// Returns how many records were late, bad or written, in the commits of this process.
    pub fn counts(&self) -> Counts {
        self.board.borrow().layout.plan.counters.counts()
    }

    /// Returns the metrics of this process as text for Prometheus. Its content type is
    /// `application/openmetrics-text; version=1.0.0; charset=utf-8`.
    pub fn metrics(&self) -> String {
        metrics::text(&self.board.borrow())
    }

    /// Serves the [metrics](Self::metrics) at `/metrics`, in the background until the app ends. Returns the address, whose
    /// port is a free one if `address` has 0. It is plain HTTP without authentication.
    ///
    /// # Errors
    /// The address cannot be listened on.
    pub async fn serve_metrics(&self, address: impl ToSocketAddrs) -> std::io::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        tokio::spawn(scrapes::serve(listener, self.board.clone()));
        Ok(address)
    }

    /// Waits until the app stops with an error, and returns that.
    pub async fn failed(&self) -> Error {
        match self.ended().await {
            Err(error) => error,
            Ok(()) => std::future::pending().await,
        }
    }

    /// Commits what has been processed, and stops.
    ///
    /// An app with state and without standbys keeps its place in the group for the session timeout, so that a restart
    /// moves no task. Otherwise the other processes take over at once.
    ///
    /// # Errors
    /// The app had failed before, or its workers do not end in time. A last commit that is aborted is no error: its
    /// records are processed again at the next start.
    pub async fn stop(self) -> Result<()> {
        self.stop.send_replace(true);
        self.ended().await
    }

    async fn ended(&self) -> Result<()> {
        let ended = self.ended.clone().wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
        ended.unwrap_or_else(|| Err(Error::new(ErrorKind::Cluster, "the app has ended with its Tokio runtime")))
    }
}

/// What the tasks of this process know of a key.
enum Searched<V> {
    Done(Found<V>),
    Absent(Absent),
}

/// A task that may have a key, and does not run here.
struct Absent {
    task: TaskId,
    /// Set if it is not the key's own task. Its owner would send the caller back here.
    refusal: Option<Error>,
}

/// Reads a key in its task, and then in the other tasks into which a producer may have put it.
fn search<V>(
    board: &Board,
    store: &Queried,
    key: &[u8],
    read: impl Fn(&Arc<dyn Store>) -> Result<Option<V>>,
) -> Result<Searched<V>> {
    let home = store.task_of(key);
    let (mut searched, mut absent) = (Vec::new(), None);
    for task in once(home).chain(once_with(|| store.other_places(home)).flatten()) {
        let Some(copy) = local(board, store, task) else {
            if task == home {
                return Ok(Searched::Absent(Absent { task, refusal: None }));
            }
            absent = Some(task);
            continue;
        };
        let value = read(&copy);
        if !has_stayed(board, store, task, &copy) {
            return Ok(Searched::Done(Found::Moving));
        }
        if let Some(value) = value? {
            return Ok(Searched::Done(Found::Here(Some(value))));
        }
        searched.push((task, copy));
    }
    if let Some(absent) = absent {
        for (task, copy) in searched {
            if store.has_strays(task, &*copy)? {
                return Ok(Searched::Absent(Absent { task: absent, refusal: Some(store.cannot_locate(key)) }));
            }
        }
    }
    Ok(Searched::Done(Found::Here(None)))
}

/// Returns a task's copy of a store, if this process runs the task.
fn local(board: &Board, store: &Queried, task: TaskId) -> Option<Arc<dyn Store>> {
    let posts = locked(&board.posts);
    let post = posts.get(&task).filter(|post| post.status.state == TaskState::Running)?;
    post.stores.iter().find(|(id, _)| *id == store.operator).map(|(_, local)| local.clone())
}

/// Returns whether a task still runs on this copy. That of a task which has left may be emptied while it is read.
fn has_stayed(board: &Board, store: &Queried, task: TaskId, copy: &Arc<dyn Store>) -> bool {
    local(board, store, task).is_some_and(|now| Arc::ptr_eq(&now, copy))
}

/// Returns a page from the tasks that run here, and the numbers of the others.
fn read_range<K: Key, V: 'static>(board: &Board, store: &Queried, keys: &Keys<K>) -> Result<(Page<K, V>, Vec<i32>)> {
    let mut here: BTreeMap<_, _> = store.tasks().filter_map(|task| Some((task, local(board, store, task)?))).collect();
    loop {
        let copies: Vec<_> = here.values().cloned().collect();
        let page = store.range(&copies, keys);
        here.retain(|task, copy| has_stayed(board, store, *task, copy));
        if here.len() == copies.len() {
            let missing = store.tasks().filter(|task| !here.contains_key(task)).map(|task| task.number);
            return Ok((page?, missing.collect()));
        }
    }
}

/// Runs a query that may read much from the disk.
async fn off_runtime<T: Send + 'static>(read: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let ended = tokio::task::spawn_blocking(read).await;
    ended.unwrap_or_else(|error| Err(Error::new(ErrorKind::Step, format!("the query has failed: {error}"))))
}
