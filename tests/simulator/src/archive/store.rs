//! The simulated object store. It delays and fails requests, and may carry out a request long after it has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::store::retries::{Attempts, Retries};
use flowstone_archive::{Listed, Request, Store, StoreError};
use flowstone_basics::random::Random;
use futures::future;
use parking_lot::Mutex;

use crate::World;
use crate::broker::process::{Process, Waiting};
use crate::names::broker_id;
use crate::plan::Plan;

/// The files of a store. Clones share them. As a [`Store`], it answers at once, and only the checks read from it.
#[derive(Clone, Debug, Default)]
pub(super) struct Files(Arc<Mutex<BTreeMap<String, Bytes>>>);

impl Files {
    pub(super) fn snapshot(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }

    pub(super) fn read(&self, key: &str) -> Result<Bytes, StoreError> {
        self.0.lock().get(key).cloned().ok_or_else(|| StoreError::NotFound(key.to_owned()))
    }

    /// Replaces or removes a file, without any check.
    pub(super) fn set(&self, key: &str, file: Option<Bytes>) {
        let mut files = self.0.lock();
        files.remove(key);
        files.extend(file.map(|file| (key.to_owned(), file)));
    }

    fn read_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let file = Some(self.read(key)?).filter(|file| range.end <= file.len() as u64);
        Ok(file.ok_or_else(|| StoreError::TooShort(key.to_owned()))?.slice(range.start as usize..range.end as usize))
    }

    pub(super) fn below(&self, prefix: &str) -> Vec<Listed> {
        let files = self.0.lock();
        let below = files.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        below.map(|(key, file)| Listed { key: key.clone(), bytes: file.len() as u64 }).collect()
    }

    fn folders_below(&self, prefix: &str) -> Vec<String> {
        let files = self.0.lock();
        let names = files.keys().filter_map(|key| Some(key.strip_prefix(prefix)?.split_once('/')?.0));
        names.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }
}

impl Store for Files {
    fn put<'a>(&'a self, key: &'a str, _parts: Vec<Bytes>) -> Request<'a, ()> {
        unreachable!("a check puts {key}")
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        Box::pin(future::ready(self.read(key)))
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        Box::pin(future::ready(self.read_range(key, range)))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        Box::pin(future::ok(self.below(prefix)))
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        Box::pin(future::ok(self.folders_below(prefix)))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        unreachable!("a check deletes {key}")
    }
}

/// A store with its faults.
pub(super) struct SimStore {
    pub(super) files: Files,
    /// Every file that was ever put.
    pub(super) ever: Files,
    /// For each broker, the time until which its requests fail.
    pub(super) down_until: Vec<Duration>,
    /// For each broker, the time until which its requests are slow.
    pub(super) slow_until: Vec<Duration>,
    /// The retries of each broker.
    retries: Vec<Retries>,
    random: Random,
}

/// What becomes of a request. The times count from its start.
struct Fate {
    /// When it takes effect; `None` for never.
    effect: Option<Duration>,
    /// When it fails; `None` if it is answered after its effect.
    failure: Option<Duration>,
}

impl SimStore {
    pub(super) fn new(plan: &Plan) -> Self {
        let (down_until, slow_until) = (vec![Duration::ZERO; plan.brokers], vec![Duration::ZERO; plan.brokers]);
        Self {
            files: Files::default(),
            ever: Files::default(),
            down_until,
            slow_until,
            retries: (0..plan.brokers).map(|_| Retries::default()).collect(),
            random: Random::for_purpose(plan.seed, 20),
        }
    }
}

impl World {
    fn fate(&mut self, broker: usize) -> Fate {
        let (store, is_faulty) = (&mut self.archive.store, !self.is_healing);
        let permille = self.plan.archive.as_ref().filter(|_| is_faulty).map_or(0, |plan| plan.store_faults_permille);
        let random = &mut store.random;
        if (is_faulty && self.now < store.down_until[broker]) || random.permille(permille) {
            self.counts.store_failures += 1;
            let failure = if random.one_in(4) { random.millis(1_000, 4_000) } else { random.millis(1, 30) };
            let effect = [None, None, Some(failure / 2), Some(failure + random.millis(1, 5_000))][random.index(4)];
            return Fate { effect, failure: Some(failure) };
        }
        let is_slow = (is_faulty && self.now < store.slow_until[broker]) || random.permille(permille);
        Fate { effect: Some(if is_slow { random.millis(50, 900) } else { random.micros(100, 5_000) }), failure: None }
    }

    fn request<T: 'static>(
        &mut self,
        waiting: Waiting<Result<T, StoreError>>,
        mut attempts: Attempts,
        carry_out: impl FnOnce(&mut Self) -> Result<T, StoreError> + Clone + 'static,
    ) {
        let (broker, Fate { effect, failure }) = (waiting.broker, self.fate(waiting.broker));
        let Some(failure) = failure else {
            let after = effect.unwrap_or_default();
            self.archive.store.retries[broker].succeeded();
            return self.later(after, move |world| {
                let result = carry_out(world);
                waiting.answer(world, after / 2, result);
            });
        };
        let (store, has_retries) =
            (&mut self.archive.store, self.plan.archive.as_ref().is_some_and(|it| it.has_retries));
        let failed_at = self.now + failure;
        let retry = || store.retries[broker].failed(&mut attempts, failed_at, store.random.bits() as u8);
        match has_retries.then(retry).flatten() {
            Some(delay) => {
                let (carry_out, life) =
                    (carry_out.clone(), self.brokers[broker].running.as_ref().map(|it| it.incarnation));
                self.later(failure + delay, move |world| {
                    if world.brokers[broker].running.as_ref().map(|it| it.incarnation) == life {
                        world.request(waiting, attempts, carry_out);
                    }
                });
            }
            None => waiting.answer(self, failure, Err(StoreError::Failed("the simulated store fails".to_owned()))),
        }
        if let Some(after) = effect {
            self.counts.store_late_effects += u64::from(after > failure);
            self.later(after, move |world| drop(carry_out(world)));
        }
    }

    fn put(&mut self, broker: usize, key: &str, file: &Bytes) {
        let sum = key.bytes().map(u64::from).sum();
        self.note("put", &[sum, file.len() as u64], || format!("broker {}: {key}", broker_id(broker)));
        self.counts.store_puts += 1;
        self.counts.objects_put_again += u64::from(self.archive.lost.objects.remove(key).is_some());
        let store = &self.archive.store;
        store.files.0.lock().insert(key.to_owned(), file.clone());
        if store.ever.0.lock().insert(key.to_owned(), file.clone()).is_some_and(|before| before != file) {
            self.fail(&format!("archive: {key} is overwritten"));
        }
        self.on_put(key);
    }

    fn delete(&mut self, broker: usize, key: &str) {
        self.note("delete", &[key.bytes().map(u64::from).sum()], || format!("broker {}: {key}", broker_id(broker)));
        let was_lost = self.archive.lost.objects.remove(key).is_some();
        if self.archive.store.files.0.lock().remove(key).is_some() || was_lost {
            self.on_deleted(key);
        }
    }
}

impl Process {
    /// Sends the request `verb` for the file or prefix `key`. The store answers it with `carry_out`.
    fn request<T: Clone + Send + 'static>(
        &self,
        verb: &'static str,
        key: &str,
        carry_out: impl FnOnce(&mut World, &str) -> Result<T, StoreError> + Clone + Send + 'static,
    ) -> Request<'static, T> {
        let key = Arc::<str>::from(key);
        self.ask(move |world, waiting| {
            let (broker, described) = (waiting.broker, Arc::clone(&key));
            let describe = || format!("{broker} {verb} {described}");
            if verb == "get" && world.archive.stalls.has_rule() {
                let result = carry_out(world, &key);
                return world.unless_stalled(describe, |world| world.request(waiting, Attempts::default(), |_| result));
            }
            world.unless_stalled(describe, |world| {
                world.request(waiting, Attempts::default(), move |world| carry_out(world, &key))
            });
        })
    }
}

impl Store for Process {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()> {
        let (broker, file) = (self.broker, Bytes::from(parts.concat()));
        self.request("put", key, move |world, key| {
            world.put(broker, key, &file);
            Ok(())
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.request("get", key, |world, key| world.archive.store.files.read(key))
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        self.request("get", key, |world, key| world.archive.store.files.read_range(key, range))
    }

    /// A listing has two pages, and files may come and go between them.
    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        let owned = prefix.to_owned();
        let first_page = self.ask(move |world, waiting| {
            let mut listed = world.archive.store.files.below(&owned);
            listed.truncate(world.archive.store.random.index(listed.len() + 1));
            waiting.answer_now(listed);
        });
        Box::pin(async move {
            let mut listed = first_page.await;
            let last = listed.last().cloned();
            let rest =
                self.request("list", prefix, |world, prefix| Ok(world.archive.store.files.below(prefix))).await?;
            listed.extend(rest.into_iter().filter(|file| last.as_ref().is_none_or(|last| file.key > last.key)));
            Ok(listed)
        })
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.request("list", prefix, |world, prefix| Ok(world.archive.store.files.folders_below(prefix)))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        let broker = self.broker;
        self.request("delete", key, move |world, key| {
            world.delete(broker, key);
            Ok(())
        })
    }
}
