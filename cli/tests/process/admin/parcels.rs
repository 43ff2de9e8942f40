//! Tests `flowstone dev --parcels`, and what commands say about a topic whose parcels have no effect.

use crate::daemon::Daemon;
use crate::dev_cluster::DevCluster;
use crate::running::flowstone;
use flowstone_test_support::blocking::until;

const BUCKET: &str = "flowstone.replication=bucket";

#[test]
fn dev_cluster_has_three_racks_and_puts_parcels_into_its_folder() {
    flowstone(&["dev", "--parcels"]).fails(2, &["-n 3"]);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = DevCluster::with_flags(3, Some(&folder.path().join("data")), &["--parcels"]);
    let created = cluster.run(&["topic", "create", "single", "-r", "1", "-c", BUCKET]);
    assert!(created.stderr.contains("no partition has replicas in two racks"), "{}", created.stderr);
    let created = cluster.run(&["topic", "create", "clicks", "-r", "3", "-c", BUCKET]);
    assert!(created.status.success() && !created.stderr.contains("no effect"), "{}", created.stderr);

    // A parcel lives only for a moment, but it changes the folder's time.
    let changed_at = || folder.path().join("data-parcels").metadata().and_then(|it| it.modified()).expect("a folder");
    let before = changed_at();
    until("a parcel", || {
        let load = ["--topic", "clicks", "--size", "300000", "--records", "20", "--rate", "20"];
        cluster.run(&[&["bench", "produce"], &load[..]].concat()).ok();
        changed_at() != before
    });
}

#[test]
fn broker_without_a_bucket_keeps_the_setting_and_says_that_it_has_no_effect() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "clicks"]).ok();
    assert!(!broker.run(&["topic", "describe", "clicks"]).stderr.contains("no effect"));
    for command in [&["topic", "alter", "clicks", "-c", BUCKET][..], &["topic", "describe", "clicks"]] {
        let ended = broker.run(command);
        assert!(ended.status.success() && ended.stderr.contains("has no `parcels.url`"), "{}", ended.stderr);
    }
    broker.feed(&["produce", "clicks"], b"a\n").ok();
    assert!(broker.run(&["cluster", "health", "-o", "json"]).text().contains("parcels_not_configured"));
}
