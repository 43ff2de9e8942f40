//! Turns the keys and values that name a schema into JSON.

use std::time::Duration;

use flowstone_client::internal::original_topic;
use flowstone_schemas::wire::{self, Payload, SchemaId};
use foldhash::HashMap;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::error::{Error, ErrorKind};
use crate::part::Part;
use crate::registry::{Loaded, Place, Registry};

/// Numbers of lookups that may be refused in a row: of likely ids, and of others. Each second allows one more.
const REFUSALS_MAX: [u64; 2] = [32, 4];
/// Lowest id that is unlikely. Random bytes that begin with 0 mostly give a higher one.
const UNLIKELY_ID: i32 = 1 << 24;
/// Time for which a registry that gave no answer is not asked again.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);
/// Maximum number of ids that are noted at once. Further ones count as unknown.
const NOTED_MAX: usize = 65_536;
/// Maximum number of places for which one id is noted at once.
const PLACES_MAX: usize = 1024;

/// A key or value that names a schema.
#[derive(Clone, Copy, Debug)]
pub struct Named<'a> {
    id: SchemaId,
    payload: Payload<'a>,
    /// Whether it is likely that a serializer wrote this, and that it is not other binary data.
    is_likely: bool,
    /// Its topic is empty until [`Named::in_topic`] sets it.
    place: Place<'a>,
}

/// The result for a key or value that names a schema.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Decoded {
    /// The schema's number. It is the GUID if the record names one, and the number is not known.
    pub id: SchemaId,
    /// [`Loaded::format_name`], if the schema was loaded.
    pub format: Option<&'static str>,
    /// JSON on one line, or why there is none.
    pub json: Result<String, Error>,
    /// The full name of the Protobuf message or of the Avro type, or the `title` of a JSON Schema. Only with JSON.
    pub record_name: Option<String>,
    /// Whether the JSON leaves out fields of Protobuf that the schema does not describe.
    pub has_unknown_fields: bool,
    /// Another Protobuf message that the record is if its writer did not count the entries of maps, as Java may not.
    pub other_record_name: Option<String>,
}

/// Decodes the records of one reader, a batch at a time: [`note`](Self::note) its keys and values,
/// [`load`](Self::load) their schemas, and [`decode`](Self::decode) them, which does not wait.
#[derive(Debug)]
pub struct Decoder {
    registry: Registry,
    noted: HashMap<SchemaId, Noted>,
    /// The ids of which something is still to be loaded, each with [`Named::is_likely`].
    unloaded: Vec<(SchemaId, bool)>,
    /// What is left of `REFUSALS_MAX`, as of `counted_at`.
    refusals_left: [u64; 2],
    counted_at: Instant,
    /// The registry's last failure to answer, and when to ask it again.
    outage: Option<(Error, Instant)>,
}

/// What is known of a noted id.
#[derive(Debug, Default)]
struct Noted {
    loaded: Option<Result<Loaded, Error>>,
    places: Vec<NotedPlace>,
}

/// A [`Place`] in which a record names an id.
#[derive(Debug)]
struct NotedPlace {
    topic: String,
    origin: Option<String>,
    part: Part,
    /// The result of [`Registry::check_place`], once it is known.
    checked: Option<Result<(), Error>>,
}

impl NotedPlace {
    fn is(&self, place: Place<'_>) -> bool {
        (&*self.topic, self.origin.as_deref(), self.part) == (place.topic, place.origin, place.part)
    }
}

impl<'a> Named<'a> {
    /// Sets the record's topic, so that it is not decoded with the schema of another topic.
    #[inline]
    #[must_use]
    pub fn in_topic(self, topic: &'a str) -> Self {
        Self { place: Place { topic, ..self.place }, ..self }
    }
}

impl Part {
    /// Returns the schema that `bytes`, this part of a record, names by a prefix or by one of the record's headers.
    /// A prefix with an id below 1 names none: small numbers of eight bytes begin like that.
    #[inline]
    pub fn named<'a>(
        self,
        bytes: Option<&'a [u8]>,
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Option<Named<'a>> {
        let (bytes, name) = (bytes?, self.header().as_bytes());
        let (mut header, mut origin) = (None, None);
        for given in headers {
            header = if given.0 == name { given.1 } else { header };
            origin = origin.or_else(|| original_topic(given));
        }
        let (id, payload) = wire::split(bytes, header)?;
        let is_likely = match id {
            _ if header.is_some() => true,
            SchemaId::Id(..=0) => return None,
            SchemaId::Id(id) => id < UNLIKELY_ID,
            SchemaId::Guid(_) => false,
        };
        Some(Named { id, payload, is_likely, place: Place { topic: "", origin, part: self } })
    }
}

impl Decoder {
    /// Creates a decoder. It asks `registry` only for the ids that records name.
    pub fn new(registry: Registry) -> Self {
        let (noted, unloaded) = (HashMap::default(), Vec::new());
        Self { registry, noted, unloaded, refusals_left: REFUSALS_MAX, counted_at: Instant::now(), outage: None }
    }

    /// Forgets the noted ids, before the next batch.
    pub fn clear(&mut self) {
        self.noted.clear();
        self.unloaded.clear();
    }

    /// Notes that the schema of `named` is needed.
    pub fn note(&mut self, named: Named<'_>) {
        let Named { id, is_likely, place, .. } = named;
        if self.noted.len() == NOTED_MAX && !self.noted.contains_key(&id) {
            return;
        }
        let places = &mut self.noted.entry(id).or_default().places;
        if places.len() < PLACES_MAX && !places.iter().any(|known| known.is(place)) {
            if places.iter().all(|known| known.checked.is_some()) {
                self.unloaded.push((id, is_likely));
            }
            let (topic, origin) = (place.topic.to_owned(), place.origin.map(str::to_owned));
            places.push(NotedPlace { topic, origin, part: place.part, checked: None });
        }
    }

    /// Returns whether no key or value that was noted names a schema.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.noted.is_empty()
    }

    /// Returns whether [`Self::load`] has anything to do.
    pub fn needs_loading(&self) -> bool {
        !self.unloaded.is_empty()
    }

    /// Loads the noted schemas.
    ///
    /// # Errors
    /// If one is missing because the registry cannot be reached or its settings are unusable. The others are loaded.
    #[inline(never)]
    pub fn load(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let mut outcome = Ok(());
            for (id, is_likely) in std::mem::take(&mut self.unloaded) {
                let mut noted = self.noted.remove(&id).unwrap_or_default();
                let loaded = self.load_one(id, is_likely).await;
                for place in &mut noted.places {
                    let checked = match &loaded {
                        Ok(loaded) => self.check_one(id, loaded, place).await,
                        Err(error) => Err(error.clone()),
                    };
                    if checked.as_ref().is_err_and(Error::is_outage) {
                        outcome.clone_from(&checked);
                    }
                    place.checked = Some(checked);
                }
                self.noted.insert(id, Noted { loaded: Some(loaded), ..noted });
            }
            outcome
        })
    }

    async fn check_one(&mut self, id: SchemaId, loaded: &Loaded, noted: &NotedPlace) -> Result<(), Error> {
        if noted.topic.is_empty() {
            return Ok(());
        }
        let place = Place { topic: &noted.topic, origin: noted.origin.as_deref(), part: noted.part };
        let paused = self.outage.as_ref().filter(|(_, until)| Instant::now() < *until).map(|(error, _)| error.clone());
        let checked = self.registry.check_place_unless(paused.as_ref(), id, &loaded.schema, place).await;
        if let Some(error) = checked.as_ref().err().filter(|error| error.is_outage() && paused.is_none()) {
            self.outage = Some((error.clone(), Instant::now() + OUTAGE_PAUSE));
        }
        checked
    }

    async fn load_one(&mut self, id: SchemaId, is_likely: bool) -> Result<Loaded, Error> {
        let stale = match self.registry.remembered(id) {
            Some((result, true)) => return result,
            other => other.map(|(result, _)| result),
        };
        let now = Instant::now();
        if let Some((error, _)) = self.outage.as_ref().filter(|(_, until)| now < *until) {
            return stale.and_then(Result::ok).ok_or_else(|| error.clone());
        }
        let seconds = now.duration_since(self.counted_at).as_secs();
        self.counted_at += Duration::from_secs(seconds);
        for (left, max) in self.refusals_left.iter_mut().zip(REFUSALS_MAX) {
            *left = max.min(*left + seconds);
        }
        let left = &mut self.refusals_left[usize::from(!is_likely)];
        if *left == 0 && !matches!(stale, Some(Ok(_))) {
            return stale.unwrap_or_else(|| Err(not_looked_up(id)));
        }
        match self.registry.ask(id).await {
            Err(error) if error.is_outage() => {
                self.outage = Some((error.clone(), Instant::now() + OUTAGE_PAUSE));
                self.registry.keep(id, stale.and_then(Result::ok)).ok_or(error)
            }
            loaded => loaded.inspect_err(|_| *left = left.saturating_sub(1)),
        }
    }

    /// Decodes a key or value whose schema was noted and loaded.
    pub fn decode(&self, Named { id, payload, place, .. }: Named<'_>) -> Decoded {
        let noted = self.noted.get(&id);
        let checked = noted.and_then(|noted| noted.places.iter().find(|it| it.is(place))?.checked.as_ref());
        let loaded = match (noted.and_then(|noted| noted.loaded.as_ref()), checked) {
            (Some(Err(error)), _) | (_, Some(Err(error))) => return Decoded::failed(id, None, error.clone()),
            (Some(Ok(loaded)), Some(Ok(()))) => loaded,
            _ => return Decoded::failed(id, None, not_looked_up(id)),
        };
        let id = loaded.id.map_or(id, SchemaId::Id);
        let misfit = |error| Error::new(ErrorKind::InvalidRecord, format!("it does not fit schema {id}: {error}"));
        let (format, schema) = (Some(loaded.format_name()), &loaded.schema);
        match schema.decode_noting_unknown(payload) {
            Ok((json, has_unknown_fields)) => Decoded {
                id,
                format,
                json: Ok(json),
                record_name: schema.record_name(payload).ok().flatten(),
                has_unknown_fields,
                other_record_name: schema.other_record_name(payload),
            },
            Err(error) => Decoded::failed(id, format, misfit(error)),
        }
    }
}

impl Decoded {
    fn failed(id: SchemaId, format: Option<&'static str>, error: Error) -> Self {
        Self { id, format, json: Err(error), record_name: None, has_unknown_fields: false, other_record_name: None }
    }
}

fn not_looked_up(id: SchemaId) -> Error {
    Error::new(ErrorKind::Unknown, format!("schema {id} was not looked up, because too many other ids were unknown"))
}
