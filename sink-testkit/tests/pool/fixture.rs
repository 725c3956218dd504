//! A small fixture with transport faults, and its server. `docs/plugins.md` quotes the lines that
//! add the proxy.
//!
//! The server greets a client with a line. It responds to each line
//! `<queue> <message>\t<attributes>` with `+<id>`, or with `-` if there is no such queue. After a
//! failover, older connections stay open and get only `!`. The line `login <password>` has no
//! response, and a server that requires it responds with `?` until then.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::plugin::Guarantees;
use serde_json::{Value, json};
use sink_testkit::conformance::{
    Adapter, Capability, Destination, FaultProxy, Fixture, FixtureError, Profile, StoredMessage,
};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::sink::{Bug, Detection, PLUGIN, password_of};

#[derive(Clone, Copy, Debug)]
pub(crate) struct PoolAdapter {
    pub(crate) detection: Detection,
    pub(crate) login: Option<Login>,
    pub(crate) bug: Option<Bug>,
    /// How long the server takes to greet a client, as if the machine were busy.
    pub(crate) handshake: Duration,
    /// Whether the proxy is the only optional feature of the fixture and its profile.
    pub(crate) is_minimal: bool,
}

impl PoolAdapter {
    pub(crate) const CORRECT: Self = Self {
        detection: Detection::OnCheckout,
        login: None,
        bug: None,
        handshake: Duration::ZERO,
        is_minimal: false,
    };
}

/// Whether the server also stores the messages of a connection that has not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Login {
    Optional,
    Required,
}

#[derive(Default)]
struct State {
    queues: Mutex<BTreeMap<String, Vec<StoredMessage>>>,
    failovers: AtomicUsize,
    requires_login: bool,
    handshake: Duration,
}

struct Server {
    proxy: FaultProxy,
    state: Arc<State>,
    adapter: PoolAdapter,
    /// Like a real server, this one keeps running if the sink blocks the case's runtime.
    runtime: Option<Runtime>,
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[async_trait]
impl Adapter for PoolAdapter {
    fn name(&self) -> &str {
        "pool"
    }

    fn profiles(&self) -> Vec<Profile> {
        let profile = Profile::sink("pool", &PLUGIN, Guarantees::new(true))
            .with_capabilities([Capability::Proxy]);
        if self.is_minimal {
            return vec![profile];
        }

        let profile = profile.with_capabilities(self.login.map(|_| Capability::Credentials));
        vec![profile.with_capabilities([
            Capability::Receipt,
            Capability::Description,
            Capability::Telemetry,
        ])]
    }

    async fn fixture(&self, _: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let listener = TcpListener::bind("127.0.0.1:0").await?.into_std()?;
        let broker_address = listener.local_addr()?.to_string();
        let proxy = FaultProxy::tcp(broker_address)?;
        let state = Arc::new(State {
            requires_login: self.login == Some(Login::Required),
            handshake: self.handshake,
            ..State::default()
        });
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        runtime.spawn(accept(listener, Arc::clone(&state)));
        Ok(Box::new(Server {
            proxy,
            state,
            adapter: *self,
            runtime: Some(runtime),
        }))
    }
}

async fn accept(listener: std::net::TcpListener, state: Arc<State>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (client, _) = listener.accept().await?;
        tokio::spawn(serve(client, Arc::clone(&state)));
    }
}

async fn serve(client: TcpStream, state: Arc<State>) -> io::Result<()> {
    let failovers = state.failovers.load(Ordering::SeqCst);
    let mut client = BufReader::new(client);
    if !state.handshake.is_zero() {
        sleep(state.handshake).await;
    }
    client.write_all(b"ready\n").await?;
    let mut user = None;
    loop {
        let mut line = String::new();
        client.read_line(&mut line).await?;
        let Some((queue, body)) = line.strip_suffix('\n').and_then(|it| it.split_once(' ')) else {
            return Ok(());
        };
        if queue == "login" {
            user = Some("pool".to_owned());
            continue;
        }
        let response = match state.queues.lock().await.get_mut(queue) {
            _ if state.requires_login && user.is_none() => "?\n".to_owned(),
            _ if state.failovers.load(Ordering::SeqCst) > failovers => "!\n".to_owned(),
            Some(queue) => {
                let id = format!("{:08}", queue.len());
                let (body, attributes) = body.rsplit_once('\t').unwrap_or((body, "[]"));
                let mut message = StoredMessage::new(body.to_owned());
                for (name, value) in serde_json::from_str::<Vec<(String, String)>>(attributes)? {
                    message.attributes.push((name, value.into()));
                }
                message.provider_id = Some(id.clone());
                message.sent_by.clone_from(&user);
                queue.push(message);
                format!("+{id}\n")
            }
            None => "-\n".to_owned(),
        };
        client.write_all(response.as_bytes()).await?;
    }
}

#[async_trait]
impl Fixture for Server {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        self.state
            .queues
            .lock()
            .await
            .insert(name.to_owned(), Vec::new());
        Ok(Destination::new(name))
    }

    fn missing(&self) -> Destination {
        Destination::new("missing")
    }

    async fn stored(&self, queue: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let queues = self.state.queues.lock().await;
        Ok(queues.get(queue.name()).cloned().unwrap_or_default())
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        Ok(self.state.queues.lock().await.keys().cloned().collect())
    }

    fn options(&self, queue: &Destination) -> Value {
        json!({
            "server": self.proxy.address(),
            "queue": queue.name(),
            "detection": self.adapter.detection,
            "logs_in": self.adapter.login.is_some(),
            "bug": self.adapter.bug,
        })
    }

    fn secrets(&self) -> Vec<String> {
        Vec::from_iter(
            self.adapter
                .login
                .map(|_| password_of(&self.proxy.address())),
        )
    }

    async fn fail_over(&self, _: &Destination) -> Result<bool, FixtureError> {
        if self.adapter.is_minimal {
            return Ok(false);
        }

        self.state.failovers.fetch_add(1, Ordering::SeqCst);
        Ok(true)
    }

    fn proxy(&self) -> Option<&FaultProxy> {
        Some(&self.proxy)
    }
}
