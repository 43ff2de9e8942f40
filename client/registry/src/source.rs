//! Fetches the texts of schemas, from a cluster or from another registry.

use flowstone_client::schemas::{self as api, GetSchema, GetVersion, Guid, Reference, Schemas};
use flowstone_schemas::limits::{REACHED_BYTES_MAX, REACHED_MAX, REFERENCE_DEPTH_MAX};
use flowstone_schemas::wire::SchemaId;
use flowstone_schemas::{Format, Referenced};
use serde::Deserialize;

use crate::error::{Error, ErrorKind};
use crate::remote::Remote;

#[derive(Clone, Debug)]
pub(crate) enum Source {
    Cluster(Schemas),
    Remote(Remote),
}

/// A schema as a registry has it.
#[derive(Debug, PartialEq)]
pub(crate) struct Text {
    pub(crate) format: Format,
    pub(crate) text: String,
    references: Vec<Reference>,
}

/// A fetched schema, with the numbers that the registry has told.
pub(crate) struct Fetched {
    pub(crate) id: Option<i32>,
    pub(crate) version: Option<i32>,
    pub(crate) text: Text,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    id: Option<i32>,
    version: Option<i32>,
    schema_type: Option<String>,
    schema: String,
    references: Option<Vec<AnsweredReference>>,
}

#[derive(Deserialize)]
struct AnsweredReference {
    name: String,
    subject: String,
    version: i32,
}

impl Source {
    pub(crate) async fn by_id(&self, id: SchemaId) -> Result<Fetched, Error> {
        match (self, id) {
            (Self::Remote(remote), SchemaId::Id(id)) => {
                Ok(Fetched { id: Some(id), ..ask(remote, &format!("/schemas/ids/{id}")).await? })
            }
            (Self::Remote(remote), SchemaId::Guid(_)) => ask(remote, &format!("/schemas/guids/{id}")).await,
            (Self::Cluster(schemas), _) => {
                check_in_use(schemas).await?;
                let request = match id {
                    SchemaId::Id(id) => GetSchema::by_id(id),
                    SchemaId::Guid(guid) => GetSchema::by_guid(Guid::new(guid)),
                };
                let found = schemas.get(request).await?;
                Ok(Fetched { id: Some(found.id), version: None, text: text_of(found.source)? })
            }
        }
    }

    /// Returns the subjects that have or had the schema with this id, as far as the user may see them.
    pub(crate) async fn subjects_of(&self, id: i32) -> Result<Vec<String>, Error> {
        match self {
            Self::Remote(remote) => remote.get(&format!("/schemas/ids/{id}/subjects?deleted=true")).await,
            Self::Cluster(schemas) => {
                let found = schemas.get(GetSchema::by_id(id).with_versions(true)).await?;
                Ok(found.versions.into_iter().map(|version| version.subject).collect())
            }
        }
    }

    /// A version that is `referenced` is also found if it is deleted.
    pub(crate) async fn by_version(&self, subject: &str, version: i32, referenced: bool) -> Result<Fetched, Error> {
        let deleted = referenced && version != api::LATEST;
        match self {
            Self::Remote(remote) => {
                let version = if version == api::LATEST { "latest".to_owned() } else { version.to_string() };
                let query = if deleted { "?deleted=true" } else { "" };
                ask(remote, &format!("/subjects/{}/versions/{version}{query}", Remote::segment(subject))).await
            }
            Self::Cluster(schemas) => {
                check_in_use(schemas).await?;
                let found = schemas.get_version(GetVersion::new(subject, version).deleted(deleted)).await?;
                let (id, version) = (Some(found.version.id), Some(found.version.version));
                Ok(Fetched { id, version, text: text_of(found.source)? })
            }
        }
    }

    /// Fetches all schemas that `root` reaches: each name once, and each schema after those that it refers to.
    pub(crate) async fn reached_by(&self, root: &Text) -> Result<Vec<Referenced>, Error> {
        let (mut reached, mut bytes) = (Vec::<Referenced>::new(), 0);
        // The chain of schemas whose references are being fetched, each with the number of those that are done.
        let mut chain: Vec<(Reference, Text, usize)> = Vec::new();
        let mut of_root = root.references.iter();
        loop {
            let next = match chain.last_mut() {
                Some((_, text, done)) => text.references.get(std::mem::replace(done, *done + 1)).cloned(),
                None => of_root.next().cloned(),
            };
            let Some(next) = next else {
                let Some((Reference { name, .. }, Text { text, .. }, _)) = chain.pop() else { return Ok(reached) };
                reached.push(Referenced { name, text });
                continue;
            };
            if reached.iter().any(|it| it.name == next.name) {
                continue;
            }
            let name = next.name.escape_debug().to_string();
            if chain.iter().any(|(it, ..)| it.name == next.name) {
                return Err(invalid(format!("its references form a circle at `{name}`")));
            } else if chain.len() == REFERENCE_DEPTH_MAX {
                return Err(invalid(format!("its references are more than {REFERENCE_DEPTH_MAX} deep")));
            } else if reached.len() + chain.len() == REACHED_MAX {
                return Err(invalid(format!("it reaches more than {REACHED_MAX} schemas")));
            }
            let fetched = self.by_version(&next.subject, next.version, true).await.map_err(|error| {
                let error = if error.kind() == ErrorKind::Unknown { invalid(error.to_string()) } else { error };
                error.context(format_args!("its reference `{name}`"))
            })?;
            bytes += fetched.text.text.len();
            if bytes > REACHED_BYTES_MAX {
                return Err(invalid(format!("its references have more than {REACHED_BYTES_MAX} bytes")));
            }
            chain.push((next, fetched.text, 0));
        }
    }
}

/// Fails if the cluster's registry was never used, because any call to it would create its topic.
async fn check_in_use(schemas: &Schemas) -> Result<(), Error> {
    if schemas.is_in_use().await? {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Unknown, "this cluster has no schemas"))
}

async fn ask(remote: &Remote, path: &str) -> Result<Fetched, Error> {
    let Answer { id, version, schema_type, schema, references } = remote.get(path).await?;
    let format = format_named(schema_type.as_deref().unwrap_or("AVRO"))?;
    let references = references.into_iter().flatten().map(|it| Reference::new(it.name, it.subject, it.version));
    let text = Text { format, text: schema, references: references.collect() };
    Ok(Fetched { id: id.filter(|id| *id >= 0), version, text })
}

fn text_of(source: api::Source) -> Result<Text, Error> {
    Ok(Text { format: format_named(source.format.as_str())?, text: source.text, references: source.references })
}

fn format_named(name: &str) -> Result<Format, Error> {
    match name {
        "AVRO" => Ok(Format::Avro),
        "PROTOBUF" => Ok(Format::Protobuf),
        "JSON" => Ok(Format::Json),
        _ => Err(invalid(format!("its format `{:.40}` is not supported", name.escape_debug().to_string()))),
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidSchema, message)
}
