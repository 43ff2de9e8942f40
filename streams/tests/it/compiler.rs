//! What the compiler says about the usual mistakes of a new user.

use std::path::PathBuf;
use std::process::Command;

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

/// Returns the newest build of the library. It lies beside this program.
fn library() -> PathBuf {
    let files = std::fs::read_dir(std::env::current_exe().unwrap().parent().unwrap()).unwrap().map(Result::unwrap);
    let is_it = |name: &str| name.starts_with("libflowstone_streams-") && name.ends_with(".rlib");
    let builds = files.filter(|file| is_it(&file.file_name().to_string_lossy()));
    builds.max_by_key(|file| file.metadata().unwrap().modified().unwrap()).unwrap().path()
}

#[test]
fn error_names_what_a_type_lacks() {
    let mut program = "use flowstone_streams::*; struct Bare; #[derive(Clone, Default)] struct Plain;".to_owned();
    for (index, (mistake, _)) in MISTAKES.iter().enumerate() {
        program += &format!("\nfn f{index}(texts: Stream<u64, String>, plain: Stream<u64, Plain>) {{ {mistake}; }}");
    }
    let (folder, library) = (tempfile::tempdir().unwrap(), library());
    std::fs::write(folder.path().join("mistakes.rs"), program).unwrap();
    let output = Command::new(std::env::var_os("RUSTC").unwrap_or("rustc".into()))
        .args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "-Awarnings", "--out-dir"])
        .args([folder.path(), &folder.path().join("mistakes.rs")])
        .arg(format!("-Ldependency={}", library.parent().unwrap().display()))
        .arg(format!("--extern=flowstone_streams={}", library.display()))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    let errors: Vec<_> =
        text.lines().filter_map(|line| Some(line.strip_prefix("error[")?.split_once("]: ")?.1)).collect();
    assert_eq!(errors, MISTAKES.map(|(_, error)| error), "{text}");
}
