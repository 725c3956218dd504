//! A sink with a bounded pool of connections, each of which carries one request at a time.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::message::Message;
use dispatch_api::plugin::{
    Description, HostServices, PerRuntime, Problems, Publish, RuntimeThread, SinkPlugin,
    inline_limit,
};
use dispatch_api::{Outcome, Receipt, SinkError};
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout_at};

pub(super) static PLUGIN: SinkPlugin = SinkPlugin::of::<Pool>("pool", "lines over TCP");

const SLOTS: usize = 8;

/// Each server has its own password, so that one mutant's leak cannot fail another test.
pub(super) fn password_of(server: &str) -> String {
    format!("{server}-s3cret-of-the-pool")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub(crate) enum Bug {
    AcceptsTruncatedResponse,
    BlocksInHandshake,
    EofIsSuccess,
    ErrorLeaksTask,
    ErrorStartsBusyLoop,
    FailedConnectShrinksPool,
    HandshakeWithoutTimeout,
    IgnoresEof,
    KeepsBrokenConnection,
    KeepsDemotedConnection,
    LogsPasswordAfterError,
    LogsPasswordOnItsThread,
    ReadsOnce,
    ReconnectsWithoutBackoff,
    RefusalIsConfig,
    RejectionLeaksPool,
    Resends,
    ResetIsNotStored,
    ReusesClosed,
    ReusesHalfWritten,
    ReusesUnanswered,
    SkipsLoginAfterIdleClose,
    TaskOwnsPool,
    TimeoutPerRead,
    WriteWithoutTimeout,
    WritesOnce,
}

/// The point at which the pool detects that an idle connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub(crate) enum Detection {
    OnCheckout,
    /// A delivery fails on the closed connection. As in a client with one shared connection, the
    /// deliveries that are already waiting fail too, and only a later one reconnects.
    OnUse,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["server", "queue"]))]
struct Options {
    /// The server's address.
    #[schemars(example = "127.0.0.1:7000", extend("x-destination" = "server"))]
    server: String,
    /// The queue's name.
    #[schemars(example = &"hooks", extend("x-destination" = "address"))]
    queue: String,
    /// The largest inline body in bytes. 1 to 1000000, default 65536.
    #[schemars(range(min = 1, max = 1_000_000))]
    inline_max_bytes: Option<u64>,
    /// The timeout of a delivery in milliseconds. 1 to 300000, default 5000.
    #[schemars(range(min = 1, max = 300_000))]
    timeout_ms: Option<u64>,
    /// Whether each connection starts with a login. Default: false.
    logs_in: Option<bool>,
    /// The bug to inject. Default: none.
    bug: Option<Bug>,
    /// The point at which a closed connection is detected. Default: on checkout.
    detection: Option<Detection>,
}

type Idle = Arc<Mutex<Vec<TcpStream>>>;

#[derive(Debug)]
struct Pool {
    options: Options,
    slots: Semaphore,
    inline_max_bytes: NonZeroUsize,
    idle: Arc<PerRuntime<Idle>>,
    lost_slots: AtomicUsize,
    /// The number of times that a connection was found broken, with [`Detection::OnUse`].
    breaks: AtomicUsize,
}

/// A checked-out connection. Dropping the lease returns the connection to the pool if it is
/// reusable.
struct Lease<'p> {
    pool: &'p Pool,
    idle: Idle,
    stream: Option<TcpStream>,
    is_reusable: bool,
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        let stream = self.stream.take();
        if self.is_reusable {
            self.idle.lock().expect("no panic").extend(stream);
        } else if self.pool.has(Bug::KeepsBrokenConnection) {
            leak(stream);
        }
    }
}

#[async_trait]
impl Publish for Pool {
    type Options = Options;
    type Record = String;

    fn new(options: Options, _: &HostServices, mut problems: Problems) -> Result<Self, Problems> {
        let idle = Arc::default();
        if options.bug == Some(Bug::TaskOwnsPool) {
            leak(Arc::clone(&idle));
        }
        let inline_max_bytes = inline_limit(options.inline_max_bytes, None, &mut problems);
        problems.into_result(Self {
            inline_max_bytes,
            options,
            slots: Semaphore::new(SLOTS),
            idle,
            lost_slots: AtomicUsize::new(0),
            breaks: AtomicUsize::new(0),
        })
    }

    fn describe(&self) -> Description {
        Description::new("lines", &*self.options.server, &*self.options.queue)
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.options.timeout_ms.unwrap_or(5_000))
    }

    fn inline_max_bytes(&self) -> NonZeroUsize {
        self.inline_max_bytes
    }

    fn encode(&self, message: &Message<'_>) -> Result<String, SinkError> {
        let attributes = serde_json::json!(message.attributes());
        Ok(format!(
            "{} {}\t{attributes}\n",
            self.options.queue,
            message.encode()
        ))
    }

    async fn send(&self, line: String, deadline: Instant) -> Result<Receipt, SinkError> {
        let result = self.attempt(&line, deadline).await;
        match self.options.bug.filter(|_| result.is_err()) {
            Some(Bug::Resends) => return self.attempt(&line, deadline).await.or(result),
            Some(Bug::LogsPasswordAfterError) => {
                tracing::warn!(password = password_of(&self.options.server));
            }
            Some(Bug::ErrorLeaksTask) => leak(()),
            Some(Bug::ErrorStartsBusyLoop) => drop(tokio::spawn(spin())),
            _ => {}
        }
        result
    }
}

impl Pool {
    fn idle(&self) -> Idle {
        self.idle.get_or_create(Idle::default)
    }

    fn discard_idle(&self) {
        self.idle().lock().expect("no panic").clear();
    }

    fn is_lazy(&self) -> bool {
        self.options.detection == Some(Detection::OnUse)
    }

    fn has(&self, bug: Bug) -> bool {
        self.options.bug == Some(bug)
    }

    fn deadline_unless(&self, bug: Bug, deadline: Instant) -> Instant {
        deadline + Duration::from_secs(if self.has(bug) { 3_600 } else { 0 })
    }

    async fn attempt(&self, line: &str, deadline: Instant) -> Result<Receipt, SinkError> {
        let not_sent = |text| SinkError::transient(Outcome::NotStored, "NotSent", text);
        let breaks = self.breaks.load(Ordering::Relaxed);
        if self.is_lazy() {
            // Lets concurrent deliveries start before the first of them fails.
            tokio::task::yield_now().await;
        }
        let Ok(Ok(slot)) = timeout_at(deadline, self.slots.acquire()).await else {
            return Err(not_sent("the pool is busy"));
        };
        if self.breaks.load(Ordering::Relaxed) > breaks {
            return Err(not_sent("the connection broke"));
        }
        let stream = loop {
            match self.check_out(deadline).await {
                Ok(stream) => break stream,
                Err(_) if self.has(Bug::ReconnectsWithoutBackoff) => {
                    let refill = join_all((0..SLOTS).map(|_| self.check_out(deadline))).await;
                    self.idle()
                        .lock()
                        .expect("no panic")
                        .extend(refill.into_iter().flatten());
                }
                Err(_) if self.has(Bug::RefusalIsConfig) => {
                    return Err(SinkError::config("NoServer", "check the address"));
                }
                Err(error) => {
                    if self.has(Bug::FailedConnectShrinksPool)
                        && self.lost_slots.fetch_add(1, Ordering::Relaxed) < SLOTS / 2
                    {
                        slot.forget();
                    }
                    return Err(not_sent("cannot connect").with_source(error));
                }
            }
        };
        let error = match self.exchange(stream, line, deadline).await {
            Ok(response) if response == "-" => {
                if self.has(Bug::RejectionLeaksPool) {
                    leak(self.idle());
                }
                return Err(SinkError::config(
                    "NoQueue",
                    format!("create the queue {}", self.options.queue),
                ));
            }
            Ok(response) if response == "!" => {
                if !self.has(Bug::KeepsDemotedConnection) {
                    self.discard_idle();
                }
                return Err(not_sent("the server is no longer the primary"));
            }
            Ok(response) if response == "?" => {
                self.discard_idle();
                return Err(not_sent("the server requires a login"));
            }
            Ok(response) => {
                return Ok(Receipt::new().with_provider_id(response.trim_start_matches('+')));
            }
            Err(error) => error,
        };
        if self.is_lazy() {
            self.breaks.fetch_add(1, Ordering::Relaxed);
            self.discard_idle();
        }
        match (self.options.bug, error.kind()) {
            (Some(Bug::EofIsSuccess), ErrorKind::UnexpectedEof) => return Ok(Receipt::new()),
            (Some(Bug::IgnoresEof), ErrorKind::UnexpectedEof) => sleep_until(deadline).await,
            (Some(Bug::ResetIsNotStored), ErrorKind::ConnectionReset) => {
                return Err(not_sent("the connection was stale"));
            }
            _ => {}
        }
        Err(SinkError::transient(Outcome::Unknown, "Lost", "no response").with_source(error))
    }

    async fn check_out(&self, deadline: Instant) -> io::Result<TcpStream> {
        let mut logs_in = self.options.logs_in == Some(true);
        while let Some(stream) = self.idle().lock().expect("no panic").pop() {
            let read = stream.try_read(&mut [0]).map_err(|error| error.kind());
            if read == Err(ErrorKind::WouldBlock) || self.is_lazy() || self.has(Bug::ReusesClosed) {
                return Ok(stream);
            }
            logs_in &= !self.has(Bug::SkipsLoginAfterIdleClose);
        }
        let mut stream = timeout_at(deadline, TcpStream::connect(&self.options.server)).await??;
        if self.has(Bug::BlocksInHandshake) {
            stream = block_until_readable(stream, deadline)?;
        }
        let deadline = self.deadline_unless(Bug::HandshakeWithoutTimeout, deadline);
        self.read_line(&mut stream, deadline).await?;

        let password = password_of(&self.options.server);
        if logs_in {
            stream
                .write_all(format!("login {password}\n").as_bytes())
                .await?;
        }
        if self.has(Bug::LogsPasswordOnItsThread) {
            static THREAD: RuntimeThread = RuntimeThread::new("pool");
            let thread = THREAD.handle().map_err(io::Error::other)?;
            thread
                .spawn(async move { tracing::debug!(password, "connected") })
                .await?;
        }
        Ok(stream)
    }

    async fn exchange(
        &self,
        stream: TcpStream,
        line: &str,
        deadline: Instant,
    ) -> io::Result<String> {
        let mut lease = Lease {
            pool: self,
            idle: self.idle(),
            stream: None,
            is_reusable: self.has(Bug::ReusesHalfWritten),
        };
        let stream = lease.stream.insert(stream);
        if self.has(Bug::WritesOnce) {
            let _written = stream.write(line.as_bytes()).await?;
        } else {
            let deadline = self.deadline_unless(Bug::WriteWithoutTimeout, deadline);
            timeout_at(deadline, stream.write_all(line.as_bytes())).await??;
        }
        lease.is_reusable = self.has(Bug::ReusesUnanswered);
        let response = self.read_line(stream, deadline).await?;
        lease.is_reusable = true;
        Ok(response)
    }

    async fn read_line(&self, stream: &mut TcpStream, mut deadline: Instant) -> io::Result<String> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            if self.has(Bug::ReadsOnce) && !line.is_empty() {
                return Err(ErrorKind::InvalidData.into());
            }
            if self.has(Bug::TimeoutPerRead) {
                deadline = Instant::now() + self.timeout();
            }
            match timeout_at(deadline, stream.read_buf(&mut line)).await?? {
                0 if self.has(Bug::AcceptsTruncatedResponse) && !line.is_empty() => break,
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                _ => {}
            }
        }
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }
}

fn block_until_readable(stream: TcpStream, deadline: Instant) -> io::Result<TcpStream> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(deadline - Instant::now()))?;
    stream.peek(&mut [0])?;
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

/// Moves a value into a task that never ends.
fn leak(value: impl Send + 'static) {
    tokio::spawn(async move {
        let _value = value;
        pending::<()>().await;
    });
}

async fn spin() {
    loop {
        tokio::task::yield_now().await;
    }
}
