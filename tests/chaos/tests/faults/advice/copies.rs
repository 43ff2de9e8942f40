//! Advice about the archive and about mirrors.

use super::operator::{DOCTOR, HEALTH, Operator, command_in, files_in, segment_with};
use flowstone_chaos::free_address;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Starts a broker with an archive and a backup of the topic `t`.
fn backed_up() -> (Operator, PathBuf) {
    let mut operator = Operator::prepare(1);
    let archive = operator.path("archive");
    std::fs::create_dir(&archive).expect("created");
    operator.set(1, &format!("archive.url={}", archive.display()));
    let operator = operator.started();
    operator.ok("archive enable");
    operator.create_on("t", "1");
    operator.ok("backup create");
    (operator, archive)
}

/// Deletes the files whose paths have `part`, and returns them with their content.
fn take_away(archive: &Path, part: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = files_in(archive).into_iter().filter(|path| path.to_string_lossy().contains(part));
    let files: Vec<_> = paths.map(|path| (path.clone(), std::fs::read(path).expect("readable"))).collect();
    files.iter().for_each(|(path, _)| std::fs::remove_file(path).expect("removed"));
    files
}

#[test]
#[ignore = "long: waits for the checks of the archive"]
fn lost_files_of_the_archive_are_put_back() {
    let (mut operator, archive) = backed_up();
    // No disk has the records of a restored topic, so no broker can upload them again.
    operator.ok("topic delete t --yes");
    operator.ok("topic restore t");
    operator.ok("backup create");
    for (part, text) in [("/objects/", "put back those that"), ("/metadata", "put them back if you may need")] {
        let files = take_away(&archive, part);
        assert!(operator.run("backup verify").is_err());
        let advice = operator.is_told(HEALTH, text).replace(" NUMBER", "");
        assert!(operator.run(command_in(&advice, "backup verify")).is_err_and(|said| said.contains(part)));
        files.iter().for_each(|(path, bytes)| std::fs::write(path, bytes).expect("put back"));
        operator.is_mended();
    }
    assert_eq!(operator.ok("consume t -e"), "first\n");
}

#[test]
#[ignore = "long: waits for the checks of the archive"]
fn unmounted_archive_is_mounted() {
    let (mut operator, archive) = backed_up();
    std::fs::rename(&archive, operator.path("away")).expect("moved");
    operator.ok("cluster config set backup.interval=1s archive.sweep_interval=2s");
    operator.is_told(HEALTH, "until that is mended, new records are not backed up");
    let advice = operator.is_told(DOCTOR, "says what to do");
    operator.sees(command_in(&advice, "archive status"), "does not exist");
    std::fs::rename(operator.path("away"), &archive).expect("moved");
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for backups that miss a partition"]
fn backup_is_taken_once_its_partition_is_back() {
    let (mut operator, archive) = backed_up();
    operator.produce("t", "marker");
    operator.stop(1);
    let (segment, _) = segment_with(&operator.data_dir(1).join("topics"), "marker").expect("stored");
    let replica = segment.parent().expect("a folder");
    std::fs::rename(replica, operator.path("replica")).expect("moved");
    std::fs::rename(&archive, operator.path("away")).expect("moved");
    std::fs::create_dir(&archive).expect("created");
    operator.start(1);
    operator.sees(HEALTH, "replicas have failed");
    operator.ok("archive enable --afresh --yes");
    operator.is_told(HEALTH, "until a backup of all partitions is checked");
    let advice = operator.is_told(HEALTH, "tries again, and shows the progress");
    operator.stop(1);
    std::fs::rename(operator.path("replica"), replica).expect("moved");
    operator.cluster.start_all().expect("it returns");
    operator.follows(&advice, "backup create");
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for several rounds of a copier"]
fn late_and_stopped_mirror_goes_on() {
    let kafka = free_address();
    let mut source = Operator::prepare(1);
    source.set(1, &format!("listen.kafka={kafka}"));
    let source = source.started();
    source.create_on("t", "1");
    let mut operator = Operator::of(1);
    let file = format!("name = 'm'\ntopics = 't'\nfrom.kafka = '{kafka}'\nto.server = '{}'", operator.addresses[&1]);
    std::fs::write(operator.path("m.toml"), file).expect("written");
    let copier = operator.spawn("mirror run m.toml");
    operator.sees("consume t -e -o json", r#""value":"first""#);
    drop(copier);
    operator.rig_machine(1, Duration::from_secs(400));
    operator.restart(1, "");
    let advice = operator.is_told(HEALTH, "check that its copier runs");
    operator.follows(&advice, "mirror describe");
    let _copier = operator.spawn("mirror run m.toml");
    operator.is_mended();

    source.ok("topic delete t --yes");
    source.create_on("t", "1");
    let advice = operator.is_told(HEALTH, "read why they have stopped");
    operator.sees(command_in(&advice, "mirror describe"), "delete");
    operator.ok("topic delete t --yes");
    operator.sees("consume t -e -o json", r#""value":"first""#);
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for the checks of the archive"]
fn unreadable_archive_is_repaired() {
    let (mut operator, archive) = backed_up();
    let is_object = |path: &PathBuf| path.to_string_lossy().contains("/objects/");
    let object = files_in(&archive).into_iter().find(is_object).expect("uploaded");
    // Not even root can read a link to itself.
    std::fs::rename(&object, operator.path("away")).expect("moved");
    std::os::unix::fs::symlink(&object, &object).expect("linked");
    operator.ok("cluster config set archive.sweep_interval=2s");
    operator.is_told(HEALTH, "the archive cannot be checked for lost files");
    operator.is_told(HEALTH, "symbolic links");
    std::fs::rename(operator.path("away"), &object).expect("moved");
    operator.is_mended();
}
