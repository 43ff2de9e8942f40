//! Collects the least keys of a range from the stores of several tasks, in the memory of one page.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Keys, Queried};
use crate::engine::{limit, tag, value_key};
use crate::error::{Error, ErrorKind, Result};
use crate::key::order::following;
use crate::key::{self, Key};
use crate::store::{KEY_BYTES_MAX, Store};

const ROWS_MAX: usize = 10_000;
/// Size of the stored keys and values at which a page ends.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Most entries of one scan. The store's task cannot read meanwhile.
const SCAN_MAX: usize = limit(256, 16);

/// The first rows of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<K, V> {
    /// Keys with their values, in the order of the keys' type. They end at the [limit](Keys::limit), or at 4 MiB.
    pub rows: Vec<(K, V)>,
    /// The last key of `rows`, if the range has more. Pass it to [`Keys::after`].
    pub next: Option<K>,
}

struct Collector<'a, K, V> {
    store: &'a Queried,
    keys: &'a Keys<K>,
    /// The least rows so far, each with its stored size.
    rows: BTreeMap<K, (V, usize)>,
    bytes: usize,
    /// The least key that the page has no space for.
    ceiling: Option<K>,
}

impl Queried {
    /// Returns the first page of the keys that these local stores have. Each is read as one commit has left it.
    pub(crate) fn range<K: Key, V: 'static>(&self, locals: &[Arc<dyn Store>], keys: &Keys<K>) -> Result<Page<K, V>> {
        if !(1..=ROWS_MAX).contains(&keys.limit) {
            let message =
                format!("the limit of a range is {}, and must be 1 to {ROWS_MAX}; read it in pages", keys.limit);
            return Err(Error::new(ErrorKind::Definition, message));
        }
        let mut collector = Collector { store: self, keys, rows: BTreeMap::new(), bytes: 0, ceiling: None };
        locals.iter().try_for_each(|local| collector.read(&**local))?;
        let next = collector.ceiling.and(collector.rows.keys().next_back().cloned());
        Ok(Page { rows: collector.rows.into_iter().map(|(key, (value, _))| (key, value)).collect(), next })
    }
}

impl<K: Key, V: 'static> Collector<'_, K, V> {
    fn read(&mut self, local: &dyn Store) -> Result<()> {
        let (_held, mut from) = (local.hold(), Some(Vec::new()));
        while let Some(mut start) = from.take() {
            start.truncate(KEY_BYTES_MAX + 1);
            let (mut left, mut failure) = (SCAN_MAX, Ok(()));
            local.scan(&value_key(&start), &[tag::VALUE + 1], &mut |entry, value| {
                let (key, following) = (&entry[1..], following(&entry[1..]));
                left -= 1;
                match self.take(key, value) {
                    Ok(Some(next)) if next <= following && left > 0 => return true,
                    Ok(next) => from = next.map(|next| next.max(following)),
                    Err(error) => failure = Err(error),
                }
                false
            })?;
            failure?;
        }
        Ok(())
    }

    /// Adds a stored row if the page wants it, and returns the bytes before which no other wanted key lies.
    fn take(&mut self, bytes: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>> {
        let key = K::decode(bytes).map_err(|error| self.store.undecodable(bytes, &error))?;
        let place = (self.keys.place)(&key);
        if place == Ordering::Greater || self.ceiling.as_ref().is_some_and(|ceiling| key >= *ceiling) {
            return Ok(K::order().skip(bytes, None));
        }
        if let Some(after) = self.keys.after.as_ref().filter(|after| key <= **after) {
            return Ok(K::order().skip(bytes, Some(&key::bytes_of(after))));
        }
        if place == Ordering::Less {
            return Ok(K::order().skip(bytes, Some(&self.keys.start)));
        }
        if let Some(row) = self.store.decode(bytes, value)? {
            self.bytes += bytes.len() + value.len();
            self.rows.insert(key, (row, bytes.len() + value.len()));
        }
        while (self.rows.len() > self.keys.limit || self.bytes > PAGE_BYTES_MAX && self.rows.len() > 1)
            && let Some((key, (_, bytes))) = self.rows.pop_last()
        {
            (self.ceiling, self.bytes) = (Some(key), self.bytes - bytes);
        }
        Ok(Some(Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Debug;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use flowstone_client::placement::KeyPartitioner;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::error::BoxError;
    use crate::layout::{Existing, Layout};
    use crate::store::{DiskStores, Entries, MemoryStores, Stores, Visit};
    use crate::{App, Topic, bytes};

    /// A key that sorts against its bytes.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    struct Backward(u8);

    impl Key for Backward {
        fn encode(&self, into: &mut Vec<u8>) {
            into.push(!self.0);
        }

        fn decode(bytes: &[u8]) -> Result<Self, BoxError> {
            Ok(Self(!bytes[0]))
        }
    }

    /// Counts the entries that scans visit.
    struct Counting(Arc<dyn Store>, AtomicUsize);

    impl Store for Counting {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
            self.0.get(key)
        }

        fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<()> {
            self.0.scan(from, to, &mut |key, value| self.1.fetch_add(1, Relaxed) < usize::MAX && visit(key, value))
        }

        fn write(&self, entries: &Entries) -> Result<()> {
            self.0.write(entries)
        }

        fn bytes(&self) -> u64 {
            0
        }
    }

    fn table<K: Key>() -> Queried {
        let app = App::new("app");
        app.table(Topic::<K, Vec<u8>>::new("t", bytes()));
        let topic = Existing { id: String::new(), partitions: 1, partitioner: KeyPartitioner::Murmur2 };
        let layout = Layout::new(Arc::new(app.into_plan().unwrap().0), [("t".to_owned(), topic)].into(), 0).unwrap();
        Queried::of_values::<K>(&Arc::new(layout), "t").unwrap()
    }

    fn write<K: Key>(store: &dyn Store, keys: impl IntoIterator<Item = K>, value: &[u8]) {
        let mut entries = Entries::default();
        keys.into_iter().for_each(|key| entries.push(&value_key(&key::bytes_of(&key)), Some(value)));
        store.write(&entries).unwrap();
    }

    fn check_pages<K: Key + Debug>(new_key: fn(&mut SmallRng) -> K) {
        let (table, mut random) = (table::<K>(), SmallRng::seed_from_u64(1));
        for _ in 0..150 {
            let all: BTreeSet<K> = (0..40).map(|_| new_key(&mut random)).collect();
            let locals = ["a", "b"].map(|name| MemoryStores::default().open(name).unwrap());
            all.iter().for_each(|key| write(&*locals[random.random_range(0..2)], [key.clone()], b""));
            let (from, to) = (new_key(&mut random), new_key(&mut random));
            let mut keys = Keys::range(from.clone()..to.clone()).limit(random.random_range(1..6));
            let mut found = Vec::new();
            loop {
                let Page { rows, next } = table.range::<K, Vec<u8>>(&locals, &keys).unwrap();
                assert!(rows.len() == keys.limit || next.is_none());
                found.extend(rows.into_iter().map(|(key, _)| key));
                let Some(next) = next else { break };
                keys = keys.after(next);
            }
            assert_eq!(found, all.into_iter().filter(|key| from <= *key && *key < to).collect::<Vec<_>>());
        }
    }

    #[test]
    fn pages_of_random_ranges_equal_the_sorted_keys() {
        fn number(random: &mut SmallRng) -> i32 {
            [i32::MIN, -257, -256, -2, -1, 0, 1, 255, 256, i32::MAX][random.random_range(0..10)]
        }
        fn text(random: &mut SmallRng) -> Vec<u8> {
            (0..random.random_range(0..3)).map(|_| [0, 7, 255][random.random_range(0..3)]).collect()
        }
        check_pages(number);
        check_pages(|it| (text(it), number(it)));
        check_pages(|it| ((number(it), text(it)), (Backward(it.random_range(0..3)), text(it))));
    }

    #[test]
    fn page_of_pairs_reads_few_entries_and_ends_at_its_size() {
        let local = Arc::new(Counting(MemoryStores::default().open("a").unwrap(), AtomicUsize::new(0)));
        write(&*local, (0..200).flat_map(|a| (-25..25).map(move |b: i64| (a.to_string(), b))), b"");
        let (table, locals) = (table::<(String, i64)>(), [local.clone() as Arc<dyn Store>]);
        let page = table.range::<(String, i64), Vec<u8>>(&locals, &Keys::with_first("15".to_owned()).limit(3)).unwrap();
        assert_eq!(page.rows.iter().map(|((_, b), _)| *b).collect::<Vec<_>>(), [-25, -24, -23]);
        assert!(local.1.load(Relaxed) < 30, "{:?} entries", local.1);
        write(&*local, (0..6).map(|b: i64| (String::new(), b)), &vec![0; 1_000_000]);
        let page = table.range::<(String, i64), Vec<u8>>(&locals, &Keys::range(..)).unwrap();
        assert_eq!((page.rows.len(), page.next), (4, Some((String::new(), 3))));
    }

    #[test]
    fn range_that_races_commits_sees_one_of_them() {
        let folder = tempfile::tempdir().unwrap();
        let locals = [DiskStores::open(folder.path(), 1 << 20, 1 << 20).unwrap().open("a").unwrap()];
        let table = table::<i32>();
        std::thread::scope(|threads| {
            let writer =
                threads.spawn(|| (0..200_u32).for_each(|turn| write(&*locals[0], -40..40, &turn.to_be_bytes())));
            while !writer.is_finished() {
                let page = table.range::<i32, Vec<u8>>(&locals, &Keys::range(..)).unwrap();
                assert!(page.rows.iter().all(|(_, value)| *value == page.rows[0].1), "{page:?}");
            }
        });
    }
}
