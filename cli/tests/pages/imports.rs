//! Checks that the files of a crate do not import each other in a circle, so that each can be read after those it uses.
//!
//! Only the `use` statements at the top level of a file count. Imports from an enclosing module (such as the `mod.rs`
//! of the file's folder) do not count, because that module holds what the files in the folder share.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::packages::packages;
use crate::page::root;

/// Path of a module within the crate, such as `["groups", "led"]`.
type Module = Vec<String>;
type Sources = BTreeMap<Module, String>;
type Imports = BTreeMap<Module, BTreeSet<Module>>;
/// The first file of a crate, and modules of which each imports all others, directly or not.
type Circle = (String, BTreeSet<String>);

#[test]
fn files_never_import_each_other() {
    let (mut found, mut import_count) = (BTreeSet::<Circle>::new(), 0);
    for first_file in first_files() {
        let (path, mut sources) = (root().join(&first_file), Sources::new());
        read_sources(&path, path.parent().expect("a folder"), Module::new(), &mut sources);
        let imports: Imports = sources.keys().map(|module| (module.clone(), imported_by(module, &sources))).collect();
        import_count += imports.values().map(BTreeSet::len).sum::<usize>();
        found.extend(circles(&imports).into_iter().map(|modules| (first_file.clone(), modules)));
    }
    assert!(import_count > 3_000, "the `mod` and `use` lines were not understood: {import_count} imports");
    assert!(
        found.is_empty(),
        "move what these modules share into a file below them, or pass it as an argument: {found:#?}"
    );
}

/// Returns the first file of each library and program of the workspace, as a path below the repository's root.
fn first_files() -> Vec<String> {
    let packages = packages(&root().join("Cargo.toml"));
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().expect("targets"));
    targets
        .filter(|target| matches!(target["kind"][0].as_str(), Some("lib" | "bin")))
        .map(|target| Path::new(target["src_path"].as_str().expect("a path")))
        .map(|path| path.strip_prefix(root()).expect("below the root").display().to_string())
        .collect()
}

/// Reads the `file` of `module`, and the files of the modules that it declares, which are in `folder`.
fn read_sources(file: &Path, folder: &Path, module: Module, sources: &mut Sources) {
    let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    for name in statements(&source, "mod ").filter(|name| !name.contains('{')) {
        let (beside, inner) = (folder.join(format!("{name}.rs")), folder.join(name));
        let file = if beside.exists() { beside } else { inner.join("mod.rs") };
        read_sources(&file, &inner, module.iter().cloned().chain([name.to_owned()]).collect(), sources);
    }
    sources.insert(module, source);
}

/// Returns the text between `keyword` and the next `;` for each top-level statement that begins with this keyword.
fn statements<'a>(source: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    source.match_indices(keyword).filter_map(move |(at, _)| {
        let before = source[..at].rsplit('\n').next()?;
        let begins = before.is_empty() || before == "pub " || (before.starts_with("pub(") && before.ends_with(") "));
        source[at + keyword.len()..].split(';').next().filter(|_| begins)
    })
}

/// Returns the modules that `module` imports from, except for its own ancestors (its parent, up to the crate root).
fn imported_by(module: &Module, sources: &Sources) -> BTreeSet<Module> {
    let mut imported = BTreeSet::new();
    for used in statements(&sources[module], "use ").flat_map(used_paths) {
        let mut path = module.clone();
        for name in used.split("::") {
            match name {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                name => path.push(name.to_owned()),
            }
        }
        while !sources.contains_key(&path) {
            path.pop();
        }
        if !module.starts_with(&path) {
            imported.insert(path);
        }
    }
    imported
}

/// Returns the paths in a `use` statement: `a::b` and `a::c::D` for `a::{b as e, c::{D}}`.
fn used_paths(statement: &str) -> Vec<String> {
    let (mut paths, mut prefixes) = (Vec::new(), Vec::new());
    for piece in statement.split_inclusive(['{', '}', ',']) {
        let name = piece.trim_end_matches(['{', '}', ',']).split_whitespace().next().unwrap_or_default();
        if piece.ends_with('{') {
            prefixes.push(name);
        } else if !name.is_empty() {
            paths.push(prefixes.concat() + name);
        }
        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

/// Returns the largest sets of modules in which each module imports all others, directly or not.
fn circles(imports: &Imports) -> BTreeSet<BTreeSet<String>> {
    let reached: BTreeMap<_, _> = imports.keys().map(|module| (module, reached_from(module, imports))).collect();
    let circle_of = |module: &Module| -> BTreeSet<String> {
        reached[module].iter().filter(|other| reached[**other].contains(module)).map(|other| other.join("::")).collect()
    };
    imports.keys().map(circle_of).filter(|circle| !circle.is_empty()).collect()
}

/// Returns the modules that `module` imports, directly or not.
fn reached_from<'a>(module: &'a Module, imports: &'a Imports) -> BTreeSet<&'a Module> {
    let (mut reached, mut waiting) = (BTreeSet::new(), vec![module]);
    while let Some(module) = waiting.pop() {
        waiting.extend(imports[module].iter().filter(|imported| reached.insert(*imported)));
    }
    reached
}
