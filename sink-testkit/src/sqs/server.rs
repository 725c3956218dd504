//! The public interface of the server, and its builder.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::answer::{ErrorCode, ServiceError};
use super::clock::Clock;
use super::connection;
use super::fault::{Fault, FaultList, Hold};
use super::limits::{MAX_IN_FLIGHT, MAX_MESSAGE_BYTES};
use super::message::PeekedMessage;
use super::mode::Mode;
use super::operations::{self, Call};
use super::queue_url::{Caller, Site};
use super::realism::Treatment;
use super::record::{Operation, RecordLimit, RecordedRequest, RequestLog};
use super::shared::{DateHeader, Shared, lock};
use super::signature::Credentials;
use super::state::State;
use super::tags::Tags;

/// An in-process SQS server on its own port.
///
/// It stops when it is dropped. [`shutdown`](Self::shutdown) also waits until it has stopped.
pub struct SqsServer {
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

impl SqsServer {
    /// Starts a server with the default settings on a free port of the loopback address.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound.
    pub async fn start() -> io::Result<Self> {
        Self::builder().start().await
    }

    /// Returns a builder for a server with other settings.
    pub fn builder() -> SqsServerBuilder {
        SqsServerBuilder::new()
    }

    /// Returns the address that the server listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.shared.site.address
    }

    /// The endpoint to give to a client, such as `http://127.0.0.1:9324`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.shared.site.endpoint()
    }

    /// Returns the URL of the queue with this name, whether or not it exists.
    #[must_use]
    pub fn queue_url(&self, name: &str) -> String {
        self.shared.site.queue_url(name, Caller::default())
    }

    /// Returns the ARN of the queue with this name, whether or not it exists.
    #[must_use]
    pub fn queue_arn(&self, name: &str) -> String {
        self.shared.site.queue_arn(name, Caller::default())
    }

    /// Returns the server's clock.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    /// Creates a queue and returns its URL. If the queue already exists with these attributes,
    /// returns its URL.
    ///
    /// # Errors
    ///
    /// Returns the error of `CreateQueue` for this name and these attributes.
    pub async fn create_queue<'a>(
        &self,
        name: &str,
        attributes: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<String, ServiceError> {
        let attributes: BTreeMap<String, String> = attributes
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let now = self.shared.now();
        let tags = Tags::default();
        operations::create_queue(&mut self.shared.state(), name, &attributes, tags, now)?;
        Ok(self.queue_url(name))
    }

    /// Executes an operation directly, without HTTP, signature verification, faults or recording.
    /// The realistic mode does not apply to it. An operation without a response body returns null.
    ///
    /// # Errors
    ///
    /// Returns the operation's error for this request.
    pub async fn call(&self, operation: Operation, request: Value) -> Result<Value, ServiceError> {
        let request = match request {
            Value::Object(request) => request,
            Value::Null => Map::new(),
            _ => {
                return Err(ServiceError::new(
                    ErrorCode::Serialization,
                    "the request must be a JSON object",
                ));
            }
        };

        let call = Call {
            now: self.shared.now(),
            caller: Caller::default(),
            trace_id: None,
            path_queue: None,
            treatment: Treatment::Exact,
        };
        operations::run(&self.shared, operation, call, request).await
    }

    /// Returns all messages in a queue, in order of arrival, without changing them. `queue` is the
    /// queue's name or URL.
    ///
    /// # Errors
    ///
    /// Fails if the queue does not exist.
    pub fn messages(&self, queue: &str) -> Result<Vec<PeekedMessage>, ServiceError> {
        let now = self.shared.now();
        let state = &mut *self.shared.state();
        let name = state.site.name_in_url(queue, None)?.to_owned();
        let messages = state.queue(&name, now)?.messages();
        Ok(messages
            .map(|message| message.peek(now, &self.shared.site))
            .collect())
    }

    /// Expires the visibility timeout of every in-flight message in a queue. `queue` is the queue's
    /// name or URL.
    ///
    /// # Errors
    ///
    /// Fails if the queue does not exist.
    pub fn end_holds(&self, queue: &str) -> Result<(), ServiceError> {
        let now = self.shared.now();
        {
            let state = &mut *self.shared.state();
            let name = state.site.name_in_url(queue, None)?.to_owned();
            state.queue(&name, now)?.end_holds(now);
        }
        self.shared.changes.send_replace(());
        Ok(())
    }

    /// Injects a fault into the next request of an operation, or of any operation with `None`.
    ///
    /// The fault can select other requests instead. Faults are tried in the order in which they
    /// were added.
    pub fn fault(&self, operation: impl Into<Option<Operation>>, fault: Fault) {
        lock(&self.shared.faults).push(operation.into(), fault);
    }

    /// Removes all pending faults.
    pub fn clear_faults(&self) {
        lock(&self.shared.faults).clear();
    }

    /// Returns the number of pending faults, excluding those that apply to every request.
    #[must_use]
    pub fn pending_faults(&self) -> usize {
        lock(&self.shared.faults).pending()
    }

    /// Holds the next request of an operation before it is executed.
    #[must_use = "a hold that is dropped holds nothing"]
    pub fn hold(&self, operation: Operation) -> Hold {
        let hold = Hold::new();
        self.fault(operation, Fault::wait_before_storing(hold.gate()));
        hold
    }

    /// Holds the response to the next request of an operation after it is executed.
    #[must_use = "a hold that is dropped holds nothing"]
    pub fn hold_answer(&self, operation: Operation) -> Hold {
        let hold = Hold::new();
        self.fault(operation, Fault::wait_after_storing(hold.gate()));
        hold
    }

    /// Returns the recorded requests, oldest first, up to the record limit.
    #[must_use]
    pub fn requests(&self) -> Vec<RecordedRequest> {
        lock(&self.shared.records).all().cloned().collect()
    }

    /// Returns the recorded requests of one operation.
    #[must_use]
    pub fn requests_of(&self, operation: Operation) -> Vec<RecordedRequest> {
        let records = lock(&self.shared.records);
        let requests = records.all();
        requests
            .filter(|request| request.operation == Some(operation))
            .cloned()
            .collect()
    }

    /// Clears the recorded requests.
    pub fn clear_requests(&self) {
        lock(&self.shared.records).clear();
    }

    /// Returns the number of connections opened since the server started.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.shared.connections.load(Ordering::Relaxed)
    }

    /// Waits until no connection is open.
    pub async fn all_connections_closed(&self) {
        let mut open = self.shared.open_connections.subscribe();
        // `self` owns the sender, so the wait cannot fail.
        let _ = open.wait_for(|count| *count == 0).await;
    }

    /// Closes connections without notice once they have been idle for `limit`. `None` leaves them
    /// open.
    pub fn close_idle_after(&self, limit: Option<Duration>) {
        self.shared.idle_limit.send_replace(limit);
    }

    /// Closes every open connection without notice, as a restart does, even if a request is in
    /// flight on it.
    ///
    /// A waiting receive takes no messages. Other requests that have already arrived are executed.
    pub fn cut_connections(&self) {
        self.shared.cuts.send_replace(());
    }

    /// Sets the `Date` header of later responses.
    pub fn set_date_header(&self, date: DateHeader) {
        *lock(&self.shared.date_header) = date;
    }

    /// Replaces all accepted credentials, as a key rotation does.
    pub fn set_credentials(&self, credentials: impl IntoIterator<Item = Credentials>) {
        *lock(&self.shared.credentials) = credentials.into_iter().collect();
    }

    /// Stops listening, closes all connections, and waits until they are closed.
    pub async fn shutdown(mut self) {
        self.shared.stop.send_replace(true);
        // The task exits on the stop signal. An abort or a panic also means that it has ended.
        let _ = (&mut self.accepting).await;
    }
}

impl Drop for SqsServer {
    fn drop(&mut self) {
        self.shared.stop.send_replace(true);
        self.accepting.abort();
    }
}

impl fmt::Debug for SqsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqsServer")
            .field("address", &self.address())
            .finish_non_exhaustive()
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    // Without this, Nagle's algorithm would delay small responses.
                    let _ = stream.set_nodelay(true);
                    connections.spawn(connection::serve(Arc::clone(&shared), stream));
                }
                Err(error) => {
                    tracing::debug!(%error, "a connection could not be accepted");
                    // The process has probably run out of file descriptors, so an immediate retry
                    // would fail.
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = shared.stopped() => break,
        }
    }

    drop(listener);
    connections.shutdown().await;
}

/// A builder for a server. Every setting has a default.
#[derive(Clone, Debug)]
#[must_use = "the settings do nothing until a server is started with them"]
pub struct SqsServerBuilder {
    address: SocketAddr,
    credentials: Vec<Credentials>,
    region: String,
    account: String,
    verify_signatures: bool,
    mode: Mode,
    realistic_seed: Option<u64>,
    clock: Option<Clock>,
    in_flight_limit: usize,
    batch_limit: usize,
    record_limit: RecordLimit,
}

impl SqsServerBuilder {
    fn new() -> Self {
        Self {
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            credentials: vec![Credentials::default_key()],
            region: "us-east-1".into(),
            account: "000000000000".into(),
            verify_signatures: true,
            mode: Mode::Strict,
            realistic_seed: None,
            clock: None,
            in_flight_limit: MAX_IN_FLIGHT,
            batch_limit: MAX_MESSAGE_BYTES,
            record_limit: RecordLimit::default(),
        }
    }

    /// Sets the address to listen on. Port 0 selects a free port. The default is a free port on the
    /// loopback address.
    ///
    /// On a loopback address, the server accepts queue URLs with its port and the host `127.0.0.1`,
    /// `localhost` or `[::1]`. On the unspecified address, it also accepts URLs that match the
    /// request's `Host` header.
    pub const fn address(mut self, address: SocketAddr) -> Self {
        self.address = address;
        self
    }

    /// Sets the accepted credentials. The default is the key `test` with the secret `test`,
    /// with any session token or none.
    pub fn credentials(mut self, credentials: impl IntoIterator<Item = Credentials>) -> Self {
        self.credentials = credentials.into_iter().collect();
        self
    }

    /// Sets the region that requests must be signed for and that appears in ARNs. The default is
    /// `us-east-1`.
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.region = region.into();
        self
    }

    /// Sets the account in queue URLs and ARNs. The default is `000000000000`.
    pub fn account(mut self, account: impl Into<String>) -> Self {
        self.account = account.into();
        self
    }

    /// Sets whether requests without a valid signature are rejected. The default is `true`.
    pub const fn verify_signatures(mut self, verify: bool) -> Self {
        self.verify_signatures = verify;
        self
    }

    /// Sets whether the server adapts to its clients, as a local replacement for SQS should. The
    /// default is `false`, so that a test notices a client with the wrong region or address.
    ///
    /// In development mode:
    ///
    /// - A request may be signed for any region, and an ARN may name any region. All regions share
    ///   the same queues. The ARNs that the server generates have the region of the request.
    /// - A queue URL may have any host. Returned URLs have the host of the request, so they work
    ///   behind a forwarded port or a service name. The path may also be `/queue/NAME`.
    /// - A signature may have any date, because the server's clock can fall behind while the
    ///   machine is suspended.
    /// - `CreateQueue` ignores its tags if the queue already exists.
    /// - An authentication error names the accepted access keys. It includes no secret other than
    ///   the default, `test`.
    pub const fn development_mode(mut self, enabled: bool) -> Self {
        self.mode = match enabled {
            true => Mode::Development,
            false => Mode::Strict,
        };
        self
    }

    /// Enables the realistic mode, which fails a program that assumes more than SQS promises. The
    /// same seed and the same sequence of requests give the same choices.
    ///
    /// | Behavior | Evidence | Rate |
    /// |---|---|---|
    /// | A standard queue returns fewer messages than it could | Recorded on AWS, and documented | Usually one message from a tiny queue, as recorded. Mostly full from 1,000 visible messages on; the rates for larger queues and for long polls are guesses |
    /// | A standard queue reorders messages | Recorded, and documented | Half of neighboring messages; 37% were recorded |
    /// | A standard queue delivers a message again, even if it is in flight or deleted | Documented | A guess: 1 in 1,000 deliveries |
    /// | A standard queue with messages returns none | Documented | A guess: 1 in 500 receives that wait for at most two seconds |
    /// | The results of a batch are reordered | Recorded for deletes and visibility changes; a guess for sends | Every batch is shuffled |
    /// | In a batch, a visibility change of a deleted message fails with `ReceiptHandleIsInvalid` | Recorded | Always |
    /// | The deduplication id of a FIFO dead letter is its message id | Documented | Always |
    /// | A redrive policy's `maxReceiveCount` is returned as a number, even if it was set as a string | Reported by users | Always |
    /// | Message counts lag | Documented | A guess: up to one second. SQS can take a minute or more |
    /// | A FIFO queue throttles each action on messages | Documented for sends, receives and deletes | 300 requests per second, as documented. The burst of 300 is a guess |
    ///
    /// The rates may change between releases. High throughput mode lifts the quota: set the queue's
    /// `DeduplicationScope` to `messageGroup` and its `FifoThroughputLimit` to `perMessageGroupId`.
    ///
    /// Only HTTP requests are affected. [`SqsServer::call`] and [`SqsServer::messages`] stay exact
    /// and use no quota. They show a duplicate as a second message with the same id.
    pub const fn realistic(mut self, seed: u64) -> Self {
        self.realistic_seed = Some(seed);
        self
    }

    /// Sets the server's clock. The default is a new clock that starts at the system time.
    pub fn clock(mut self, clock: Clock) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Sets the maximum number of in-flight messages per queue. The default is 120,000, as in SQS.
    pub const fn in_flight_limit(mut self, messages: usize) -> Self {
        self.in_flight_limit = messages;
        self
    }

    /// Sets the maximum total size in bytes of the messages in a batch. The default is 1,048,576,
    /// as in SQS. Some emulators still use the former limit of 262,144.
    pub const fn batch_limit(mut self, bytes: usize) -> Self {
        self.batch_limit = bytes;
        self
    }

    /// Sets how many requests are recorded. The default is enough for any test.
    pub const fn record_limit(mut self, limit: RecordLimit) -> Self {
        self.record_limit = limit;
        self
    }

    /// Starts the server, and raises the process's soft limit of open files for its connections.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound.
    pub async fn start(self) -> io::Result<SqsServer> {
        crate::file_limit::raise();

        let listener = TcpListener::bind(self.address).await?;
        let site = Site {
            address: listener.local_addr()?,
            account: self.account,
            region: self.region,
            mode: self.mode,
        };
        let seed = self.realistic_seed.unwrap_or_default();
        let state = State::new(site.clone(), self.in_flight_limit, self.batch_limit, seed);
        let shared = Arc::new(Shared {
            site,
            clock: self.clock.unwrap_or_else(Clock::system),
            verify_signatures: self.verify_signatures,
            treatment: match self.realistic_seed {
                Some(_) => Treatment::Realistic,
                None => Treatment::Exact,
            },
            state: Mutex::new(state),
            changes: watch::Sender::new(()),
            credentials: Mutex::new(self.credentials),
            faults: Mutex::new(FaultList::default()),
            records: Mutex::new(RequestLog::new(self.record_limit)),
            date_header: Mutex::new(DateHeader::default()),
            connections: AtomicU64::new(0),
            open_connections: watch::Sender::new(0),
            idle_limit: watch::Sender::new(None),
            cuts: watch::Sender::new(()),
            stop: watch::Sender::new(false),
        });

        let accepting = tokio::spawn(accept(listener, Arc::clone(&shared)));
        Ok(SqsServer { shared, accepting })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpStream;

    use super::*;

    /// A child process shares the server's sockets until it executes its program.
    #[tokio::test]
    async fn a_cut_connection_is_closed_for_its_client_even_if_its_socket_is_shared() {
        let server = SqsServer::start().await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let socket = listener.accept().await.unwrap().0.into_std().unwrap();
        let stream = TcpStream::from_std(socket.try_clone().unwrap()).unwrap();
        let serving = connection::serve(Arc::clone(&server.shared), stream);
        tokio::join!(biased; serving, async { server.cut_connections() });
        let mut buffer = [0];
        let read = tokio::time::timeout(Duration::from_secs(30), client.read(&mut buffer)).await;
        assert_eq!(read.unwrap().unwrap(), 0);
    }
}
