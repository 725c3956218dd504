//! Pins the behaviour of `async-nats` that [`Reads`](super::Reads) relies on. If the client survives
//! an unreadable message one day, the source no longer needs its single pulls.

use std::future::poll_fn;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use async_nats::rustls::crypto::aws_lc_rs;
use async_nats::rustls::pki_types::PrivatePkcs8KeyDer;
use async_nats::rustls::{ServerConfig, ServerConnection, StreamOwned};
use dispatch_api::SinkError;
use dispatch_api::plugin::{HostServices, RuntimeThread};
use tokio::time::{Instant, sleep};

use super::CHECK_INTERVAL;
use crate::connection::{Connection, Failure};
use crate::credentials::Credentials;
use crate::files::Files;
use crate::handshakes::Handshakes;
use crate::options::ConnectionConfig;
use crate::outgoing::Outgoing;

const HANG_TIMEOUT: Duration = Duration::from_secs(300);

// The pull has the connection's second subscription.
const GOOD: &[u8] = b"MSG a 2 2\r\nok\r\n";
const CARRIAGE_RETURN: &[u8] = b"HMSG a 2 25 25\r\nNATS/1.0\r\nX-Note: a\rb\r\n\r\n\r\n";
const BAD_VALUE: &[u8] = b"HMSG a 2 18 18\r\nNATS/1.0\r\nA: \xE9\r\n\r\n\r\n";
const BAD_NAME: &[u8] = b"HMSG a 2 20 20\r\nNATS/1.0\r\nA B: c\r\n\r\n\r\n";
const BAD_SUBJECT: &[u8] = b"MSG \xE9 2 0\r\n\r\n";

/// One action of the server while a pull is open.
#[derive(Debug)]
enum Step {
    /// Sends these parts at once, and waits until the client has read them or disconnected.
    Send(Vec<&'static [u8]>),
    /// Sends nothing for [`CHECK_INTERVAL`].
    Idle,
    /// Makes the client's task panic at the next message.
    ArmPanic,
    Close,
}

/// The waker of a pull. The client's task calls it for each message, so it can make that task panic.
struct PanickingWaker {
    inner: Waker,
    is_armed: Arc<AtomicBool>,
}

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        self.inner.wake_by_ref();

        // Timers call it too, but not from a task.
        if tokio::task::try_id().is_some() && self.is_armed.swap(false, Ordering::SeqCst) {
            resume_unwind(Box::new("injected"));
        }
    }
}

#[tokio::test]
async fn only_an_unreadable_message_ends_a_connection_on_data() {
    use Step::{ArmPanic, Close, Idle};
    let send = |parts: &[&'static [u8]]| Step::Send(parts.to_vec());
    let (start, last_byte) = BAD_VALUE.split_at(BAD_VALUE.len() - 1);

    // The client's tasks are scheduled as they are for a link.
    let services = HostServices::new();
    let thread = services.shared_thread();
    let rows = [false, true].into_iter().flat_map(|is_tls| {
        let table = [
            (vec![Close], false),
            (vec![send(&[GOOD]), Close], false),
            (vec![send(&[GOOD, start]), Close], false),
            (vec![send(&[b"PING\r\n"]), Idle, Close], false),
            (vec![send(&[b"INFO {}\r\n"]), Idle, Close], false),
            (vec![send(&[CARRIAGE_RETURN]), Close], false),
            (vec![send(&[BAD_VALUE])], true),
            (vec![send(&[BAD_NAME])], true),
            (vec![send(&[BAD_SUBJECT])], true),
            (vec![send(&[GOOD, BAD_VALUE, GOOD])], true),
            (vec![send(&[GOOD, start]), Idle, send(&[last_byte])], true),
            (vec![ArmPanic, send(&[GOOD])], true),
        ];
        table.into_iter().enumerate().map(move |row| (is_tls, row))
    });

    let rows = rows.map(async |(is_tls, (index, (steps, expected)))| {
        let verdict = ends_on_data(steps, is_tls, services.clone(), Arc::clone(&thread));
        let running = async move { Ok::<_, SinkError>(verdict.await) };
        let found = thread.run(running).await.unwrap();
        assert_eq!(found, expected, "row {index}, TLS: {is_tls}");
    });
    futures_util::future::join_all(rows).await;
}

/// Opens a pull that `steps` end, and returns the connection's verdict.
async fn ends_on_data(
    steps: Vec<Step>,
    is_tls: bool,
    services: HostServices,
    home: Arc<RuntimeThread>,
) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string().parse().unwrap();
    let root = tempfile::NamedTempFile::new().unwrap();
    let tls = is_tls.then(|| tls_config(root.as_file()));
    let config = ConnectionConfig {
        servers: vec![address],
        connect_timeout: HANG_TIMEOUT,
        credentials: Credentials::None,
        root_certificates: Vec::from_iter(is_tls.then(|| root.path().to_owned())),
    };

    let (data, to_send) = mpsc::channel();
    std::thread::spawn(move || serve(&listener, tls, &to_send));
    let files = Files::default();
    let handshakes = Handshakes::new(&config.servers[0], &services);
    let opening = Connection::open(&config.servers[0], &config, &files, &handshakes, &home);
    let connection = opening.await.unwrap();

    let request = Outgoing::new("pull", String::new());
    let deadline = Instant::now() + HANG_TIMEOUT;
    let mut pull = pin!(connection.pull(&request, 10, deadline, HANG_TIMEOUT, &drop));
    let is_armed = Arc::default();
    let pulling = poll_fn(|cx| {
        let (inner, is_armed) = (cx.waker().clone(), Arc::clone(&is_armed));
        let waker = Waker::from(Arc::new(PanickingWaker { inner, is_armed }));
        pull.as_mut().poll(&mut Context::from_waker(&waker))
    });

    let serving = run_steps(steps, &connection, data, &is_armed);
    let (pulled, _still_open) = tokio::join!(pulling, serving);

    assert!(matches!(pulled, Err(Failure::Error(error)) if error.code() == "ConnectionLost"));
    connection.may_have_met_unreadable()
}

/// Returns `data` unless a step has closed the connection.
async fn run_steps(
    steps: Vec<Step>,
    connection: &Connection,
    data: mpsc::Sender<Vec<u8>>,
    is_armed: &AtomicBool,
) -> Option<mpsc::Sender<Vec<u8>>> {
    let tick = || sleep(Duration::from_millis(5));
    for step in steps {
        match step {
            Step::Send(parts) => {
                let bytes = parts.concat();
                let total = connection.bytes_received() + bytes.len() as u64;
                data.send(bytes).unwrap();
                while connection.is_open() && connection.bytes_received() < total {
                    tick().await;
                }
            }
            Step::Idle => sleep(CHECK_INTERVAL).await,
            Step::ArmPanic => is_armed.store(true, Ordering::SeqCst),
            Step::Close => {
                // The pull shares this task, and must first get its turn.
                tick().await;
                return None;
            }
        }
    }
    Some(data)
}

/// Creates a self-signed certificate, and writes it to `root`.
fn tls_config(mut root: impl Write) -> Arc<ServerConfig> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    root.write_all(made.cert.pem().as_bytes()).unwrap();

    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into());
    Arc::new(config.unwrap())
}

/// Serves one client until `data` is closed.
fn serve(listener: &TcpListener, tls: Option<Arc<ServerConfig>>, data: &mpsc::Receiver<Vec<u8>>) {
    let socket = greet(listener, tls.is_some());
    match tls {
        None => converse(socket, data),
        Some(config) => {
            let session = ServerConnection::new(config).unwrap();
            converse(StreamOwned::new(session, socket), data);
        }
    }
}

fn greet(listener: &TcpListener, is_tls: bool) -> TcpStream {
    let (mut socket, _) = listener.accept().unwrap();
    let info = serde_json::json!({"headers": true, "max_payload": 1024, "tls_required": is_tls});
    let greeting = format!("INFO {info}\r\n");
    socket.write_all(greeting.as_bytes()).unwrap();
    socket
}

fn converse(stream: impl Read + Write, data: &mpsc::Receiver<Vec<u8>>) {
    let mut stream = BufReader::new(stream);

    // The client also pings just after its handshake, sometimes before the pull. A response to that
    // ping would be data that no step has sent.
    skip_past(&mut stream, "PING");
    stream.get_mut().write_all(b"PONG\r\n").unwrap();
    skip_past(&mut stream, "PUB pull ");

    for bytes in data {
        stream.get_mut().write_all(&bytes).unwrap();
        stream.get_mut().flush().unwrap();
    }
}

/// Reads lines until one starts with `prefix`.
fn skip_past(stream: &mut impl BufRead, prefix: &str) {
    let mut line = String::new();
    while !line.starts_with(prefix) {
        line.clear();
        assert_ne!(stream.read_line(&mut line).unwrap(), 0);
    }
}
