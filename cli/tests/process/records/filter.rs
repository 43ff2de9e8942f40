//! Tests `flowstone consume --filter`. The language has its own tests, in the crate `flowstone-notation`.

use crate::daemon::Setup;
use crate::running::flowstone;

#[test]
fn filter_prints_and_counts_only_matches_and_commits_the_rest() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).start();
    broker.run(&["topic", "create", "t", "-p", "1"]).ok();
    broker.feed(&["produce", "t"], b"{\"n\":1}\n{\"n\":20}\nDeclined\nplain\n{\"n\":30}\n{\"n\":4}\n").ok();
    let consume = |more: &[&str]| broker.run(&[&["consume", "t"], more].concat());

    assert_eq!(consume(&["-e", "--filter", "declined"]).text(), "Declined\n");
    let large = consume(&["-e", "--filter", "value.n > 9"]);
    assert_eq!(large.stderr.matches("not JSON, first t/0 at 2").count(), 1, "{}", large.stderr);
    assert_eq!(large.text(), "{\"n\":20}\n{\"n\":30}\n");
    assert_eq!(consume(&["-g", "g", "-n", "1", "--filter", "value.n > 25"]).text(), "{\"n\":30}\n");
    assert_eq!(consume(&["-g", "g", "-e"]).text(), "{\"n\":4}\n");
}

#[test]
fn mistake_in_filter_is_named_before_connecting() {
    flowstone(&["consume", "t", "--filter", "a status = 1"]).fails(2, &["at character 3", "write value.status"]);
}
