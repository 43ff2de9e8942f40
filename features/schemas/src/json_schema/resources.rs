//! Finds what `$id` and the anchors name in a schema and its references, and resolves `$ref` to a place there.

use std::collections::HashMap;

use flowstone_basics::text::unmarked;

use super::url;
use super::wording::short;
use crate::dialect::Referenced;
use crate::error::SchemaError;
use crate::json::{Json, Kind};
use crate::limits::{LEVELS_MAX, REFS_MAX};

/// Maximum size of a resolved `$id`, in bytes. Each `$id` inside it repeats it.
const URL_BYTES_MAX: usize = 2_048;
/// Maximum size of all resolved `$id` of a schema and its references, in bytes.
const ALL_URL_BYTES_MAX: usize = 8 << 20;
/// Maximum number of `$dynamicAnchor` and `$recursiveAnchor` in a schema and its references.
const DYNAMIC_ANCHORS_MAX: usize = 100;
/// The name under which `$recursiveAnchor` counts as a dynamic anchor.
pub(super) const RECURSIVE_ANCHOR: &str = "";

/// The keywords whose value is a schema or an array of schemas.
const WITH_SCHEMAS: &str = "additionalItems additionalProperties allOf anyOf contains contentSchema else if items not \
    oneOf prefixItems propertyNames then unevaluatedItems unevaluatedProperties";
/// The keywords whose value is an object of schemas.
const WITH_NAMED_SCHEMAS: &str = "$defs definitions dependencies dependentSchemas patternProperties properties";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

impl Draft {
    /// Returns the draft whose meta-schema, or a part of it, has this URL.
    fn of(url: &str) -> Option<Self> {
        let path = url::split(url).0.split_once("://json-schema.org/")?.1;
        let is_in = |draft| path.strip_prefix(draft).is_some_and(|it| it == "schema" || it.starts_with("meta/"));
        let drafts = [
            ("draft-04/", Self::V4),
            ("draft-06/", Self::V6),
            ("draft-07/", Self::V7),
            ("", Self::V7),
            ("draft/2019-09/", Self::V2019),
            ("draft/2020-12/", Self::V2020),
        ];
        drafts.into_iter().find(|(folder, _)| is_in(*folder)).map(|(_, draft)| draft)
    }
}

/// The schema itself, or one that it refers to.
pub(super) struct Document<'a> {
    /// `None` for the schema itself.
    name: Option<&'a str>,
    text: &'a str,
    /// With sorted members, for [`member`].
    json: Json,
}

impl Document<'_> {
    pub(super) fn error(&self, at: usize, message: &str) -> SchemaError {
        let error = SchemaError::at(self.text, at, message);
        match self.name {
            Some(name) => error.in_reference(name),
            None => error,
        }
    }
}

/// Returns the schema's document, then those of its references.
pub(super) fn documents<'a>(
    text: &'a str,
    json: Json,
    referenced: &'a [Referenced],
) -> Result<Vec<Document<'a>>, SchemaError> {
    let mut documents = vec![Document { name: None, text, json }];
    for Referenced { name, text } in referenced {
        let text = unmarked(text);
        let json = Json::parse(text, LEVELS_MAX).map_err(|error| error.in_reference(name))?;
        documents.push(Document { name: Some(name), text, json });
    }
    for document in &mut documents {
        if !matches!(document.json.kind, Kind::Object(_) | Kind::Bool(_)) {
            return Err(document.error(document.json.at, "a schema must be an object, `true` or `false`"));
        }
        if let Some(at) = excess_reference(&document.json, &mut 0) {
            return Err(document.error(at, &format!("the schema has more than {REFS_MAX} `$ref`")));
        }
        document.json.sort();
    }
    Ok(documents)
}

/// Returns the offset of the first reference beyond the limit.
fn excess_reference(json: &Json, count: &mut usize) -> Option<usize> {
    match &json.kind {
        Kind::Array(items) => items.iter().find_map(|item| excess_reference(item, count)),
        Kind::Object(members) => members.iter().find_map(|(name, value)| {
            *count += usize::from(matches!(&**name, "$ref" | "$dynamicRef" | "$recursiveRef"));
            if *count > REFS_MAX { Some(value.at) } else { excess_reference(value, count) }
        }),
        _ => None,
    }
}

/// Returns a member of a sorted object. Of two with the same name, the last counts.
pub(super) fn member<'a>(json: &'a Json, name: &str) -> Option<&'a Json> {
    let Kind::Object(members) = &json.kind else { return None };
    members[..members.partition_point(|(it, _)| **it <= *name)].last().filter(|(it, _)| it == name).map(|it| &it.1)
}

/// Returns the members of a sorted object. Of two with the same name, the last counts.
pub(super) fn members(json: &Json) -> Option<Vec<(&str, &Json)>> {
    let Kind::Object(members) = &json.kind else { return None };
    Some(members.chunk_by(|a, b| a.0 == b.0).filter_map(<[_]>::last).map(|(name, value)| (&**name, value)).collect())
}

/// A subschema, and the index of the innermost resource that has it.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) json: &'a Json,
    pub(super) resource: usize,
}

/// A document, or a subschema with a URL of its own.
pub(super) struct Resource<'a> {
    url: String,
    root: &'a Json,
    pub(super) document: &'a Document<'a>,
    pub(super) draft: Draft,
    pub(super) dynamic_anchors: Vec<(&'a str, &'a Json)>,
}

#[derive(Default)]
pub(super) struct Resources<'a> {
    pub(super) all: Vec<Resource<'a>>,
    by_url: HashMap<String, usize>,
    /// By the address of the root.
    by_root: HashMap<usize, usize>,
    anchors: HashMap<(usize, String), &'a Json>,
    dynamic_anchor_count: usize,
    url_bytes: usize,
}

impl<'a> Resources<'a> {
    pub(super) fn new(documents: &'a [Document<'a>]) -> Result<Self, SchemaError> {
        let mut resources = Self::default();
        for document in documents {
            // A reference without `$schema` has the draft of the schema, and its name is relative to the schema's URL.
            let (base, draft) = resources.all.first().map_or(("", Draft::V7), |first| (&first.url, first.draft));
            let name = url::split(document.name.unwrap_or_default()).0;
            let url = url::resolve(base, name);
            let index = resources.all.len();
            resources.walk(document, &document.json, (&url, draft), None)?;
            resources.by_url.entry(url).or_insert(index);
            resources.by_url.entry(name.to_owned()).or_insert(index);
        }
        Ok(resources)
    }

    /// Registers the names in `json` and below it. `parent` is the resource around it, which has that URL and draft.
    fn walk(
        &mut self,
        document: &'a Document<'a>,
        json: &'a Json,
        (base, outer_draft): (&str, Draft),
        parent: Option<usize>,
    ) -> Result<(), SchemaError> {
        let text = |keyword| member(json, keyword).and_then(Json::as_str);
        let draft = text("$schema").and_then(Draft::of).unwrap_or(outer_draft);
        let is_hidden = draft <= Draft::V7 && parent.is_some() && text("$ref").is_some();
        let id = text(if draft == Draft::V4 { "id" } else { "$id" }).filter(|_| !is_hidden);
        let (path, fragment) = url::split(id.unwrap_or_default());
        let own_url = (!path.is_empty()).then(|| url::resolve(base, path));
        let base = own_url.as_deref().unwrap_or(base);
        let resource = match parent {
            Some(parent) if own_url.is_none() => parent,
            _ if base.len() > URL_BYTES_MAX => {
                return Err(document.error(json.at, &format!("the schema's URL has more than {URL_BYTES_MAX} bytes")));
            }
            _ if self.url_bytes > ALL_URL_BYTES_MAX => {
                return Err(SchemaError::too_large("the schema is too large once each `$id` is resolved"));
            }
            _ => {
                let index = self.all.len();
                self.url_bytes += base.len();
                self.all.push(Resource { url: base.to_owned(), root: json, document, draft, dynamic_anchors: vec![] });
                self.by_url.entry(base.to_owned()).or_insert(index);
                self.by_root.insert(address(json), index);
                index
            }
        };
        let draft = self.all[resource].draft;
        let dynamic = match draft {
            Draft::V2019 if parent != Some(resource) && has_recursive_anchor(json) => Some(RECURSIVE_ANCHOR),
            Draft::V2020 => text("$dynamicAnchor"),
            _ => None,
        };
        for name in [Some(fragment), text("$anchor"), dynamic].into_iter().flatten().filter(|it| !it.is_empty()) {
            self.anchors.entry((resource, name.to_owned())).or_insert(json);
        }
        if let Some(name) = dynamic {
            self.all[resource].dynamic_anchors.push((name, json));
            self.dynamic_anchor_count += 1;
            if self.dynamic_anchor_count > DYNAMIC_ANCHORS_MAX {
                let message = format!("the schema has more than {DYNAMIC_ANCHORS_MAX} dynamic anchors");
                return Err(document.error(json.at, &message));
            }
        }
        for (keyword, value) in members(json).unwrap_or_default() {
            let is_in = |keywords: &str| keywords.split(' ').any(|it| it == keyword);
            let schemas = match &value.kind {
                Kind::Array(items) if is_in(WITH_SCHEMAS) => items.iter().collect(),
                Kind::Object(named) if is_in(WITH_NAMED_SCHEMAS) => named.iter().map(|it| &it.1).collect(),
                Kind::Object(_) if is_in(WITH_SCHEMAS) => vec![value],
                _ => Vec::new(),
            };
            for schema in schemas {
                self.walk(document, schema, (base, draft), Some(resource))?;
            }
        }
        Ok(())
    }

    pub(super) fn root(&self, resource: usize) -> Place<'a> {
        Place { json: self.all[resource].root, resource }
    }

    /// Returns the place of `json`, which is inside `parent`.
    pub(super) fn inside(&self, parent: Place<'a>, json: &'a Json) -> Place<'a> {
        Place { json, resource: self.by_root.get(&address(json)).copied().unwrap_or(parent.resource) }
    }

    /// Returns what `reference` names when it is written in the resource `from`, or `None` for a meta-schema.
    pub(super) fn resolve(&self, from: usize, reference: &str) -> Result<Option<Place<'a>>, String> {
        let (path, fragment) = url::split(reference);
        let url = url::resolve(&self.all[from].url, path);
        let known = if path.is_empty() { Some(&from) } else { self.by_url.get(&url).or(self.by_url.get(path)) };
        let Some(&resource) = known else {
            let remedy = "register it, and declare it as a reference with that name; nothing is fetched";
            return Draft::of(&url).map(|_| None).ok_or_else(|| format!("`{}` is unknown; {remedy}", short(path)));
        };
        let place = url::decode(fragment).and_then(|fragment| match fragment.strip_prefix('/') {
            _ if fragment.is_empty() => Some(self.root(resource)),
            Some(pointer) => self.follow(self.root(resource), pointer),
            None => self.anchors.get(&(resource, fragment)).map(|json| Place { json, resource }),
        });
        place.map(Some).ok_or_else(|| format!("`{}` names no part of the schema", short(reference)))
    }

    /// Follows a JSON pointer without its first slash.
    fn follow(&self, root: Place<'a>, pointer: &str) -> Option<Place<'a>> {
        pointer.split('/').try_fold(root, |place, token| {
            let json = match &place.json.kind {
                Kind::Array(items) => items.get(token.parse::<usize>().ok()?),
                _ => member(place.json, &token.replace("~1", "/").replace("~0", "~")),
            };
            Some(self.inside(place, json?))
        })
    }
}

pub(super) fn has_recursive_anchor(json: &Json) -> bool {
    member(json, "$recursiveAnchor").is_some_and(|it| it.kind == Kind::Bool(true))
}

/// Returns a number that no other value of the documents has.
pub(super) fn address(json: &Json) -> usize {
    std::ptr::from_ref(json).addr()
}
