//! Tests TLS, logins and permissions as an administrator sets them up with the command line.

use super::bundle::unpacked;
use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::until;
use crate::running::{Ended, FLOWSTONE, HANG, Running};
use crate::terminal::on_a_terminal;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Temporary directory in which a test runs its commands. The CLI stores its profiles there too.
struct Home(TempDir);

impl Home {
    fn new() -> Home {
        Home(tempfile::tempdir().expect("a temporary folder"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect("a text file")
    }

    /// Starts a shell command in the test's temporary directory, without a terminal. The name `flowstone` in the
    /// command runs the binary under test.
    fn begin(&self, line: &str) -> Running {
        let program = PathBuf::from(FLOWSTONE);
        let path = format!("{}:{}", program.parent().expect("a folder").display(), env!("PATH"));
        let mut command = Command::new("setsid");
        command.args(["--wait", "sh", "-ec", line]).current_dir(self.0.path());
        command.env_clear().env("PATH", path).env("XDG_CONFIG_HOME", self.0.path());
        Running::spawn(command)
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        self.begin(line).end()
    }

    /// Creates certificates, and returns the settings of a broker that uses them.
    fn setup(&self) -> Setup {
        self.run("flowstone cert create-ca; flowstone cert create-broker 127.0.0.1 localhost").ok();
        [("certificate", "127.0.0.1.crt"), ("key", "127.0.0.1.key"), ("ca", "ca.crt"), ("client_ca", "ca.crt")]
            .into_iter()
            .fold(Setup::new(&self.path("data")), |setup, (key, file)| {
                setup.set(&format!("tls.{key}={}", self.path(file).display()))
            })
    }

    /// Starts a broker that enforces permissions, and creates two CLI profiles: `local` for its Unix socket, which
    /// becomes the profile in use, and `tls` for its TCP port.
    fn start(&self, setup: &Setup) -> Daemon {
        let broker = setup.start();
        self.run("flowstone profile create local --server unix:data/admin.sock --use").ok();
        self.run(&format!("flowstone profile create tls --server {} --ca ca.crt", broker.server)).ok();
        let created = self.run("flowstone user create ann --role admin > ann.password");
        assert!(created.stderr.contains("`security.access` is `open`"), "{}", created.stderr);
        created.ok();
        self.run("flowstone cluster config set security.access=enforce").ok();
        broker
    }
}

#[test]
fn users_get_only_what_acls_and_roles_allow() {
    let home = Home::new();
    let broker = home.start(&home.setup());
    let as_billing = |line: &str| home.run(&format!("{line} --profile tls --user billing --password-file password"));
    home.run("flowstone user create billing > password; flowstone topic create orders").ok();
    home.run("flowstone user create billing").fails(1, &["exists", "`flowstone user passwd billing`"]);
    home.run(&format!("flowstone topic list --server {}", broker.server)).fails(1, &["requires TLS", "--ca"]);
    home.run("flowstone topic list --profile tls").fails(5, &["log in"]);
    home.run("flowstone whoami --profile tls --user billing").fails(2, &["no terminal", "--password-file"]);
    home.run("FLOWSTONE_PASSWORD=wrong flowstone whoami --profile tls --user billing").fails(5, &["password"]);
    as_billing("echo one | flowstone produce orders")
        .fails(5, &["User:billing may not", "flowstone acl allow billing"]);

    // The terminal asks for the password while the records come from a pipe.
    home.run("flowstone acl allow billing produce --topic 'ord*'").ok();
    let (password, ca) = (home.read("password"), home.path("ca.crt"));
    let script = "echo one | \"$0\" produce orders --server \"$1\" --ca \"$2\" --user billing";
    let drawn = on_a_terminal(script, &[FLOWSTONE, &broker.server, ca.to_str().expect("text")], Some(&password));
    assert!(drawn.contains("Password of billing: ") && !drawn.contains(password.trim()), "{drawn}");

    // The suggestions allow what was denied, and a name with a command in it runs nothing.
    let consume = "flowstone consume orders -e -g 'a $(touch ran)'";
    home.run("flowstone cluster config set security.access=observe").ok();
    assert_eq!(as_billing(consume).text(), "one\n");
    let suggested = home.run("flowstone acl suggest billing").text();
    assert!(suggested.contains("flowstone acl allow billing read --topic orders\n"), "{suggested}");
    home.run("flowstone acl suggest | sh -e; flowstone cluster config set security.access=enforce").ok();
    assert!(!home.path("ran").exists());
    assert_eq!(home.run("flowstone acl suggest billing").text(), "");
    as_billing("echo two | flowstone produce orders").ok();
    assert_eq!(as_billing(consume).text(), "two\n");

    home.run("flowstone acl deny billing write --topic orders").ok();
    home.run("flowstone acl test billing write --topic orders").fails(5, &["denied"]);
    home.run("flowstone acl delete billing write --topic orders").fails(3, &["no such ACL"]);
    home.run("flowstone acl delete billing write --topic orders --deny").ok();
    let tested = home.run("flowstone acl test billing write --topic orders -o json").json();
    assert_eq!((&tested[0]["acl"]["name"], &tested[0]["acl"]["prefix"]), (&json!("ord"), &json!(true)));
    home.run("flowstone acl delete billing --all").ok();
    assert_eq!(home.run("flowstone acl list -o json").json(), json!([]));

    // A certificate logs in without a password, and a profile works from any folder.
    home.run("flowstone cert create-client shipping; flowstone role grant viewer shipping").ok();
    home.run("flowstone profile create tls --replace --cert shipping.crt --key shipping.key").ok();
    assert_eq!(
        home.run("cd /; flowstone whoami --profile tls -o json").json(),
        json!({"principal": "User:shipping", "memberships": ["Role:viewer"], "method": "certificate", "tls": true, "access": "enforce"})
    );
    let completed = "FLOWSTONE_COMPLETE=fish flowstone -- flowstone --profile tls user passwd bi";
    // Completion offers nothing if the answer is slow.
    let offered = until("an offer", || Some(home.run(completed).text()).filter(|text| !text.is_empty()));
    assert_eq!(offered, "billing\n");
    assert_eq!(home.run("flowstone role list -o json").json()[1]["members"], json!(["User:shipping"]));
    home.run("flowstone role revoke viewer shipping").ok();
    home.run("flowstone doctor --profile tls").fails(5, &[]);

    home.run("flowstone quota set billing --in 10MB --requests 500; flowstone quota unset billing --requests").ok();
    let limits = &home.run("flowstone quota list -o json").json()[0];
    assert_eq!((&limits["bytes_in"], &limits["requests"]), (&json!(10_000_000), &Value::Null));
    home.run("flowstone quota set billing --mutation-rate 10 --request-percentage 200").ok();
    let limits = &home.run("flowstone quota list -o json").json()[0];
    assert_eq!((&limits["mutation_rate"], &limits["request_percentage"]), (&json!(10), &json!(200)));

    home.run("flowstone user disable billing").ok();
    as_billing("flowstone whoami").fails(5, &[]);
    home.run("flowstone user enable billing; flowstone user passwd billing > new").ok();
    as_billing("flowstone whoami").fails(5, &[]);
    let piped = "cat new | flowstone whoami -o name --profile tls --user billing --password-file /dev/stdin";
    assert_eq!(home.run(piped).text(), "User:billing\n");
    assert_eq!(home.run("flowstone user delete billing; flowstone user list -o name").text(), "ann\nshipping\n");
    for list in ["acl", "quota"] {
        assert!(!home.run(&format!("flowstone {list} list")).text().contains("billing"), "{list}");
    }
    home.run("flowstone user disable shipping; flowstone user delete shipping").fails(0, &["no certificate or token"]);
    home.run("flowstone whoami --profile tls").fails(5, &["was deleted"]);
    home.run("flowstone user list").fails(0, &["stay revoked", "billing, shipping"]);
    home.run("flowstone user enable shipping").ok();
    home.run("flowstone whoami --profile tls").ok();
}

#[test]
fn mistakes_and_missing_permissions_are_explained() {
    let home = Home::new();
    let _broker = home.start(&home.setup());
    let as_app = |line: &str| home.run(&format!("{line} --profile tls --user app --password-file password"));
    let says = |ended: Ended, part: &str| {
        assert!(ended.stderr.contains(part), "`{part}` is missing: {}", ended.stderr);
        ended.text()
    };
    home.run("flowstone user create app > password; flowstone topic create orders; touch empty").ok();
    says(home.run("flowstone role grant admn app"), "did you mean `admin`?");
    says(home.run("flowstone acl allow ap read --topic orders"), "user ap does not exist");
    says(home.run("flowstone quota set ap --in 1MB"), "user ap does not exist");
    for flags in ["--ca empty", "--cert empty --key ca.key", "--cert ca.crt --key empty"] {
        home.run(&format!("flowstone whoami --profile tls {flags}")).fails(2, &["file `empty`"]);
    }

    home.run("flowstone group seek billing --to start --topic orders").ok();
    home.run("flowstone acl allow app describe --group billing").ok();
    for command in ["lag", "describe"] {
        says(as_app(&format!("flowstone group {command} billing")), "may not describe are left out");
    }

    let bench = "flowstone bench produce --records 10";
    as_app(bench).fails(5, &["`--topic`"]);
    home.run("flowstone acl allow app create write describe-configs --topic 'bench-*'").ok();
    assert!(!says(as_app(bench), "warning: cannot remove the temporary topic bench-").is_empty());

    as_app("flowstone debug bundle > listed").fails(5, &["access was refused", "User:app may not"]);
    assert!(home.read("listed").contains("access was refused"));

    // No ACL allows this request, so none is advised.
    as_app("flowstone archive enable").fails(5, &["needs the role admin"]);
    as_app("flowstone acl allow app read --topic orders").fails(5, &["app alter --cluster", "any ACL"]);
    let suggested = says(home.run("flowstone acl suggest app"), "any ACL");
    assert!(suggested.lines().all(|line| line.starts_with("flowstone acl allow")), "{suggested}");
    says(home.run("flowstone acl allow app alter --cluster"), "any ACL");
}

#[test]
fn secrets_are_in_no_log_explanation_or_bundle() {
    let home = Home::new();
    let broker = home.start(&home.setup().set("log.level=debug"));
    let [password, wrong, token] = ["planted-password", "planted-wrong-password", "planted.bearer.token"];
    home.run(&format!("echo {password} > password; echo {token} > token; flowstone cert create-client bob")).ok();
    let with_variables = |line: &str| {
        home.run(&format!("export FLOWSTONE_PROFILE=tls FLOWSTONE_USER=ops FLOWSTONE_PASSWORD={password}; {line} 2>&1"))
    };
    let ann = "--profile tls --user ann --password-file ann.password";
    home.run(&format!("flowstone user create ops --role admin --new-password-file password {ann}")).ok();
    let tls = "--set tls.certificate=127.0.0.1.crt --set tls.key=127.0.0.1.key";
    let mut texts = vec![
        ("wrong password", with_variables(&format!("! FLOWSTONE_PASSWORD={wrong} flowstone whoami")).text()),
        ("wrong token", with_variables("! flowstone whoami --token-file token").text()),
        ("certificate", with_variables("flowstone whoami --cert bob.crt --key bob.key").text()),
        ("key as certificate", with_variables("! flowstone cert show bob.key").text()),
        ("help", with_variables("flowstone whoami --help").text()),
        ("explanation", with_variables(&format!("flowstone config explain data.toml {tls}")).text()),
        ("users", with_variables("flowstone user list -o json").text()),
        ("profile", with_variables("flowstone profile create ops --server h:1 --user ops").text()),
        ("profiles", home.read("flowstone/profiles.toml")),
        ("audit log", with_variables("flowstone consume __audit -e").text()),
    ];
    let variables = "FLOWSTONE_TLS__CERTIFICATE=127.0.0.1.crt FLOWSTONE_TLS__KEY=127.0.0.1.key";
    for (file, flags) in [("tls.tgz", ""), ("socket.tgz", "--profile local")] {
        with_variables(&format!("{variables} flowstone debug bundle {file} --config data.toml {flags}")).ok();
        let files = unpacked(std::fs::File::open(home.path(file)).expect("the bundle"));
        assert!(files["config.json"].contains("127.0.0.1.crt") && files["doctor.json"].contains("\"ok\": true"));
        assert!(
            file == "socket.tgz" || files["brokers/1/metrics.txt"].contains("flowstone_tls_certificate_expiry_days")
        );
        texts.extend(files.into_values().map(|text| (file, text)));
    }
    let (_, log) = broker.stop();
    assert!(log.contains("DEBUG") && log.contains("User:ops"), "{log}");
    texts.push(("log", log));

    let basic = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, format!("ops:{password}"));
    let mut secrets = [password, wrong, token, &basic, home.read("ann.password").trim()].map(str::to_owned).to_vec();
    for key in ["ca.key", "127.0.0.1.key", "bob.key"] {
        // The first line of a PEM key has the private part.
        secrets.push(home.read(key).lines().nth(1).expect("a key").to_owned());
    }
    for (what, text) in texts {
        for secret in &secrets {
            assert!(!text.contains(secret), "{what} contains {secret}: {text}");
        }
    }
}

#[test]
fn broker_checks_certificates_and_reloads_them() {
    let home = Home::new();
    home.run("flowstone cert create-broker b1").fails(2, &["ca.crt", "flowstone cert create-ca"]);
    let setup = home.setup();
    let key = home.read("ca.key");
    home.run("flowstone cert create-ca").fails(1, &["ca.key exists"]);
    home.run("touch b1.crt; flowstone cert create-broker b1").fails(1, &["b1.crt exists"]);
    assert!(home.read("ca.key") == key && !home.path("b1.key").exists());
    assert_eq!(home.path("ca.key").metadata().expect("a file").permissions().mode() & 0o777, 0o600);
    let shown = &home.run("flowstone cert show 127.0.0.1.crt -o json").json()[0];
    assert_eq!((&shown["hosts"], &shown["usages"]), (&json!(["localhost", "127.0.0.1"]), &json!(["server", "client"])));

    let broker = home.start(&setup);
    let certificates = || {
        let report = home.run("flowstone doctor --profile tls --user ann --password-file ann.password -o json").json();
        let checks = report["checks"].as_array().expect("checks");
        assert!(checks.iter().all(|check| check["result"] != "unknown"), "{report}");
        checks.iter().find(|check| check["check"] == "certificates").expect("a check")["result"].clone()
    };
    assert_eq!(certificates(), "ok");
    home.run("cp 127.0.0.1.crt late.crt; cp 127.0.0.1.key late.key").ok();
    home.run("flowstone cert create-broker 127.0.0.1 --name soon --days 7; cp soon.key 127.0.0.1.key").ok();
    // The key does not match the certificate now. A broker cannot start with it, but a running one stays healthy.
    setup.start_fails().fails(2, &["127.0.0.1.key"]);
    broker.signal(Signal::HUP);
    let tls = "--set tls.certificate=127.0.0.1.crt --set tls.key=127.0.0.1.key";
    let admin = format!("--set listen.admin={}", broker.admin);
    home.run(&format!("flowstone broker --config data.toml --check-health {tls} {admin}")).ok();
    // Without signals, two reloads are at least 10 seconds apart.
    until("two reloads in quick succession", || {
        let began = Instant::now();
        for (name, result) in [("soon", "warning"), ("late", "ok")] {
            home.run(&format!("cp {name}.crt 127.0.0.1.crt; cp {name}.key 127.0.0.1.key")).ok();
            broker.signal(Signal::HUP);
            until("the new certificate", || certificates() == result);
        }
        began.elapsed() < Duration::from_secs(10)
    });
}

/// Starts `flowstone dev --secure` with the additional `flags`. Returns the process and the lines of its startup
/// message.
fn secure_dev(home: &Home, flags: &str) -> (Running, Vec<String>) {
    for starts_left in (0..3).rev() {
        let mut dev = home.begin(&format!("exec flowstone dev --secure --port 0 {flags}"));
        if let Ok(greeting) = dev.until_printed(HANG, |text| text.contains("Ctrl-C")) {
            return (dev, greeting.lines().take_while(|line| !line.contains("Ctrl-C")).map(str::to_owned).collect());
        }
        // Another program may take a port between its choice and the start of its broker.
        let said = dev.end().stderr;
        assert!(starts_left > 0 && said.contains("Address already in use"), "{said}");
    }
    unreachable!("the last start returns or panics")
}

#[test]
fn secure_dev_prints_working_commands_and_keeps_other_profiles() {
    let home = Home::new();
    home.run("flowstone profile create dev --server mine:1").ok();
    let profiles = home.read("flowstone/profiles.toml");
    // This path is too long for a socket. The second run finds the files and the topic of the first.
    let kept = format!("--data-dir {}", "d".repeat(110));
    for (flags, commands_done) in [("-n 3", 0), (kept.as_str(), 0), (kept.as_str(), 1)] {
        let (dev, greeting) = secure_dev(&home, flags);
        let commands: Vec<&str> =
            greeting.iter().map(|line| line.trim()).filter(|line| line.starts_with(FLOWSTONE)).collect();
        assert!(commands.len() == 3 && commands[0].ends_with(" --profile dev-2"), "{greeting:?}");
        assert!(home.run(&commands[commands_done..].join("\n")).text().contains("localhost"));
        let after = |start: &str| greeting.iter().find_map(|line| line.trim().strip_prefix(start)).expect(start).trim();
        let (server, ca) = (after("clients "), after("CA "));
        home.run(&format!("flowstone topic list --server {server}")).fails(1, &["requires TLS"]);
        home.run(&format!("flowstone topic list --server {server} --ca {ca}")).fails(5, &["log in"]);
        let properties = home.read(after("kcat -F ").split(' ').next().expect("a file"));
        assert!(properties.contains(&format!("bootstrap.servers={}\n", after("Kafka "))), "{properties}");
        if flags == "-n 3" {
            home.run("flowstone verify --for 1s --rate 100 --workload transaction --profile dev-2").ok();
        }
        dev.signal(Signal::INT).expect("it runs");
        dev.end().ok();
        assert_eq!(home.read("flowstone/profiles.toml"), profiles);
    }
    home.run(&format!("flowstone dev --port 0 {kept}")).fails(1, &["add --secure"]);
    home.run("flowstone dev --port 0 --tls").fails(2, &["flowstone dev --secure"]);
}

#[test]
fn password_file_logs_in_as_editors_save_it() {
    let home = Home::new();
    let _broker = home.start(&home.setup());
    let log_in = |user: &str, content: &str| {
        home.run(&format!(
            "printf '{content}' >saved; flowstone whoami --profile tls --user {user} --password-file saved"
        ))
    };
    home.run(r"printf 'pw\r\n\r\n' >new; flowstone user create bob --new-password-file new").ok();
    home.run("FLOWSTONE_PASSWORD=pw flowstone whoami --profile tls --user bob").ok();
    for content in [r"\357\273\277pw\r\n", r"\377\376p\0w\0\r\0\n\0", r"\npw\n\n\n", r"  pw \n"] {
        log_in("bob", content).ok();
    }
    log_in("bob", r" other\n").fails(5, &["password"]);

    let created = home.run("echo ' pw' >new; flowstone user create cem --new-password-file new");
    assert!(created.stderr.contains("spaces around it"), "{}", created.stderr);
    log_in("cem", r" pw\n").ok();
    log_in("cem", r"pw\n").fails(5, &["password"]);
}

#[test]
fn self_signed_certificates_from_openssl_serve_and_log_in() {
    if std::process::Command::new("openssl").arg("version").output().is_err() {
        eprintln!("skipped: `openssl` is not installed");
        return;
    }
    let home = Home::new();
    let create = "openssl req -x509 -newkey rsa:2048 -nodes";
    home.run(&format!("{create} -subj /CN=b -addext subjectAltName=IP:127.0.0.1 -keyout b.key -out b.crt")).ok();
    home.run(&format!("{create} -subj /CN=billing -keyout c.key -out c.crt")).ok();
    let broker = [("certificate", "b.crt"), ("key", "b.key"), ("ca", "b.crt"), ("client_ca", "c.crt")]
        .into_iter()
        .fold(Setup::new(&home.path("data")), |setup, (key, file)| {
            setup.set(&format!("tls.{key}={}", home.path(file).display()))
        })
        .start();
    let by_name = broker.server.replace("127.0.0.1", "localhost");
    let whoami = |server: &str, ca: &str| {
        home.run(&format!("flowstone whoami --server {server} --ca {ca} --cert c.crt --key c.key -o json"))
    };
    assert_eq!(whoami(&broker.server, "b.crt").json()["principal"], "User:billing");
    for (server, ca, cause) in
        [(&by_name, "b.crt", "not valid for `localhost`"), (&broker.server, "c.crt", "trusted CA")]
    {
        let refused = whoami(server, ca);
        assert!(refused.stderr.contains(cause), "{}", refused.stderr);
    }
}
