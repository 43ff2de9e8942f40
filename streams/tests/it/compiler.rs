//! What the compiler says about the usual mistakes of a new user.

use std::env::consts::DLL_EXTENSION;
use std::path::PathBuf;
use std::process::Command;

use flowstone_test_support::profile_folder;

const VALUE: &str = "`Bare` must be `Clone` and `Send` to flow from step to step; does it lack `#[derive(Clone)]`?";
const DATA: &str = "`Plain` must be `Clone`, `Send`, `Serialize` and `Deserialize` to be kept as state or shuffled";

/// Statements with one mistake each, and the first line of its only error. `plain` is a stream of `Plain`.
const MISTAKES: [(&str, &str); 12] = [
    ("texts.map(|_| Bare)", VALUE),
    ("|app: App, topic: Topic<u64, Bare>| app.stream(topic)", VALUE),
    ("texts.key_by(|_| 1u8)", "`u8` cannot be the key of a record"),
    ("texts.sum(\"sums\", |_| 1u8)", "`sum` cannot add up `u8`"),
    ("texts.aggregate::<String>(\"sums\")", "`String` cannot add up values of `String`"),
    ("texts.fold(\"sums\", |_: &mut Plain, _| ())", DATA),
    ("plain.shuffle()", DATA),
    ("plain.join(\"pairs\", &texts, Within::after(Default::default()), |_, _| ())", DATA),
    ("plain.lookup(&texts.count(\"counts\"), |_, _| ())", DATA),
    ("plain.detect(\"found\", Pattern::first(|_| true), |_| ())", DATA),
    ("plain.to_table(\"rows\")", DATA),
    ("texts.count(\"counts\").map(|_| Plain).shuffle()", DATA),
];

/// Returns the libraries that cargo has built with this program's profile. Each lies in `build/PACKAGE/HASH/out`.
fn libraries() -> Vec<PathBuf> {
    let entries = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path());
    let packages = entries(profile_folder(&std::env::current_exe().unwrap()).join("build"));
    let files = packages.flat_map(entries).flat_map(|build| entries(build.join("out")));
    files.filter(|file| file.extension().is_some_and(|it| it == "rlib" || it == DLL_EXTENSION)).collect()
}

/// Returns the metadata of the newest build of this crate's library.
fn own_metadata(libraries: &[PathBuf]) -> PathBuf {
    let is_own = |file: &&PathBuf| file.file_name().unwrap().to_string_lossy().starts_with("libflowstone_streams-");
    let newest = libraries.iter().filter(is_own).max_by_key(|file| file.metadata().unwrap().modified().unwrap());
    newest.unwrap().with_extension("rmeta")
}

#[test]
fn error_names_what_a_type_lacks() {
    let mut program = "use flowstone_streams::*; struct Bare; #[derive(Clone, Default)] struct Plain;".to_owned();
    for (index, (mistake, _)) in MISTAKES.iter().enumerate() {
        program += &format!("\nfn f{index}(texts: Stream<u64, String>, plain: Stream<u64, Plain>) {{ {mistake}; }}");
    }
    let (folder, libraries) = (tempfile::tempdir().unwrap(), libraries());
    std::fs::write(folder.path().join("mistakes.rs"), program).unwrap();
    let output = Command::new(std::env::var_os("RUSTC").unwrap_or("rustc".into()))
        .args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "-Awarnings", "--out-dir"])
        .args([folder.path(), &folder.path().join("mistakes.rs")])
        .args(libraries.iter().map(|library| format!("-Ldependency={}", library.parent().unwrap().display())))
        .arg(format!("--extern=flowstone_streams={}", own_metadata(&libraries).display()))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    let errors: Vec<_> =
        text.lines().filter_map(|line| Some(line.strip_prefix("error[")?.split_once("]: ")?.1)).collect();
    assert_eq!(errors, MISTAKES.map(|(_, error)| error), "{text}");
}
