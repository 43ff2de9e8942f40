//! Loads schemas, and remembers them.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::Client;
use flowstone_client::schemas::LATEST;
use flowstone_schemas::limits::STACK_BYTES;
use flowstone_schemas::wire::SchemaId;
use flowstone_schemas::{Format, Referenced, Schema, Strictness};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use crate::cache::Cache;
use crate::error::{Error, ErrorKind};
use crate::kinship::{self, Kinship};
use crate::mirrored;
use crate::part::Part;
use crate::remote::Remote;
use crate::source::{Fetched, Source, Text};

/// Time for which the registry's answer about an id is used. After that, a lost permission shows.
const ANSWER_LIFETIME: Duration = Duration::from_secs(10);
/// The same for an id that the registry does not know, or does not show.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(2);
const ANSWERS_MAX: usize = 1024;
/// Maximum size of the texts of cached schemas. Each also counts `SCHEMA_BYTES`.
const PARSED_BYTES_MAX: usize = 16 << 20;
const SCHEMA_BYTES: usize = 2 << 10;

/// One permit for each thread that parses, in the whole process.
static PARSERS: Semaphore = Semaphore::const_new(2);

/// A schema registry as one user sees it. Clones share their cache.
#[derive(Clone)]
pub struct Registry {
    source: Arc<Source>,
    /// The cluster whose own registry this is. A remote registry is the user's choice for all topics.
    cluster: Option<Client>,
    answers: Arc<Mutex<Cache<Answer>>>,
    kinships: Arc<Mutex<Kinships>>,
    parsed: SchemaCache,
    runtime: Option<Handle>,
    timeout: Option<Duration>,
}

/// Parsed schemas, which the users of one registry may share. A [`Registry`] takes one from here only after the
/// registry has shown it to its own user. Nothing awaits under the lock.
#[derive(Clone)]
pub struct SchemaCache(Arc<Mutex<Cache<Parsed>>>);

/// For a schema's id and a topic's subject: how they relate, and until when that counts.
type Kinships = Cache<(Kinship, Instant), (i32, String)>;

/// Where a key or a value was read.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// The record's topic.
    pub topic: &'a str,
    /// For a dead letter, the topic that its record came from.
    pub origin: Option<&'a str>,
    /// Which of the two it is.
    pub part: Part,
}

/// A schema, and the text that it was parsed from.
type Parsed = (Arc<Text>, Schema);

/// What the registry has said about an id, which may be a GUID: the schema's number, or a refusal.
#[derive(Clone)]
struct Answer {
    result: Result<Option<i32>, Error>,
    expires_at: Instant,
}

/// A parsed schema.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Loaded {
    /// `None` only for a schema that another registry has found by its GUID.
    pub id: Option<i32>,
    /// The version, if the schema was loaded by its subject.
    pub version: Option<i32>,
    /// The schema.
    pub schema: Schema,
}

/// A version of a subject. It is written as `latest` or as its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Version {
    /// The newest one that is not deleted.
    Latest,
    /// From 1.
    Number(i32),
}

impl Registry {
    /// Returns the registry of the cluster, with the permissions of `client`. Loading does not create its topic.
    pub fn of(client: &Client) -> Self {
        Self { cluster: Some(client.clone()), ..Self::new(Source::Cluster(client.schemas())) }
    }

    /// Returns another registry.
    pub fn remote(remote: Remote) -> Self {
        Self::new(Source::Remote(remote))
    }

    fn new(source: Source) -> Self {
        let (source, answers) = (Arc::new(source), Arc::new(Mutex::new(Cache::new(ANSWERS_MAX))));
        let kinships = Arc::new(Mutex::new(Cache::new(ANSWERS_MAX)));
        Self { source, cluster: None, answers, kinships, parsed: SchemaCache::default(), runtime: None, timeout: None }
    }

    /// Keeps parsed schemas in `cache`, instead of a cache of its own.
    #[must_use]
    pub fn sharing(self, cache: &SchemaCache) -> Self {
        Self { parsed: cache.clone(), ..self }
    }

    /// Loads on this runtime, which then serves the connections.
    #[must_use]
    pub fn on(self, runtime: Handle) -> Self {
        Self { runtime: Some(runtime), ..self }
    }

    /// Limits the time for which a caller waits for a schema with its references. With [`Self::on`], loading goes on
    /// after that. By default, only each request has a limit.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Returns the schema that a record names. A known schema stays usable while the registry cannot be reached.
    ///
    /// # Errors
    /// Any [`ErrorKind`] but `InvalidRecord`.
    #[inline(never)]
    pub fn load(&self, id: SchemaId) -> BoxFuture<'_, Result<Loaded, Error>> {
        Box::pin(async move {
            let stale = match self.remembered(id) {
                Some((result, true)) => return result,
                other => other.and_then(|(result, _)| result.ok()),
            };
            match self.ask(id).await {
                Err(error) if error.is_outage() => self.keep(id, stale).ok_or(error),
                loaded => loaded,
            }
        })
    }

    /// Checks that `schema`, which a record names as `id`, can be that of a record in this `place`.
    ///
    /// # Errors
    /// `InvalidRecord` if the topic has a subject, and the schema is of another type and belongs only to other topics.
    /// Also if this is the cluster's registry, and a mirror fills the topic without importing its source's schemas.
    /// An [outage](Error::is_outage) if that is not known.
    #[inline(never)]
    pub fn check_place<'a>(
        &'a self,
        id: SchemaId,
        schema: &'a Schema,
        place: Place<'a>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.check_place_unless(None, id, schema, place)
    }

    /// Like [`Self::check_place`]. During an `outage`, the registry is not asked.
    pub(crate) fn check_place_unless<'a>(
        &'a self,
        outage: Option<&'a Error>,
        id: SchemaId,
        schema: &'a Schema,
        place: Place<'a>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            // A GUID is a hash of its schema, so it means the same in every registry.
            let SchemaId::Id(id) = id else { return Ok(()) };
            let (mut topic, part) = (place.topic, place.part);
            let mut kinship = self.kinship(outage, id, schema, (topic, part)).await?;
            if let Some(origin) = place.origin.filter(|_| !matches!(kinship, Kinship::Own | Kinship::Mirrored)) {
                (topic, kinship) = (origin, self.kinship(outage, id, schema, (origin, part)).await?);
            }
            if kinship == Kinship::Mirrored {
                let message = format!(
                    "it names schema {id} of another registry, since the mirror of {} imports no schemas. Set `registry` \
                     in the copier's file, or name a registry that has the source's ids with `--registry` or \
                     `http.registry`; after `flowstone schema import`, that can be this cluster's",
                    topic.escape_debug()
                );
                return Err(Error::new(ErrorKind::InvalidRecord, message));
            }
            let Kinship::Foreign(other) = kinship else { return Ok(()) };
            let (other, own) = (other.escape_debug(), part.subject(topic));
            let message = format!(
                "it names schema {id}, which belongs to {other} and does not fit {own}; its producer may use another \
                 registry. If the record does have that schema, register it under its type's name too"
            );
            Err(Error::new(ErrorKind::InvalidRecord, message))
        })
    }

    /// Returns how a schema relates to a topic. An earlier answer stays usable while the registry cannot be reached.
    async fn kinship(
        &self,
        outage: Option<&Error>,
        id: i32,
        schema: &Schema,
        (topic, part): (&str, Part),
    ) -> Result<Kinship, Error> {
        let key = (id, part.subject(topic));
        let known = self.kinships.lock().get(key.clone());
        if let Some((kinship, _)) = known.as_ref().filter(|(_, expires_at)| Instant::now() < *expires_at) {
            return Ok(kinship.clone());
        }
        let answer = match outage {
            Some(error) => Err(error.clone()),
            None => self.ask_for_kinship(id, schema, topic, &key.1).await,
        };
        let kinship = match answer {
            Err(error) if error.is_outage() => known.ok_or(error)?.0,
            answer => answer.unwrap_or(Kinship::Unknown),
        };
        let lifetime = if matches!(kinship, Kinship::Foreign(_)) { REFUSAL_LIFETIME } else { ANSWER_LIFETIME };
        self.kinships.lock().insert(key, (kinship.clone(), Instant::now() + lifetime), 1);
        Ok(kinship)
    }

    async fn ask_for_kinship(&self, id: i32, schema: &Schema, topic: &str, own: &str) -> Result<Kinship, Error> {
        if let Some(client) = self.cluster.clone() {
            let topic = topic.to_owned();
            if self.run(Box::pin(async move { mirrored::lacks_schemas(&client, &topic).await })).await? {
                return Ok(Kinship::Mirrored);
            }
        }
        let newest = self.load_version(own, Version::Latest).await?;
        if newest.id == Some(id) {
            return Ok(Kinship::Own);
        }
        let (source, schema, topic, own) = (Arc::clone(&self.source), schema.clone(), topic.to_owned(), own.to_owned());
        self.run(Box::pin(async move {
            let subjects = source.subjects_of(id).await?;
            on_large_stack(move || kinship::judge(&schema, &subjects, &topic, (&own, &newest.schema))).await
        }))
        .await
    }

    /// Asks the registry for `id`, and remembers its answer.
    pub(crate) fn ask(&self, id: SchemaId) -> BoxFuture<'_, Result<Loaded, Error>> {
        let registry = self.clone();
        self.run(Box::pin(async move {
            let loaded = async { registry.parse(id, registry.source.by_id(id).await?).await }.await;
            let loaded = loaded.map_err(|error| error.context(format_args!("schema {id}")));
            if !loaded.as_ref().is_err_and(Error::is_outage) {
                registry.remember(id, &loaded);
            }
            loaded
        }))
    }

    /// Renews an earlier answer, because the registry gives none.
    pub(crate) fn keep(&self, id: SchemaId, stale: Option<Loaded>) -> Option<Loaded> {
        stale.inspect(|stale| self.remember(id, &Ok(stale.clone())))
    }

    #[cfg(test)]
    pub(crate) fn expire(&self, id: SchemaId) {
        let mut answers = self.answers.lock();
        let answer = answers.get(id).expect("an answer");
        answers.insert(id, Answer { expires_at: Instant::now(), ..answer }, 1);
    }

    /// Returns a version of a subject, with its id. This always asks the registry.
    ///
    /// # Errors
    /// Any [`ErrorKind`] but `InvalidRecord`.
    #[inline(never)]
    pub fn load_version(&self, subject: &str, version: Version) -> BoxFuture<'_, Result<Loaded, Error>> {
        let (registry, subject) = (self.clone(), subject.to_owned());
        self.run(Box::pin(async move {
            let number = if let Version::Number(number) = version { number } else { LATEST };
            let loading = async {
                let fetched = registry.source.by_version(&subject, number, false).await?;
                let lacks_id = || Error::new(ErrorKind::Unreachable, "the registry's answer has no id; check the URL");
                registry.parse(SchemaId::Id(fetched.id.ok_or_else(lacks_id)?), fetched).await
            };
            loading.await.map_err(|error| error.context(format_args!("subject {subject}, version {version}")))
        }))
    }

    /// Returns the last result for `id`, and whether it may still be used.
    pub(crate) fn remembered(&self, id: SchemaId) -> Option<(Result<Loaded, Error>, bool)> {
        let Answer { result, expires_at } = self.answers.lock().get(id)?;
        let result = match result {
            Ok(number) => Ok(Loaded { id: number, version: None, schema: self.parsed.0.lock().get(id)?.1 }),
            Err(error) => Err(error),
        };
        Some((result, Instant::now() < expires_at))
    }

    fn remember(&self, id: SchemaId, loaded: &Result<Loaded, Error>) {
        let is_refusal = loaded.as_ref().is_err_and(|error| error.kind() != ErrorKind::InvalidSchema);
        let expires_at = Instant::now() + if is_refusal { REFUSAL_LIFETIME } else { ANSWER_LIFETIME };
        let result = loaded.as_ref().map(|loaded| loaded.id).map_err(Error::clone);
        self.answers.lock().insert(id, Answer { result, expires_at }, 1);
    }

    fn run<T: Send + 'static>(&self, work: BoxFuture<'static, Result<T, Error>>) -> BoxFuture<'_, Result<T, Error>> {
        let unreachable = |why| Err(Error::new(ErrorKind::Unreachable, why));
        Box::pin(async move {
            let work = async {
                let Some(runtime) = &self.runtime else { return work.await };
                runtime.spawn(work).await.unwrap_or_else(|error| unreachable(format!("loading ended early: {error}")))
            };
            let Some(timeout) = self.timeout else { return work.await };
            let late = |_| unreachable(format!("the schema registry has not answered within {timeout:?}"));
            tokio::time::timeout(timeout, work).await.unwrap_or_else(late)
        })
    }

    /// Fetches the references and parses the schema, unless the cache has this text.
    async fn parse(&self, key: SchemaId, Fetched { id, version, text }: Fetched) -> Result<Loaded, Error> {
        let cached = self.parsed.0.lock().get(key);
        if let Some((_, schema)) = cached.filter(|(known, _)| **known == text) {
            return Ok(Loaded { id, version, schema });
        }
        let (referenced, text) = (self.source.reached_by(&text).await?, Arc::new(text));
        let weight = SCHEMA_BYTES + text.text.len() + referenced.iter().map(|it| it.text.len()).sum::<usize>();
        let schema = parse_on_thread(Arc::clone(&text), referenced).await?;
        self.parsed.0.lock().insert(key, (text, schema.clone()), weight);
        Ok(Loaded { id, version, schema })
    }
}

async fn parse_on_thread(text: Arc<Text>, referenced: Vec<Referenced>) -> Result<Schema, Error> {
    let parsed =
        on_large_stack(move || Schema::parse(text.format, &text.text, &referenced, Strictness::Lenient)).await?;
    parsed.map_err(|error| invalid(&error.to_string()))
}

/// Runs `work` on a thread whose stack suffices for the deepest schema.
async fn on_large_stack<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let (permit, (sender, done)) = (PARSERS.acquire().await, oneshot::channel());
    let work = move || {
        let _ = sender.send(work());
        drop(permit);
    };
    let started = std::thread::Builder::new().name("schema".to_owned()).stack_size(STACK_BYTES).spawn(work);
    started
        .map_err(|error| Error::new(ErrorKind::Unreachable, format!("cannot start a thread to parse it: {error}")))?;
    done.await.map_err(|_| invalid("its parser has failed"))
}

fn invalid(why: &str) -> Error {
    Error::new(ErrorKind::InvalidSchema, format!("it is not valid: {why}"))
}

impl Loaded {
    /// Returns the name of the format in Confluent's API: `AVRO`, `PROTOBUF` or `JSON`.
    pub fn format_name(&self) -> &'static str {
        match self.schema.format() {
            Format::Avro => "AVRO",
            Format::Protobuf => "PROTOBUF",
            _ => "JSON",
        }
    }
}

impl Default for SchemaCache {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Cache::new(PARSED_BYTES_MAX))))
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Registry").field(&self.source).finish()
    }
}

impl FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(number @ 1..) => Ok(Self::Number(number)),
            _ if text.eq_ignore_ascii_case("latest") => Ok(Self::Latest),
            _ => Err("write `latest`, or the number of a version"),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Number(number) => write!(f, "{number}"),
        }
    }
}
