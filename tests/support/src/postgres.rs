//! Starts a real PostgreSQL on loopback. It trusts the user `postgres`, and allows logical replication.

use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rustix::process::{Signal, geteuid};

use crate::PATIENCE;
use crate::blocking::until;
use crate::ports::free_address;
use crate::process::Process;

/// The user and the group that PostgreSQL gets if the test runs as root, which it refuses.
const NOBODY: u32 = 65534;
const SETTINGS: &str = "
    unix_socket_directories = ''
    log_min_messages = fatal
    fsync = off
    autovacuum = off
    shared_buffers = 32MB
    wal_level = logical
    max_connections = 200
    max_wal_senders = 100
    max_replication_slots = 100
";

/// A server with its data in a temporary folder. Dropping it stops the server.
#[derive(Debug)]
pub struct Postgres {
    server: Option<Process>,
    data: tempfile::TempDir,
    programs: PathBuf,
    address: SocketAddr,
}

impl Postgres {
    /// Starts a server, and waits until it answers. Prints `SKIPPED` and returns `None` if none is installed.
    pub fn start() -> Option<Self> {
        let Some(programs) = programs() else {
            // `eprintln!` would be captured.
            let line = b"SKIPPED: no PostgreSQL on the PATH or in /usr/lib/postgresql\n";
            std::io::stderr().write_all(line).expect("stderr is open");
            return None;
        };
        let data = tempfile::tempdir().expect("a temporary folder");
        hand_over(data.path());
        let mut this = Self { server: None, data, programs, address: free_address() };
        let options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"];
        let output = this.command("initdb").args(options).output().expect("initdb starts");
        assert!(output.status.success(), "initdb: {}", String::from_utf8_lossy(&output.stderr));
        this.write_file("postgresql.conf", SETTINGS);
        this.restart();
        Some(this)
    }

    /// Stops the server if it runs, starts it, and waits until it answers.
    pub fn restart(&mut self) {
        self.stop();
        let mut command = self.command("postgres");
        command.args([format!("--listen_addresses={}", self.address.ip()), format!("--port={}", self.address.port())]);
        self.server = Some(Process::logged(&mut command).expect("postgres starts"));
        until("an answer of PostgreSQL", || self.try_sql("postgres", "select"));
    }

    /// Ends all sessions, and stops the server in order.
    pub fn stop(&mut self) {
        self.end(Signal::INT);
    }

    /// Stops the server as a crash does: the next start recovers from the WAL.
    pub fn kill(&mut self) {
        // After SIGKILL, the server's other processes would remain.
        self.end(Signal::QUIT);
    }

    /// Returns the address on which the server listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the folder with the server's data and settings.
    pub fn data(&self) -> &Path {
        self.data.path()
    }

    /// Returns the URL of a database, for the user `postgres`.
    pub fn url(&self, database: &str) -> String {
        format!("postgresql://postgres@{}/{database}", self.address)
    }

    /// Writes a file that only the server can read into its folder, such as `pg_hba.conf` or `server.key`.
    pub fn write_file(&self, name: &str, text: &str) {
        let path = self.data().join(name);
        std::fs::write(&path, text).expect("the folder is writable");
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).expect("the file is ours");
        hand_over(&path);
    }

    /// Like [`Self::try_sql`], but panics after an error.
    #[track_caller]
    pub fn sql(&self, database: &str, sql: &str) -> String {
        match self.try_sql(database, sql) {
            Ok(rows) => rows,
            Err(error) => panic!("{sql}: {error}"),
        }
    }

    /// Runs statements with `psql`, each in a transaction of its own unless they have a `begin`. Returns a line for
    /// each row, with `|` between the values.
    pub fn try_sql(&self, database: &str, sql: &str) -> Result<String, String> {
        let mut command = Command::new(self.programs.join("psql"));
        command.args(["-XqAtw", "-vON_ERROR_STOP=1", &self.url(database)]).env("PGCLIENTENCODING", "UTF8");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut psql = Process::logged(&mut command).expect("psql starts");
        // If psql has ended early, its status tells.
        let _ = psql.child.stdin.as_mut().expect("stdin is piped").write_all(sql.as_bytes());
        let output = psql.output(PATIENCE).map_err(|error| error.to_string())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.arg("-D").arg(self.data()).current_dir("/");
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    fn end(&mut self, signal: Signal) {
        if let Some(mut server) = self.server.take() {
            let _ = (server.signal(signal), server.wait(PATIENCE));
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.kill();
    }
}

/// An empty database on a server that the running tests of this program share. The last one stops the server.
#[derive(Debug)]
pub struct Database {
    server: Arc<Postgres>,
    name: String,
}

impl Database {
    /// Creates a database. Prints `SKIPPED` and returns `None` if no PostgreSQL is installed.
    pub fn create() -> Option<Self> {
        static SHARED: Mutex<Weak<Postgres>> = Mutex::new(Weak::new());
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        let server = shared.upgrade().or_else(|| Postgres::start().map(Arc::new))?;
        *shared = Arc::downgrade(&server);
        drop(shared);
        let name = format!("db{}", COUNT.fetch_add(1, Ordering::Relaxed));
        server.sql("postgres", &format!("create database {name}"));
        Some(Self { server, name })
    }

    /// Returns the name, which no other database of this process has.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the URL, for the user `postgres`.
    pub fn url(&self) -> String {
        self.server.url(&self.name)
    }

    /// As [`Postgres::sql`].
    #[track_caller]
    pub fn sql(&self, sql: &str) -> String {
        self.server.sql(&self.name, sql)
    }

    /// As [`Postgres::try_sql`].
    pub fn try_sql(&self, sql: &str) -> Result<String, String> {
        self.server.try_sql(&self.name, sql)
    }
}

fn hand_over(path: &Path) {
    if geteuid().is_root() {
        std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY)).expect("root may change owners");
    }
}

/// Returns the folder with PostgreSQL's programs. Debian does not put the server on the `PATH`.
fn programs() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = Path::new("/usr/lib/postgresql").read_dir().into_iter().flatten().flatten();
    let mut folders = std::env::split_paths(&path).chain(debian.map(|version| version.path().join("bin")));
    folders.find(|folder| ["postgres", "initdb", "psql"].iter().all(|program| folder.join(program).is_file()))
}
