//! The benchmark's handle to a client's process. No method waits for it without a limit.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

use super::load;
use super::plan::Plan;
use super::protocol::{Event, Request, Steady, Usage};
use super::server::Server;
use crate::Failure;
use crate::process::{self, Process};

/// How long a client may take to start, to respond or to exit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Child {
    process: Process,
    pid: u32,
    events: mpsc::UnboundedReceiver<Event>,
    /// Starts the load of a consumer, which runs in this process.
    start_load: Arc<Notify>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Resources {
    pub(super) threads: u64,
    pub(super) files: usize,
    pub(super) peak_mib: f64,
}

impl Child {
    /// Returns when the client begins its cold start.
    pub(super) async fn start(
        mut command: Command,
        server: &Server,
        plan: Plan,
    ) -> Result<Self, Failure> {
        let mut process = command
            .args([&server.addr, &serde_json::to_string(&plan)?])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map(Process)
            .map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))?;

        let output = process.0.stdout.take().ok_or("the client has an output")?;
        let (reports, mut events) = mpsc::unbounded_channel();
        // The trial may have ended.
        let report = move |event| drop(reports.send(event));
        let forward = report.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                // Other lines are a wrapper's.
                serde_json::from_str(&line).map_or_else(|_| eprintln!("{line}"), &forward);
            }
            forward(Event::Exited);
        });

        let first = tokio::time::timeout(RESPONSE_TIMEOUT, events.recv()).await;
        let Ok(Some(Event::Started { pid })) = first else {
            return Err("the client did not start".into());
        };

        let start_load = Arc::new(Notify::new());
        if let Some(queues) = server.queues() {
            let start_load = Arc::clone(&start_load);
            tokio::spawn(async move { load::drive(queues, plan, &start_load, report).await });
        }
        Ok(Self {
            process,
            pid,
            events,
            start_load,
        })
    }

    /// Returns `None` at the deadline, or if the client has exited.
    pub(super) async fn next_event(&mut self, deadline: Instant) -> Option<Event> {
        match timeout_at(deadline, self.events.recv()).await.ok()?? {
            Event::Exited => {
                self.events.close();
                None
            }
            event => Some(event),
        }
    }

    pub(super) async fn load(&mut self, plan: Plan) -> Option<Steady> {
        self.start_load.notify_one();
        self.request(Request::Load)?;

        let longest = load::WARM_UP + plan.steady_time() + plan.limit();
        let deadline = Instant::now() + longest + RESPONSE_TIMEOUT;
        loop {
            if let Event::Loaded(steady) = self.next_event(deadline).await? {
                return Some(steady);
            }
        }
    }

    pub(super) async fn usage(&mut self) -> Option<Usage> {
        self.request(Request::Usage)?;

        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            if let Event::Usage(usage) = self.next_event(deadline).await? {
                return Some(usage);
            }
        }
    }

    /// A client that has run out of files could not read these itself.
    pub(super) fn resources(&self) -> Option<Resources> {
        Some(Resources {
            threads: process::threads(self.pid).ok()?,
            files: process::open_files(self.pid).ok()?,
            peak_mib: process::peak_rss_mib(self.pid).ok()?,
        })
    }

    /// Lets the client exit before it is killed, so that a profiler can write its results.
    pub(super) async fn stop(mut self) -> Result<(), Failure> {
        drop(self.process.0.stdin.take());

        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while self.process.0.try_wait()?.is_none() && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    fn request(&mut self, request: Request) -> Option<()> {
        let input = self.process.0.stdin.as_mut()?;
        writeln!(input, "{}", serde_json::json!(request)).ok()
    }
}
