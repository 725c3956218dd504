//! A `nats-server` with JetStream, started for one test and stopped with it.

use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use async_nats::jetstream::{self, stream};
use tempfile::TempDir;

/// A server process whose port and store are preserved across restarts.
pub(crate) struct NatsServer {
    program: PathBuf,
    port: u16,
    /// Holds the server's configuration, store and log.
    directory: TempDir,
    child: Child,
}

impl NatsServer {
    /// Starts a server with additional `configuration` lines. Panics if `nats-server` is not
    /// installed.
    pub(crate) fn start(configuration: &str) -> Self {
        let program = find_program().expect("nats-server is not on the PATH: install it");
        // Retry, because another process may take the chosen port before the server binds it.
        (0..10)
            .find_map(|_| Self::try_start(&program, configuration))
            .expect("nats-server finds no port that stays free")
    }

    /// Returns `None` if the server exits before it is ready.
    fn try_start(program: &Path, configuration: &str) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let port = free_port();
        let text = format!(
            "listen: \"127.0.0.1:{port}\"\nserver_name: \"{}\"\n\
             jetstream {{ store_dir: \"{}\" }}\n{configuration}\n",
            name_of(&directory),
            directory.path().join("store").display()
        );
        std::fs::write(directory.path().join("server.conf"), text).unwrap();
        let child = spawn(program, &directory);
        let mut server = Self {
            program: program.to_owned(),
            port,
            directory,
            child,
        };
        server.is_ready().then_some(server)
    }

    /// Returns the server's address as `host:port`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// The server's name in a cluster.
    pub(crate) fn name(&self) -> String {
        name_of(&self.directory)
    }

    /// The `host:port` on which a clustered server accepts its peers.
    pub(crate) fn route_address(&self) -> String {
        for _ in 0..200 {
            if let Some((_, rest)) = self.log().split_once("Listening for route connections on ")
                && let Some((address, _)) = rest.split_once('\n')
            {
                return address.to_owned();
            }
            pause();
        }
        panic!("nats-server does not listen for routes:\n{}", self.log());
    }

    /// Kills the server, which simulates a crash.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        self.child.wait().unwrap();
    }

    /// Shuts the server down gracefully, so that it persists its state.
    pub(crate) fn stop(&mut self) {
        let ran = Command::new("kill")
            .args(["-TERM", &self.child.id().to_string()])
            .status();
        assert!(ran.unwrap().success());
        self.child.wait().unwrap();
    }

    /// Restarts the server after [`NatsServer::kill`] or [`NatsServer::stop`], with the same port
    /// and store.
    pub(crate) fn restart(&mut self) {
        for _ in 0..10 {
            self.child = spawn(&self.program, &self.directory);
            if self.is_ready() {
                return;
            }
        }
        panic!("nats-server does not start again:\n{}", self.log());
    }

    /// Connects a JetStream client without credentials.
    pub(crate) async fn jetstream(&self) -> jetstream::Context {
        jetstream::new(async_nats::connect(self.address()).await.unwrap())
    }

    /// Creates the stream `HOOKS` for the subjects `hooks.>`.
    pub(crate) async fn create_stream(&self) -> stream::Stream {
        self.create_stream_with(|_| {}).await
    }

    /// Like [`NatsServer::create_stream`], but applies `change` to the configuration first.
    pub(crate) async fn create_stream_with(
        &self,
        change: impl FnOnce(&mut stream::Config),
    ) -> stream::Stream {
        let mut config = stream::Config {
            name: "HOOKS".to_owned(),
            subjects: vec!["hooks.>".to_owned()],
            ..stream::Config::default()
        };
        change(&mut config);
        self.jetstream().await.create_stream(config).await.unwrap()
    }

    /// Waits for the server's `INFO` greeting, which it sends once it has fully started. Returns
    /// `false` if the process exits first. The name is checked because another server may have
    /// taken the port.
    fn is_ready(&mut self) -> bool {
        let name = format!("\"{}\"", name_of(&self.directory));
        for _ in 0..200 {
            if self.child.try_wait().unwrap().is_some() {
                return false;
            }
            if let Ok(socket) = TcpStream::connect(("127.0.0.1", self.port)) {
                socket
                    .set_read_timeout(Some(Duration::from_secs(5)))
                    .unwrap();
                let mut greeting = String::new();
                if BufReader::new(socket).read_line(&mut greeting).is_ok()
                    && greeting.starts_with("INFO ")
                    && greeting.contains(&name)
                {
                    return true;
                }
            }
            pause();
        }
        panic!("nats-server does not start:\n{}", self.log());
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }
}

impl Drop for NatsServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "between two looks at another process, up to a bound"
)]
fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}

/// Returns a free port below those that the system assigns, so that no other socket gets it while
/// its server restarts.
fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);

    // Concurrent test programs start far apart.
    let start = std::process::id().wrapping_mul(997);
    let next = || start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % 10_000;
    let mut ports = std::iter::repeat_with(|| 10_000 + u16::try_from(next()).unwrap());
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    ports.find(is_free).unwrap()
}

pub(crate) fn find_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    // Debian installs the server in `/usr/sbin`, which is not on every user's `PATH`.
    std::env::split_paths(&path)
        .chain([PathBuf::from("/usr/sbin"), PathBuf::from("/usr/local/bin")])
        .map(|directory| directory.join("nats-server"))
        .find(|program| program.is_file())
}

/// Derives a unique server name from the temporary directory.
fn name_of(directory: &TempDir) -> String {
    let name = directory.path().file_name().unwrap();
    name.to_string_lossy().into_owned()
}

fn spawn(program: &Path, directory: &TempDir) -> Child {
    Command::new(program)
        .arg("--config")
        .arg(directory.path().join("server.conf"))
        .arg("--log")
        .arg(directory.path().join("log"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}
