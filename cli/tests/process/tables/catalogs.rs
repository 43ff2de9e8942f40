//! Catalogs that refuse, that configure their clients, and whose tables could not be written.
//!
//! `tests/kafka-clients/tables/aws.py` has signatures and vended credentials.

use super::Site;
use super::catalog::Catalog;
use crate::running::{Ended, Running, program};
use serde_json::json;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const LOGIN: &str = "--namespace a.b --catalog-token-file token";

/// A site whose lake is a catalog, and whose topic has one record.
struct Served {
    site: Site,
    catalog: Arc<Mutex<Catalog>>,
}

impl Served {
    fn new() -> Self {
        let mut site = Site::new("-p 1");
        let (url, catalog) = Catalog::start(&site.path("warehouse"));
        site.lake = url;
        std::fs::write(site.path("token"), "t0").expect("written");
        site.produce(1);
        Self { site, catalog }
    }

    fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock().expect("no panic")
    }

    /// Runs a writer up to the topic's end. It has no keys for buckets.
    fn copy(&self, flags: &str) -> Ended {
        self.copy_as(LOGIN, flags)
    }

    fn copy_as(&self, login: &str, flags: &str) -> Ended {
        let mut command = program();
        command.args(format!("table run t --once --to {} {login} {flags}", self.site.lake).split_whitespace());
        command.args(["--server", &self.site.broker.server]).current_dir(&self.site.folder);
        command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
        Running::spawn(command).with_input(b"")
    }

    fn files_in(&self, folder: &str) -> usize {
        self.site.path(folder).read_dir().expect("a folder").count()
    }
}

#[test]
fn lasting_conflict_stops_the_writer_with_its_reason_and_leaves_the_files_of_one_attempt() {
    let served = Served::new();
    served.catalog().refusals = vec![409; 100];
    served.copy("--timeout 5s").fails(1, &["409", "frozen for an audit", "remove the cause"]);

    assert!((80..98).contains(&served.catalog().refusals.len()));
    assert_eq!(served.files_in("warehouse/data"), 1);
    assert_eq!(served.files_in("warehouse/metadata"), 2);
}

#[test]
fn status_501_is_a_refusal_despite_retry_after_and_at_the_token_url() {
    let served = Served::new();
    served.catalog().refusals = vec![501; 100];
    served.copy("--timeout 3s").fails(1, &["501", "remove the cause"]);

    served.catalog().lacks_oauth = true;
    let by_client = "--namespace a.b --catalog-client-id writer --catalog-secret-file token";
    served.copy_as(by_client, "--timeout 3s").fails(1, &["501", "without a token"]);
}

#[test]
fn passing_refusals_are_outlasted_and_no_request_precedes_retry_after() {
    let served = Served::new();
    served.catalog().refusals = vec![503, 400, 429, 409];
    served.copy("--timeout 60s").ok();
    served.site.expect_rows(LOGIN, 1);
    assert_eq!(served.files_in("warehouse/metadata"), 2);

    // A request of upkeep may have been under way when the catalog asked to wait.
    let answered = served.catalog().answered.clone();
    let asked = answered.iter().position(|(_, status)| *status == 429).expect("a refusal");
    let early = answered[asked + 1..].iter().filter(|(time, _)| *time - answered[asked].0 < Duration::from_secs(1));
    assert!(early.count() <= 1, "{answered:?}");
}

#[test]
fn overrides_lead_to_another_server_and_commits_have_the_tables_token() {
    let served = Served::new();
    let (url, other) = Catalog::start(&served.site.path("other"));
    served.catalog().config = json!({
        "defaults": { "prefix": "wrong" },
        "overrides": { "prefix": "p", "uri": url, "token": "t7" },
    });
    other.lock().expect("no panic").token = 7;
    other.lock().expect("no panic").table_token = Some("for-the-table".to_owned());

    served.copy("--timeout 60s --location chosen").ok();
    assert_eq!(served.catalog().answered.len(), 1);
    served.site.expect_rows(LOGIN, 1);
    assert_eq!(served.files_in("chosen/t/data"), 1);
}

#[test]
fn catalog_whose_table_could_not_be_written_keeps_neither_table_nor_namespace() {
    let served = Served::new();
    let refuses = |flags: &str, code: i32, says: &str| {
        served.copy(&format!("--timeout 60s {flags}")).fails(code, &[says]);
        let catalog = served.catalog();
        assert!(catalog.table.is_none() && !catalog.has_namespace && !catalog.has_parent, "{says}");
    };
    refuses("--location abfss://lake/tables", 2, "cannot write files to `abfss:`");
    refuses("--location token/below", 1, "Not a directory");

    served.catalog().location = "gs://lake/t".to_owned();
    refuses("", 2, "cannot write files to `gs:`");
    served.catalog().location = "s3://lake/t".to_owned();
    refuses("--vended-credentials", 2, "hands out no keys for s3://lake/t");

    served.catalog().config["endpoints"] = json!(["GET /v1/{prefix}/namespaces/{namespace}/tables/{table}"]);
    refuses("", 2, "can only be read");
}

#[test]
fn login_is_sent_without_tls_only_to_loopback() {
    let mut served = Served::new();
    // This address leads to the catalog too, but is not a loopback address.
    served.site.lake = served.site.lake.replace("127.0.0.1", "0.0.0.0");
    let by_client = "table run t --once --namespace a.b --catalog-client-id writer --catalog-secret-file token";
    for ended in [served.copy(""), served.site.run(by_client)] {
        ended.fails(2, &["unencrypted", "https://"]);
    }
    assert!(served.catalog().answered.is_empty());
}
