use std::path::Path;
use std::time::Duration;

use flowstone_protocol::BrokerId;
use flowstone_security::authority::{Authority, Issued, Validity};
use flowstone_storage::DECOMPRESSED_BYTES_MAX;

use super::keys::KEYS;
use super::{Config, ConfigError};

fn load(toml: &str, env: &[(&str, &str)], sets: &[&str]) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let path = dir.path().join("broker.toml");
    std::fs::write(&path, toml).expect("written");
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let sets: Vec<String> = sets.iter().map(|text| (*text).to_owned()).collect();
    Config::load(Some(&path), env, &sets)
}

#[test]
fn decompressed_limit_allows_compaction() {
    let load = |set: &str| load(EXAMPLE, &[], &["limits.decompressed_bytes=128MiB", set]);
    let config = load("limits.topics=5").expect("as much as can be");
    assert_eq!(config.limits.decompressed_bytes, DECOMPRESSED_BYTES_MAX / 2);
    let error = load("limits.decompressed_bytes=129MiB").expect_err("more").to_string();
    assert!(error.contains("limits.decompressed_bytes") && error.contains("128 MiB"), "{error}");
}

const EXAMPLE: &str = r#"
    [node]
    id = 1
    data_dir = "data/1"
    rack = "a"
    [listen]
    client = "127.0.0.1:7070"
    peer   = "127.0.0.1:7071"
    admin  = "127.0.0.1:7072"
    [cluster]
    seeds = ["127.0.0.1:7071"]
    [limits]
    request_bytes = "8 MiB"
    [topic]
    retention.ms = "7d"
    "segment.bytes" = 67108864
"#;

#[test]
fn last_source_wins_and_is_explained() {
    let config = load(
        EXAMPLE,
        &[("FLOWSTONE_NODE__ID", "2"), ("FLOWSTONE_TOPIC__RETENTION_BYTES", "1 GiB"), ("FLOWSTONE_SERVER", "x")],
        &["node.rack=b"],
    )
    .expect("valid");
    assert_eq!(config.node.id, BrokerId::new(2));
    assert_eq!(config.limits.request_bytes, 8 << 20);
    let rows = config.explain();
    let check = |key: &str, value: &str, origin: &str| {
        let row = rows.iter().find(|row| row.key == key).expect(key);
        assert_eq!((row.value.as_str(), row.origin.to_string().split(' ').next()), (value, Some(origin)), "{key}");
    };
    check("node.id", "2", "env");
    check("node.rack", "b", "--set");
    check("node.data_dir", "data/1", "file");
    check("limits.request_bytes", "8 MiB", "file");
    check("limits.connections", "auto", "default");
    check("topic.retention.ms", "604800000", "file");
    check("topic.retention.bytes", "1073741824", "env");
    check("topic.segment.bytes", "67108864", "file");
    check("topic.segment.ms", "604800000", "default");
}

#[test]
fn shown_defaults_parse_back() {
    let config = Config::built_in();
    assert!(config.check().is_ok());
    for key in KEYS {
        assert_eq!((key.show)(&config), key.default, "{}", key.name);
    }
}

#[test]
fn only_keys_of_the_first_release_omit_since() {
    assert_eq!(KEYS.iter().filter(|key| !key.is_new()).count(), 66, "the row of a new key needs `since`");
}

#[test]
fn key_sets_its_field_and_no_other() {
    let check = |key: &str, value: &str, change: fn(&mut Config)| {
        let (mut config, mut wanted) = (Config::built_in(), Config::built_in());
        config.set_key(key, value).expect(key);
        config.origins.clear();
        change(&mut wanted);
        assert_eq!(config, wanted, "{key}");
        assert_eq!(config.explain().iter().find(|row| row.key == key).expect(key).value, value);
    };
    check("advertise.admin", "b1.test:9", |it| it.advertise.admin = "b1.test:9".into());
    check("http.registry_token_file", "/a/token", |it| it.http.registry_token_file = "/a/token".into());
    check("http.registry_ca", "/a/ca.crt", |it| it.http.registry_ca = "/a/ca.crt".into());
    check("node.socket_threads", "3", |it| it.node.socket_threads = 3);
    check("storage.read_threads", "1", |it| it.storage.read_threads = 1);
    check("storage.direct_reads", "false", |it| it.storage.direct_reads = false);
    check("limits.http_searches", "1", |it| it.http.searches = 1);
    check("limits.archive_upload_bytes", "32 MiB", |it| it.archive.upload_bytes = 32 << 20);
    check("limits.archive_bytes_per_second", "5 GiB", |it| it.archive.bytes_per_second = 5 << 30);
    check("limits.connection_age", "7s", |it| it.limits.connection_age = Duration::from_secs(7));
    check("limits.keepalive_timeout", "7s", |it| it.limits.keepalive_timeout = Duration::from_secs(7));
    check("limits.fetch_response_bytes", "3 KiB", |it| it.limits.fetch_response_bytes = 3 << 10);
    check("limits.schema_bytes", "3 KiB", |it| it.limits.schema_bytes = 3 << 10);
    check("limits.pulls_served", "1", |it| it.limits.pulls_served = 1);
    check("limits.scrub_bytes_per_second", "5 GiB", |it| it.limits.scrub_bytes_per_second = 5 << 30);
    check("limits.scrub_interval", "7s", |it| it.limits.scrub_interval = Duration::from_secs(7));
    check("limits.compaction_bytes_per_second", "5 GiB", |it| it.limits.compaction_bytes_per_second = 5 << 30);
    check("limits.compaction_memory", "5 GiB", |it| it.limits.compaction_memory = 5 << 30);
    check("group.rebalance_timeout", "7s", |it| it.group.rebalance_timeout = Duration::from_secs(7));
    check("group.groups_per_partition", "1", |it| it.group.groups_per_partition = 1);
    check("transaction.ids_per_partition", "1", |it| it.transaction.ids_per_partition = 1);
}

#[test]
fn value_at_bound_is_accepted_and_the_next_is_refused() {
    let load = |key: &str, value: &str| Config::load(None, [], &[format!("{key}={value}")]);
    for (key, accepted, refused, part) in [
        ("advertise.admin", "b1.test:1", "b1.test:0", "port 0"),
        ("node.socket_threads", "1024", "1025", "at most 1024"),
        ("storage.read_threads", "1", "0", "above 0"),
        ("limits.http_searches", "1", "0", "above 0"),
        ("limits.archive_upload_bytes", "33554432", "33554431", "at least 32 MiB"),
        ("limits.archive_upload_bytes", "4294967295", "4294967296", "at most 4 GiB"),
        ("limits.archive_bytes_per_second", "0", "-1", "not a size"),
        ("limits.connection_age", "1ms", "0s", "above 0"),
        ("limits.keepalive_timeout", "1ms", "0s", "above 0"),
        ("limits.fetch_response_bytes", "1", "0", "above 0"),
        ("limits.fetch_response_bytes", "4294967295", "4294967296", "at most 4 GiB"),
        ("limits.schema_bytes", "1", "0", "above 0"),
        ("limits.schema_bytes", "4294967295", "4294967296", "at most 4 GiB"),
        ("limits.pulls_served", "1", "0", "above 0"),
        ("limits.scrub_bytes_per_second", "0", "-1", "not a size"),
        ("limits.compaction_bytes_per_second", "0", "-1", "not a size"),
        ("limits.compaction_memory", "1", "0", "above 0"),
        ("group.rebalance_timeout", "1ms", "0s", "above 0"),
        ("group.groups_per_partition", "1", "0", "above 0"),
        ("transaction.ids_per_partition", "1", "0", "above 0"),
    ] {
        load(key, accepted).expect(key);
        let error = load(key, refused).expect_err(key).to_string();
        assert!(error.contains(key) && error.contains(part), "wanted `{key}` and `{part}` in: {error}");
    }
}

#[test]
fn mistakes_are_refused_with_remedy() {
    let check = |toml: &str, sets: &[&str], part: &str| {
        let error = load(toml, &[], sets).expect_err(part).to_string();
        assert!(error.contains(part), "wanted `{part}` in: {error}");
    };
    check("[node]\ndata_dri = \"x\"", &[], "did you mean `node.data_dir`?");
    check("[nod]\nid = 1", &[], "did you mean `node.id`?");
    check("", &["qqqqqqqqqq.wwwwwwwwwww=1"], "config explain");
    check("[node\nid = 1", &[], "is not valid TOML: line 1, column ");
    check("", &["node.id"], "write --set section.key=value");
    check("", &["node.id=-1"], "must be a number from 0");
    check("", &["security.insecure=maybe"], "true or false");
    check("", &["limits.idle_timeout=5"], "number with a unit");
    check("", &["limits.request_bytes=lots"], "number with a unit");
    check("", &["topic.retention.ms=soon"], "not a duration");
    check("", &["topic.retention.mss=1"], "did you mean `topic.retention.ms`?");
    check("", &["topic.min.insync.replicas=2"], "above the majority");
    check("", &["topic.max.message.bytes=17 MiB"], "limits.request_bytes");
    check("", &["listen.client=127.0.0.1"], "the port is missing");
    check("", &["listen.client=::1:7070"], "needs brackets");
    check("", &["listen.client=[::1:7070"], "bracket");
    check("", &["listen.client=10.0.0.1:7070"], "security.insecure = true");
    check("", &["listen.http=127.0.0.1:7073,10.0.0.1:7073"], "listen.http = `10.0.0.1:7073` is not a loopback");
    check("", &["advertise.http=example.com:7073"], "is not a URL");
    check("", &["oidc.client_id=console"], "oidc.issuer is not set");
    check("", &["oidc.client_secret_file=secret"], "oidc.client_id is not");
    check("", &["oidc.scopes=groups"], "must include `openid`");
    check("", &["tls.key=b.key"], "TLS would be off");
    check("", &["tls.certificate=b.crt"], "tls.key is not");
    check("", &["tls.certificate=/nonexistent/b.crt", "tls.key=b.key"], "tls.certificate = `/nonexistent/b.crt`");
    check("", &["tls.certificate=b.crt", "tls.key=b.key", "cluster.seeds=b2:7071"], "tls.ca is not set");
    check("", &["tls.clients=off"], "required or optional");
    check("", &["tls.principal=email"], "cn, uri, dns or dn");
    check("", &["tls.peer_names=b4:7071"], "without a port");
    check("", &["tls.peer_names=b*.example.com"], "is not a host");
    check("", &["oidc.issuer=https://id.example"], "oidc.audience is not set");
    check("", &["oidc.issuer=a", "oidc.audience=b", "oidc.jwks=http://id.example/keys"], "https://");
    check("", &[&format!("listen.local=/{}", "x".repeat(120))], "choose a shorter one");
    check("", &["listen.client=0.0.0.0:7070", "security.insecure=true"], "set advertise.client");
    check("", &["listen.client=[::]:7070", "security.insecure=true"], "set advertise.client");
    check("", &["advertise.client=0.0.0.0:7070"], "cannot be connected to");
    check("", &["advertise.client=[::]:7070"], "cannot be connected to");
    check("", &["cluster.seeds=127.0.0.1:7071,127.0.0.1:7071"], "twice");
    check("", &["cluster.seeds=127.0.0.1:7071,127.0.0.1:0"], "not a reachable address");
    check("", &["cluster.seeds=0.0.0.0:7071"], "not a reachable address");
    check("", &["cluster.seeds=host"], "the port is missing");
    check("", &["cluster.seeds="], "or [] for a cluster of one");
    check("", &["cluster.seeds=127.0.0.1:7071,"], "an address is blank");
    check("[cluster]\nseeds = [\"\"]", &[], "an address is blank");
    check("[cluster]\nseeds = [\"127.0.0.1:7071\", \" \"]", &[], "an address is blank");
    let unset = load(EXAMPLE, &[("FLOWSTONE_CLUSTER__SEEDS", "")], &[]).expect_err("blank").to_string();
    assert!(unset.contains("env FLOWSTONE_CLUSTER__SEEDS") && unset.contains("is a variable not set?"), "{unset}");
    let missing = Config::load(Some(Path::new("/nonexistent/x.toml")), [], &[]).expect_err("missing").to_string();
    assert!(missing.contains("cannot read the config file /nonexistent/x.toml"), "{missing}");
}

#[test]
fn toml_error_does_not_quote_the_file() {
    let error = load("[security]\npassword = hunter2\n", &[], &[]).expect_err("no quotes").to_string();
    assert!(error.contains("line 2, column ") && !error.contains("hunter2"), "{error}");
}

#[test]
fn empty_seed_list_means_single_broker() {
    let seeds = |toml: &str, env: &[(&str, &str)], sets: &[&str]| load(toml, env, sets).expect("valid").cluster.seeds;
    let none: Vec<String> = Vec::new();
    assert_eq!(seeds("", &[], &[]), none);
    assert_eq!(seeds("[cluster]\nseeds = []", &[], &[]), none);
    assert_eq!(seeds(EXAMPLE, &[], &[]), ["127.0.0.1:7071"]);
    assert_eq!(seeds(EXAMPLE, &[("FLOWSTONE_CLUSTER__SEEDS", "[]")], &[]), none);
    assert_eq!(seeds(EXAMPLE, &[], &["cluster.seeds=[]"]), none);
}

#[test]
fn listeners_off_loopback_need_insecure_flag() {
    let valid = |sets: &[&str]| load("", &[], sets).map(|_| ()).map_err(|error| error.to_string());
    assert_eq!(valid(&["listen.client=[::1]:7070"]), Ok(()));
    assert_eq!(valid(&["listen.client=localhost:0"]), Ok(()));
    assert_eq!(
        valid(&["listen.client=0.0.0.0:7070", "advertise.client=a.example:7070", "security.insecure=true"]),
        Ok(())
    );
}

/// Writes the certificate, key and CA to files, and loads a configuration whose `[tls]` section names these files.
/// `sets` holds further `key=value` settings, as for the option `--set`. Returns the error message if loading fails.
fn check_tls(certificate: &Issued, key: &Issued, ca: &Authority, sets: &[&str]) -> Result<(), String> {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut toml = String::from("[tls]\n");
    for (name, text) in
        [("certificate", &*certificate.certificate), ("key", key.key.expose()), ("ca", ca.certificate())]
    {
        std::fs::write(dir.path().join(name), text).expect("written");
        toml += &format!("{name} = '{}'\n", dir.path().join(name).display());
    }
    load(&toml, &[], sets).map(drop).map_err(|error| error.to_string())
}

#[test]
fn listeners_off_loopback_are_accepted_if_tls_is_required() {
    let ca = Authority::create("test", Validity::days(1)).expect("a CA");
    let own = ca.broker(&["b1.test"], Validity::days(1)).expect("issued");
    for (listener, mode) in [("client", "clients"), ("admin", "clients"), ("kafka", "clients"), ("peer", "peers")] {
        let (listen, optional) = (format!("listen.{listener}=b1.test:7000"), format!("tls.{mode}=optional"));
        assert_eq!(check_tls(&own, &own, &ca, &[&listen]), Ok(()));
        let error = check_tls(&own, &own, &ca, &[&listen, &optional]).expect_err(listener);
        assert!(error.contains(&format!("tls.{mode} is `optional`")), "{error}");
        assert_eq!(check_tls(&own, &own, &ca, &[&listen, &optional, "security.insecure=true"]), Ok(()));
    }
}

#[test]
fn unusable_certificate_is_a_configuration_error() {
    let day = Validity::days(1);
    let [ca, other_ca] = ["test", "other"].map(|name| Authority::create(name, day).expect("a CA"));
    let [own, second, foreign] = [&ca, &ca, &other_ca].map(|ca| ca.broker(&["b1.test"], day).expect("issued"));
    let expired =
        ca.broker(&["b1.test"], Validity { from_ms: day.from_ms - 1000, until_ms: day.from_ms }).expect("issued");
    let client = ca.client("billing", day).expect("issued");
    let seeds = "cluster.seeds=b1.test:7071,b2.test:7071";
    assert_eq!(check_tls(&own, &own, &ca, &[seeds, "advertise.peer=b1.test:7071"]), Ok(()));
    for (certificate, key, sets, part) in [
        (&expired, &expired, &[][..], "the certificate expired at"),
        (&own, &second, &[], "does not match the certificate"),
        (&foreign, &foreign, &[], "not signed by a trusted CA"),
        (&client, &client, &[], "a client's certificate"),
        (&own, &own, &[seeds, "advertise.peer=b2.test:7071"], "flowstone cert create-broker b2.test"),
    ] {
        let error = check_tls(certificate, key, &ca, sets).expect_err(part);
        assert!(error.starts_with("cannot use tls.") && error.contains(part), "wanted `{part}` in: {error}");
    }
}
