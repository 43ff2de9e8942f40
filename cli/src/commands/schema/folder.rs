//! Reads a tree of schema files, finds which files each one uses, and orders them with dependencies first.

use super::file::{BUILT_IN, FileArgs, imports};
use crate::failure::{Failure, Outcome};
use flowstone_client::schemas::{Format, Source};
use flowstone_registry::Names;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

pub(super) struct File {
    /// Path in the folder, with `/`.
    pub(super) path: String,
    pub(super) subject: String,
    /// The schema without references, or why the file cannot be registered.
    pub(super) source: Result<Source, String>,
    /// The name of each reference, with the index of its file; `None` if no file of the folder defines it.
    pub(super) uses: Vec<(String, Option<usize>)>,
}

/// Returns the schema files below `folder`, sorted by path. It leaves out hidden files and folders, `node_modules`,
/// and the `excluded` paths in the folder.
pub(super) fn read(folder: &Path, excluded: &[&Path]) -> Outcome<Vec<File>> {
    let mut paths = BTreeMap::new();
    list(folder, "", &mut Vec::new(), &mut paths)?;
    paths.retain(|path, _| !excluded.iter().any(|it| Path::new(path).starts_with(it)));
    let message = |failure| if let Failure::Error { message, .. } = failure { message } else { String::new() };
    let read = |(path, file)| (path, FileArgs::of(file).read().map_err(message));
    let files = link(paths.into_iter().map(read).collect());
    check_root(folder, &files)?;
    Ok(files)
}

/// Refuses a folder above the one in which imports begin. Its files would get subjects that no serializer looks for.
fn check_root(folder: &Path, files: &[File]) -> Outcome {
    for (name, _) in
        files.iter().flat_map(|it| &it.uses).filter(|(name, file)| file.is_none() && name.ends_with(".proto"))
    {
        if let Some(inner) = files.iter().find_map(|it| it.path.strip_suffix(name.as_str())?.strip_suffix('/')) {
            let root = folder.join(inner);
            return Err(Failure::usage(format!(
                "the import {name} begins in {}; push that folder, and --exclude it here",
                root.display()
            )));
        }
    }
    Ok(())
}

/// Returns whether a file is JSON without any common keyword of JSON Schema, such as `package.json` or a sample record.
pub(super) fn is_other_json(file: &File) -> bool {
    const KEYWORDS: &str = "$id $ref $defs definitions properties patternProperties allOf anyOf oneOf enum const";
    let Ok(Source { format: Format::Json, text, .. }) = &file.source else { return false };
    let Ok(json) = serde_json::from_str::<serde_json::Value>(text) else { return false };
    let has_draft = json["$schema"].as_str().is_some_and(|url| url.contains("json-schema.org"));
    let has_type = json.get("type").is_some_and(|it| it != "module" && it != "commonjs");
    !has_draft && !has_type && KEYWORDS.split(' ').all(|keyword| json.get(keyword).is_none())
}

/// `parents` are the real paths of the folders around this one. A link back to one of them is not followed.
fn list(folder: &Path, prefix: &str, parents: &mut Vec<PathBuf>, paths: &mut BTreeMap<String, PathBuf>) -> Outcome {
    let unreadable = |error| Failure::usage(format!("cannot read the folder {}: {error}", folder.display()));
    let real = folder.canonicalize().map_err(unreadable)?;
    if parents.contains(&real) {
        return Ok(());
    }
    parents.push(real);
    for entry in folder.read_dir().map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let (name, file) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        if name.starts_with('.') || name == "node_modules" {
            continue;
        }
        if file.is_dir() {
            list(&file, &format!("{prefix}{name}/"), parents, paths)?;
        } else if [".proto", ".avsc", ".json"].iter().any(|end| name.to_ascii_lowercase().ends_with(end)) {
            paths.insert(format!("{prefix}{name}"), file);
        }
    }
    parents.pop();
    Ok(())
}

fn names_of(path: &str, source: &Source) -> Result<Names, String> {
    match source.format {
        Format::Avro => Names::of_avro(&source.text).map_err(|error| error.to_string()),
        Format::Json => Names::of_json(&source.text, path).map_err(|error| error.to_string()),
        _ => {
            let mut names = Names::default();
            names.defined.insert(path.to_owned());
            // Serializers send no reference for a built-in file, even if the folder has a copy of it.
            let own =
                imports(&source.text).into_iter().filter(|it| !BUILT_IN.iter().any(|folder| it.starts_with(folder)));
            names.used.extend(own.map(|path| (path.clone(), vec![path])));
            Ok(names)
        }
    }
}

fn link(sources: Vec<(String, Result<Source, String>)>) -> Vec<File> {
    let (mut files, mut used) = (Vec::new(), Vec::new());
    let mut definers: HashMap<String, Vec<usize>> = HashMap::new();
    for (path, source) in sources {
        let (source, mut names) = match source.and_then(|source| Ok((names_of(&path, &source)?, source))) {
            Ok((names, source)) => (Ok(source), names),
            Err(why) => (Err(why), Names::default()),
        };
        names.defined.insert(path.clone());
        names.defined.into_iter().for_each(|name| definers.entry(name).or_default().push(files.len()));
        used.push(names.used);
        files.push(File { subject: names.root.unwrap_or_else(|| path.clone()), path, source, uses: Vec::new() });
    }
    for (index, used) in used.into_iter().enumerate() {
        for (name, meanings) in used {
            let found = meanings.iter().find_map(|it| definers.get(it)).map_or(&[][..], Vec::as_slice);
            // Avro files often repeat a type that also has a file of its own.
            let own_file = found.iter().find(|it| files[**it].subject == name);
            if let (None, [a, b, ..]) = (own_file, found) {
                files[index].source =
                    Err(format!("both {} and {} define `{name}`; keep one definition", files[*a].path, files[*b].path));
            }
            files[index].uses.push((name, own_file.or(found.first()).copied()));
        }
    }
    files
}

/// Returns the indexes of all files, each after those that it uses. Marks the files that have no such place.
pub(super) fn order(files: &mut [File]) -> Vec<usize> {
    let (mut ordered, mut waiting) = (Vec::new(), BTreeSet::from_iter(0..files.len()));
    let awaited =
        |file: &File, waiting: &BTreeSet<usize>| file.uses.iter().filter_map(|it| it.1).find(|it| waiting.contains(it));
    loop {
        let ready = Vec::from_iter(waiting.iter().copied().filter(|it| awaited(&files[*it], &waiting).is_none()));
        if ready.is_empty() {
            break;
        }
        waiting.retain(|it| ready.binary_search(it).is_err());
        ordered.extend(ready);
    }
    for &index in &waiting {
        let next = &files[awaited(&files[index], &waiting).unwrap_or(index)].path;
        files[index].source =
            Err(format!("its use of {next} leads into a circle; put schemas that use each other into one file"));
    }
    ordered.extend(waiting);
    ordered
}

/// Returns the references of a file and of all files that it reaches, by name.
pub(super) fn reached(files: &[File], index: usize) -> Result<BTreeMap<&str, Option<usize>>, String> {
    let (mut reached, mut waiting) = (BTreeMap::new(), vec![index]);
    while let Some(next) = waiting.pop() {
        for (name, file) in &files[next].uses {
            match reached.insert(name.as_str(), *file) {
                None => waiting.extend(*file),
                Some(earlier) if earlier == *file => {}
                Some(_) => {
                    return Err(format!(
                        "it reaches two different files as `{name}`, which a registry cannot tell apart; rename one"
                    ));
                }
            }
        }
    }
    Ok(reached)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circle_and_name_with_two_meanings_fail_only_their_files() {
        let file = |(path, uses): (&str, &str)| {
            let uses = Vec::from_iter(uses.split_whitespace().map(|it| serde_json::json!({"$ref": it})));
            (path.to_owned(), Ok(Source::new(Format::Json, serde_json::json!({"allOf": uses}).to_string())))
        };
        let mut files =
            link([("a", "x/b c"), ("x/b", "c"), ("x/c", ""), ("c", ""), ("y", "z"), ("z", "y")].map(file).into());
        assert_eq!(order(&mut files), [2, 3, 1, 0, 4, 5]);
        assert_eq!(files.iter().position(|it| it.source.is_err()), Some(4));
        assert_eq!(reached(&files, 1), Ok([("c", Some(2))].into()));
        assert!(reached(&files, 0).unwrap_err().contains("two different files as `c`"));
    }
}
