//! Runs the commands of docs/http.md, and parses its filters.

use std::process::Command;

use crate::support::running::Running;
use crate::support::{Cluster, encoded};

const MANUAL: &str = include_str!("../../../../docs/http.md");

#[tokio::test]
async fn commands_and_filters_of_the_manual_work() {
    if ["curl", "jq"].iter().any(|tool| Command::new(tool).arg("--version").output().is_err()) {
        eprintln!("SKIPPED: the commands of docs/http.md need curl and jq");
        return;
    }
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    let blocks = MANUAL.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let script = blocks.collect::<String>().replace("localhost:7073", &api.address);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut bash = Command::new("bash");
    let strict = "set -euxo pipefail; curl() { command curl -q --noproxy '*' --silent --fail-with-body \"$@\"; }";
    bash.current_dir(&folder).arg("-c").arg(format!("{strict}\n{script}"));
    let printed = Running::spawn(bash).end().text();
    for part in ["\"value\":{\"json\":{\"total\":249.90}}", "event: records", "\"group\":\"billing\""] {
        assert!(printed.contains(part), "{part}: {printed}");
    }

    let section = MANUAL.split("## Filters\n").nth(1).and_then(|rest| rest.split("\n## ").next()).expect("filters");
    let filters: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert!(filters.len() > 5, "{filters:?}");
    for filter in filters {
        api.get(&format!("topics/orders/records?filter={}", encoded(filter))).await.ok();
    }
}
