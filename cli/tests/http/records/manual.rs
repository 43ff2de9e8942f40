//! Runs the commands of docs/build/http.md, and parses its filters. Runs the Python of docs/build/event-sourcing.md.

use std::process::Command;

use serde_json::json;

use super::keys::indexed;
use super::name;
use crate::support::running::Running;
use crate::support::{Cluster, encoded};

const MANUAL: &str = include_str!("../../../../docs/build/http.md");
const EVENT_SOURCING: &str = include_str!("../../../../docs/build/event-sourcing.md");
/// Continues the page's program. Six threads withdraw from a history of several pages, and every first answer is lost.
const RACE: &str = r#"
import concurrent.futures, threading
update(TOPIC, "b/ü", lambda events: [{"cents": cents} for cents in (0, 0, 0, 100)])
real_urlopen, own, time.sleep = urllib.request.urlopen, threading.local(), lambda _: None
def lossy_urlopen(request, **more):
    request.full_url += "&limit=3" * (request.data is None)
    answer = real_urlopen(request, **more)
    own.is_lost = request.data is not None and not getattr(own, "is_lost", False)
    if own.is_lost:
        raise ConnectionResetError()
    return answer
urllib.request.urlopen = lossy_urlopen
with concurrent.futures.ThreadPoolExecutor(6) as threads:
    tries = [threads.submit(update, TOPIC, "b/ü", lambda events: withdraw(events, 30)) for _ in range(6)]
print([type(it.exception()) for it in tries].count(ValueError), [it["cents"] for it in read(key_path(TOPIC, "b/ü"))[0]])
"#;

#[tokio::test]
async fn commands_and_filters_of_the_manual_work() {
    if ["curl", "jq"].iter().any(|tool| Command::new(tool).arg("--version").output().is_err()) {
        eprintln!("SKIPPED: the commands of docs/build/http.md need curl and jq");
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
    for part in [
        "\"value\":{\"json\":{\"total\":249.90}}",
        "event: records",
        "\"group\":\"billing\"",
        "\"result\":\"accepted\"",
    ] {
        assert!(printed.contains(part), "{part}: {printed}");
    }

    let section = MANUAL.split("## Filters\n").nth(1).and_then(|rest| rest.split("\n## ").next()).expect("filters");
    let filters: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert!(filters.len() > 5, "{filters:?}");
    for filter in filters {
        api.get(&format!("topics/orders/records?filter={}", encoded(filter))).await.ok();
    }
}

#[tokio::test]
async fn python_of_the_page_on_event_sourcing_never_spends_money_twice() {
    let python = || Command::new("python3");
    if !python().args(["-c", "import sys; sys.exit(sys.version_info < (3, 15))"]).status().is_ok_and(|it| it.success())
    {
        eprintln!("SKIPPED: the program of docs/build/event-sourcing.md needs Python 3.15 or later");
        return;
    }
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = indexed(&api, 1).await;
    let program = EVENT_SOURCING.split("```python\n").nth(1).and_then(|rest| rest.split("```").next()).expect("Python");
    let quoted = json!(name(&topic)).to_string();
    let program = program.replace("localhost:7073", &api.address).replace("\"wallets\"", &quoted);
    let mut command = python();
    command.env("no_proxy", "*").arg("-c").arg(format!("{program}TOPIC = {quoted}{RACE}"));
    let printed = Running::spawn(command).end().text();
    assert_eq!(
        printed.lines().collect::<Vec<_>>(),
        ["[{'cents': 500}, {'cents': -120}]", "3 [0, 0, 0, 100, -30, -30, -30]"]
    );
}
