//! Logins, TLS and `COPY` of the connection.

use flowstone_pipes::State;
use flowstone_postgres::{Connection, Error, Target, push_copy_text};
use flowstone_security::authority::{Authority, Validity};
use flowstone_test_support::postgres::{Database, Postgres};

use crate::support::{Running, World};

const RULES: &str = "host all postgres all trust
hostssl all scram all scram-sha-256
host all hashed all md5
host all plain all password
hostssl all certified all cert
";
const PASSWORD: &str = "open sesame";

#[tokio::test(flavor = "multi_thread")]
async fn logins_and_certificates_are_checked_as_the_address_says() {
    let Some(mut server) = Postgres::start() else { return };
    let (folder, address) = (tempfile::tempdir().unwrap(), server.address());
    let write = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).display().to_string()
    };
    let (password, wrong) = (write("password", &format!("\u{feff}{PASSWORD}\r\n")), write("wrong", "not sesame"));
    let open = async |user: &str, query: &str, password: &str| {
        let target =
            Target::parse(&format!("postgresql://{user}@{address}/postgres?{query}")).unwrap().password_file(password);
        let mut connection = Connection::open(&target).await?;
        Ok::<_, Error>(connection.query_one("select ssl from pg_stat_ssl where pid = pg_backend_pid()").await?.flag(0))
    };
    assert!(open("postgres", "sslmode=require", &password).await.unwrap_err().to_string().contains("offers no TLS"));

    let (ca, stranger) = (
        Authority::create("ours", Validity::days(1)).unwrap(),
        Authority::create("theirs", Validity::days(1)).unwrap(),
    );
    let (issued, client) =
        (ca.broker(&["localhost"], Validity::days(1)).unwrap(), ca.client("certified", Validity::days(1)).unwrap());
    server.write_file("server.crt", &issued.certificate);
    server.write_file("server.key", issued.key.expose());
    server.write_file("ca.crt", ca.certificate());
    server.write_file("pg_hba.conf", RULES);
    let roles = format!(
        "create role scram login superuser password '{PASSWORD}'; create role plain login password '{PASSWORD}';
        set password_encryption = md5; create role hashed login password '{PASSWORD}'; create role certified login;
        alter system set ssl = on; alter system set ssl_ca_file = 'ca.crt';
        create table t (id int primary key); insert into t values (1)"
    );
    server.sql("postgres", &roles);
    server.restart();

    let (ca, stranger) = (write("ca", ca.certificate()), write("stranger", stranger.certificate()));
    let identity =
        format!("sslcert={}&sslkey={}", write("crt", &client.certificate), write("key", client.key.expose()));
    for (user, query, password, wanted) in [
        ("scram", "channel_binding=require".to_owned(), &password, Ok(true)),
        ("scram", "channel_binding=disable".to_owned(), &password, Ok(true)),
        ("scram", format!("host=localhost&sslrootcert={ca}"), &password, Ok(true)),
        ("scram", format!("sslmode=verify-ca&sslrootcert={ca}"), &password, Ok(true)),
        ("scram", format!("sslrootcert={ca}"), &password, Err("is not valid for `127.0.0.1`")),
        ("scram", format!("sslmode=require&sslrootcert={stranger}"), &password, Err("not signed by a trusted CA")),
        ("scram", String::new(), &wrong, Err("28P01")),
        ("hashed", "sslmode=disable".to_owned(), &password, Ok(false)),
        ("plain", String::new(), &password, Ok(true)),
        ("plain", "channel_binding=require".to_owned(), &password, Err("needs TLS and SCRAM")),
        ("certified", identity.clone(), &wrong, Ok(true)),
        ("certified", format!("{identity}&host=localhost&sslrootcert={ca}"), &wrong, Ok(true)),
    ] {
        match (open(user, &query, password).await, wanted) {
            (Ok(has_tls), Ok(wanted)) => assert_eq!(has_tls, wanted, "{user} {query}"),
            (Err(error), Err(wanted)) => {
                let text = format!("{error} {error:?}");
                assert!(
                    text.contains(wanted) && !text.contains("sesame") && !error.is_retriable(),
                    "{user} {query}: {text}"
                );
            }
            (got, _) => panic!("{user} {query}: {got:?}"),
        }
    }

    let (world, url) = (World::new().await, format!("postgresql://scram@localhost:{}/postgres", address.port()));
    let text =
        format!("name = 'a'\n[from]\npostgres = '{url}'\npassword_file = '{password}'\nca = '{ca}'\ntables = ['t']");
    let running = Running::start(&world.client, &text);
    running.until("a copy over TLS", |status| status.state == State::Running && status.records == 1).await;
    server.sql("postgres", "insert into t values (2)");
    running.until("a change over TLS", |status| status.records == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_is_usable_after_a_failed_copy() {
    let Some(database) = Database::create() else { return };
    let mut connection = Connection::open(&Target::parse(&database.url()).unwrap()).await.unwrap();
    let (text, mut line) = ("a\tb\n\\N\r'", b"1\t".to_vec());
    push_copy_text(&mut line, text.as_bytes());
    line.push(b'\n');
    let sql = "create table t (id int primary key, body text); copy t from stdin; copy t from stdin";

    assert_eq!(connection.copy_in(sql, &[b"x\ty\n", &line]).await.unwrap_err().code(), Some("22P02"));
    assert_eq!(connection.copy_in(sql, &[&line]).await.unwrap_err().code(), Some("57014"));
    assert!(matches!(connection.query("select '\0'").await, Err(Error::Settings(_))));
    assert_eq!(connection.copy_in(sql, &[&line, b"2\t\\N\n3\t\n"]).await.unwrap(), [0, 1, 2]);
    let rows = connection.query("select body from t order by id").await.unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.get(0))), [Some(text), None, Some("")]);
}
