//! An app at work: its status, queries of its state, and its end.

use std::any::TypeId;
use std::sync::Arc;

use flowstone_client::Client;
use tokio::sync::watch;

use super::board::{Board, TaskState, TaskStatus};
use crate::engine::value_key;
use crate::error::{Error, ErrorKind, Result};
use crate::key::{self, Key};
use crate::layout::{Layout, TaskId};
use crate::locked;
use crate::plan::OperatorId;
use crate::store::{KEY_BYTES_MAX, Store};
use crate::topic::short_name;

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
    /// There is no such store, or it has other types; the group's coordinator does not answer.
    pub async fn get<K: Key, V: 'static>(&self, store: &str, key: &K) -> Result<Found<V>> {
        let board = self.board.borrow().clone();
        let (task, operator, key) = find_store(&board.layout, store, key)?;
        let post = locked(&board.posts).get(&task).map(|post| (post.status.state, post.stores.clone()));
        match post {
            Some((TaskState::Running, stores)) => {
                let local = stores.iter().find(|(id, _)| *id == operator).map(|(_, local)| &**local);
                return Ok(Found::Here(
                    local.map_or(Ok(None), |local| stored_value(&board.layout, operator, local, &key))?,
                ));
            }
            Some((TaskState::Restoring, _)) => return Ok(Found::Moving),
            Some((TaskState::Standby, _)) | None => {}
        }
        let topic = board.layout.input_topics(task.stage).next().unwrap_or_default();
        let members = self.client.admin().describe_group(&board.layout.plan.name).await?.members;
        let mut others = members.into_iter().filter(|member| member.instance_id != board.instance);
        let owner =
            others.find(|member| member.owned.iter().any(|it| it.topic == topic && it.partition == task.number));
        Ok(owner.map_or(Found::Moving, |member| Found::Elsewhere(member.client_id)))
    }

    /// Returns the tasks of this process, for the program's own metrics. The figures are up to 100 ms old, or older while
    /// a step blocks.
    pub fn status(&self) -> Vec<TaskStatus> {
        locked(&self.board.borrow().posts).values().map(|post| post.status.clone()).collect()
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

/// Returns the task and the operator that have a key of a store, and the key's bytes.
pub(crate) fn find_store<K: Key>(layout: &Layout, name: &str, key: &K) -> Result<(TaskId, OperatorId, Vec<u8>)> {
    let wrong = |what: String| Err(Error::new(ErrorKind::Definition, what));
    let queryable = || layout.plan.stores().filter(|(_, store)| store.query.is_some());
    let Some((operator, store)) = queryable().find(|(_, store)| store.name == name) else {
        let names: Vec<_> = queryable().map(|(_, store)| format!("`{}`", store.name)).collect();
        return wrong(format!(
            "`{name}` is no store of a table, an aggregate or a processor; those are [{}]",
            names.join(", ")
        ));
    };
    if store.key_type != TypeId::of::<K>() {
        return wrong(format!("the keys of store `{name}` are `{}`, not `{}`", store.key_name, short_name::<K>()));
    }
    let stage = layout.stages.iter().position(|stage| stage.operators.contains(&operator)).unwrap_or_default();
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    let number = layout.partition_for(layout.stages[stage].inputs[0], &bytes);
    Ok((TaskId { stage, number }, operator, bytes))
}

/// Reads and decodes the value of a key that [`find_store`] has returned.
pub(crate) fn stored_value<V: 'static>(
    layout: &Layout,
    operator: OperatorId,
    local: &dyn Store,
    key: &[u8],
) -> Result<Option<V>> {
    let store = layout.plan.operators[operator].store.as_ref().filter(|_| key.len() <= KEY_BYTES_MAX);
    let Some((store, query)) = store.and_then(|store| Some((store, store.query.as_ref()?))) else { return Ok(None) };
    let Some(bytes) = local.get(&value_key(key))? else { return Ok(None) };
    let value = query(&bytes).map_err(|error| {
        Error::new(
            ErrorKind::Step,
            format!("cannot decode the state of key {} in store `{}`: {error}", key::shown(key), store.name),
        )
    })?;
    let other = |_| {
        Error::new(
            ErrorKind::Definition,
            format!("the values of store `{}` are no `{}`", store.name, short_name::<V>()),
        )
    };
    value.map(|value| value.downcast().map(|value| *value).map_err(other)).transpose()
}
