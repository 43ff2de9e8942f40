//! Tests reading, writing and comparing files, without a cluster.

use super::diff::{Diff, Prune, diff};
use super::read::read;
use super::state::State;
use super::write::write;
use clap::ValueEnum;
use flowstone_basics::random::Random;

const SAMPLE: &str = r#"[topics."orders.eu"]
partitions = 3
config.retention.ms = "7d"
config."min.cleanable.dirty.ratio" = 0.25
[topics.bills]
replicas = 1
[queues."mail.eu"]
topics = ["orders.eu", "bills"]
config.errors.deadletterqueue.topic.name = "007"
[roles]
admin = ["ann", "Group:ops", "User:Role:odd", "zoë \"z\""]
[acls]
"User:*" = { deny = "all", cluster = true, host = "::ffff:10.0.0.7" }
billing = [
  { allow = ["produce", "DESCRIBE_CONFIGS"], topic = "orders*" },
  { allow = "read", group = "a*", literal = true },
  { allow = "read", group = "**" },
  { allow = "write", transactional_id = "*" },
  { deny = "write", subject = "common/*" },
]
[quotas]
billing = { in = "10MB", out = "18446744073709551615", connection_rate = 5 }
"10.0.0.7" = { connections = 100 }
"ClientId:app" = { mutation-rate = 10, request-percentage = 50 }
[compatibility]
global = "full"
subjects."orders.eu-value" = "NONE"
[spaces.ads]
prefix = "ads."
owner = "Role:team-ads"
partitions = 500
disk = "2TB"
transactional_ids = 0
require = ["retention.ms<=2592000000", "replicas>=3"]
[spaces.others]
prefix = ""
"#;

fn state(text: impl AsRef<[u8]>) -> State {
    read(text.as_ref()).expect("a valid file").state
}

fn compared(file: &str, cluster: &str, prune: &[Prune]) -> Diff {
    diff(&read(file.as_bytes()).expect("a valid file"), &state(cluster), prune)
}

#[test]
fn written_state_is_read_back_and_needs_no_change() {
    for text in [SAMPLE, "[topics]\n[queues]\n[roles]\n[acls]\n[quotas]\n[compatibility]\n[spaces]"] {
        let written = write(&state(text));
        assert_eq!(state(&written), state(text), "{written}");
        assert_eq!(compared(&written, text, Prune::value_variants()), Diff::default());
    }
    assert_eq!(state(SAMPLE).acls.len(), 8);
}

#[test]
fn file_is_read_however_it_was_saved() {
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let other_case =
        SAMPLE.replace("[topics.b", "[Topics.b").replace("retention.ms", "Retention.MS").replace("allow", "ALLOW");
    for text in [SAMPLE.replace('\n', "\r\n"), SAMPLE.replace('\n', "\r"), other_case] {
        let marked = format!("\u{feff}{text}");
        for bytes in [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into(), text.into()] {
            assert_eq!(state(bytes), state(SAMPLE));
        }
    }
}

#[test]
fn mistake_is_named_with_its_line() {
    for (text, line, says) in [
        (&b"# nothing\n"[..], None, "describes nothing"),
        (b"[topics]\n# gr\xfc\xdfe", Some(2), "not UTF-8"),
        (b"[\0t\0]\0", Some(1), "not UTF-8"),
        (b"topics:\n  orders:", Some(1), "not valid TOML"),
        (b"\r\n[topic.a]", Some(2), "did you mean `topics`"),
        (b"[topics.a]\n[topics.a]", Some(2), "duplicate key"),
        (b"[topics.a]\n[Topics.a]", Some(2), "also on line 1"),
        (b"[topics.a]\nreplicas = 1\nReplicas = 3", Some(3), "also on line 2"),
        (b"[topics.a]\nconfig.a.b = 1\nconfig.\"A.b\" = 1", Some(2), "also on line 3"),
        (b"[topics.orders.eu]", Some(1), "in quotes"),
        (b"[topics.a]\npartitions = 0", Some(2), "above 0"),
        (b"[queues.a]", Some(1), "needs its topics"),
        (b"[queues.a]\ntopic = \"t\"", Some(2), "did you mean `topics`"),
        (b"[roles]\nadmin = [\n\"ann\",\n\"ann \"]", Some(4), "spaces"),
        (b"[roles]\nadmin = \"User:*\"", Some(2), "one user"),
        (b"[[acls.a]]\ntopic = \"t\"\nallow = \"wirte\"", Some(3), "did you mean `write`"),
        (b"[acls]\na = { allow = \"produce\", group = \"g\" }", Some(2), "does not apply"),
        (b"[acls]\na = { allow = \"read\", cluster = false }", Some(2), "exactly one of"),
        (b"[quotas]\na.in = 1\n\"User:a\".in = 2", Some(3), "also on line 2"),
        (b"[quotas]\na.requests = \"1MB\"", Some(2), "whole number"),
        (b"[compatibility]\nsubjects.a = \"both\"", Some(2), "one of NONE, BACKWARD"),
        (b"[compatibility]\nsubjects.\"\" = \"full\"", Some(2), "write a name"),
        (b"[compatibility]\na-value = \"full\"", Some(2), "global, subjects"),
        (b"[spaces.a]\ndisk = 1", Some(1), "needs its prefix"),
        (b"[spaces.a]\nprefix = 'a.*'", Some(2), "did you mean 'a.'"),
        (b"[spaces.a]\nprefix = 'a'\n[spaces.b]\nprefix = 'a.b'", Some(4), "overlaps that of space a"),
        (b"[spaces.a]\nprefix = 'a'\ndisk = 'much'", Some(3), "write a size"),
        (b"[spaces.a]\nprefix = 'a'\nrequire = 'replicas'", Some(3), "KEY>=VALUE"),
    ] {
        let (mistakes, text) = (read(text).expect_err("a mistake"), String::from_utf8_lossy(text));
        assert!(matches!(&mistakes[..], [it] if it.line == line && it.what.contains(says)), "{text}: {mistakes:?}");
    }
}

#[test]
fn only_pruned_kinds_are_removed() {
    let file =
        "[topics.\"orders.eu\"]\n[queues]\n[roles]\nadmin = \"ann\"\n[acls]\n[quotas]\n[compatibility]\n[spaces]";
    let removed = |diff: &Diff| {
        let unset = diff.altered.iter().map(|change| change.unset.len()).sum();
        [
            diff.deleted.len(),
            unset,
            diff.deleted_queues.len(),
            diff.revoked.len(),
            diff.removed_acls.len(),
            diff.quotas.len(),
            diff.levels.len(),
            diff.deleted_spaces.len(),
        ]
    };
    let (unpruned, all) = (compared(file, SAMPLE, &[]), [1, 2, 1, 3, 8, 6, 2, 2]);
    assert_eq!(removed(&unpruned), [0; 8]);
    assert_eq!(Vec::from_iter(unpruned.kept.into_values()), all);
    for (at, kind) in Prune::value_variants().iter().enumerate() {
        let expected = std::array::from_fn(|other| if other == at { all[at] } else { 0 });
        assert_eq!(removed(&compared(file, SAMPLE, &[*kind])), expected, "{kind:?}");
    }
}

#[test]
fn harmful_difference_is_a_mistake_or_a_warning() {
    for (file, prune, says) in [
        ("[topics.\"orders.eu\"]\npartitions = 2", &[][..], "cannot shrink"),
        ("[roles]", &[Prune::Topics], "needs the section [topics]"),
        ("[roles]", &[Prune::Roles], "lock out"),
        ("[acls]\na = { allow = \"write\", group = \"g\" }", &[], "does not apply"),
        ("[acls]\n\"Role:admin\" = { deny = \"all\", topic = \"t\" }", &[], "restrict the role"),
    ] {
        let mistakes = compared(file, SAMPLE, prune).mistakes;
        assert!(matches!(&mistakes[..], [it] if it.what.contains(says)), "{file}: {mistakes:?}");
    }
    assert_eq!(compared("[topics.Bills]\n[roles]\nViewer = \"bob\"", SAMPLE, &[]).warnings.len(), 2);
}

#[test]
fn mutated_file_is_refused_or_survives_writing() {
    let mut random = Random::from_seed(7);
    let mut accepted = 0;
    for _ in 0..2_000 {
        let mut bytes = SAMPLE.as_bytes().to_vec();
        let (at, from) = (random.index(bytes.len()), random.index(bytes.len()));
        match random.index(3) {
            0 => drop(bytes.remove(at)),
            1 => bytes.insert(at, SAMPLE.as_bytes()[from]),
            _ => bytes[at] = random.index(256) as u8,
        }
        let Ok(file) = read(&bytes) else { continue };
        // A cluster has only known settings, so the others need not be written.
        let mut written = file.state;
        written.topics.values_mut().for_each(|topic| topic.settings.clear());
        written.queues.values_mut().for_each(|queue| queue.settings.clear());
        assert_eq!(state(write(&written)), written, "{}", String::from_utf8_lossy(&bytes));
        accepted += 1;
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn mirror_topics_are_neither_pruned_nor_exported_and_keep_what_follows_their_source() {
    let mut cluster = state("[topics.a]\npartitions = 3\nconfig.segment.ms = 9\n[topics.b]\n[topics.own]");
    cluster.mirrored.extend(["a".to_owned(), "b".to_owned()]);
    let file = b"[topics.a]\npartitions = 1\nreplicas = 3\nconfig.retention.ms = 1\nconfig.flowstone.flush = 'relaxed'";
    let found = diff(&read(file).expect("a valid file"), &cluster, &[Prune::Topics, Prune::Settings]);
    assert_eq!((found.deleted, found.mistakes), (vec!["own".to_owned()], Vec::new()));
    let [change] = &found.altered[..] else { panic!("{:?}", found.altered) };
    assert_eq!((change.partitions, change.replicas, change.set.len(), change.unset.len()), (None, Some(3), 1, 0));
    assert!(found.warnings[0].ends_with("retention.ms, partitions") && found.warnings[1].ends_with(": b"));

    assert!(cluster.leave_out()[0].ends_with(": a, b"));
    assert_eq!(Vec::from_iter(state(write(&cluster)).topics.into_keys()), ["own"]);
}

#[test]
fn queue_with_hidden_topics_is_neither_pruned_nor_exported() {
    let mut cluster = state("[queues.a]\ntopics = 't'\nconfig.flowstone.order = 'key'\n[queues.b]\ntopics = []");
    cluster.queues.values_mut().for_each(|queue| queue.has_hidden_topics = true);
    let found =
        diff(&read(b"[queues.a]\ntopics = []").expect("a valid file"), &cluster, &[Prune::Queues, Prune::Settings]);
    assert_eq!((found.queues.len(), found.deleted_queues.len(), found.warnings.len()), (0, 0, 2));
    assert_eq!((cluster.leave_out().len(), cluster.queues.len()), (2, 0));
}

#[test]
fn space_keeps_what_the_file_does_not_name_unless_it_is_pruned() {
    let file = "[spaces.ads]\nprefix = 'ads.'\ndisk = '3TB'\nrequire = 'retention.ms <= 7d'";
    let kept = compared(file, SAMPLE, &[]);
    let after = &kept.spaces[0].after;
    assert_eq!((after.limits.disk_bytes, after.limits.partitions), (Some(3_000_000_000_000), Some(500)));
    assert_eq!(after.rules, ["replicas>=3", "retention.ms <= 7d"]);
    // The owner, two limits, one rule, and the other space.
    assert_eq!((after.owner.as_deref(), kept.kept[&Prune::Spaces]), (Some("Role:team-ads"), 5));

    let pruned = compared(file, SAMPLE, &[Prune::Spaces]);
    assert_eq!(pruned.spaces[0].after, state(file).spaces.by_name["ads"]);
    assert_eq!(pruned.deleted_spaces, ["others"]);
}

#[test]
fn space_that_a_mirror_has_copied_is_not_pruned() {
    let mut cluster = state("[spaces.copy]\nprefix = 'c'\n[spaces.own]\nprefix = 'o'");
    cluster.spaces.copied.insert("copy".to_owned());
    let found = diff(&read(b"[spaces]").expect("a valid file"), &cluster, &[Prune::Spaces]);
    assert_eq!(found.deleted_spaces, ["own"]);
    assert!(found.warnings[0].ends_with(": copy"), "{:?}", found.warnings);
}
