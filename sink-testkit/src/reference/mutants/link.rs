//! A mutant's connection to the broker, and its state.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dispatch_api::batch::Answer;
use dispatch_api::{Outcome, Receipt, Sink, SinkError};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

use crate::reference::wire::{Replied, Wire};

/// A boxed future.
pub(super) type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The correct connection to the broker, and the mutant's state for one sink or source.
#[derive(Clone)]
pub(in crate::reference) struct Link {
    pub(super) wire: Arc<dyn Wire>,
    pub(super) own: Arc<Memory>,
}

impl Link {
    pub(in crate::reference) fn new(wire: Arc<dyn Wire>) -> Self {
        let own = Arc::default();
        Self { wire, own }
    }
}

/// The state that mutants keep between calls.
#[derive(Debug)]
pub(super) struct Memory {
    count: AtomicU64,
    /// Once this error is set, every delivery fails with it.
    pub(super) spoiled: Mutex<Option<SinkError>>,
    seen: Mutex<BTreeSet<String>>,
    pub(super) receipt: Mutex<Option<Receipt>>,
    /// Simulates a pool of authenticated connections.
    pub(super) idle: Mutex<Vec<Arc<dyn Sink>>>,
    texts: Mutex<Option<[String; 2]>>,
    /// A channel of replies. Each reply goes to the first reader, whichever request it belongs to.
    pub(super) replies: mpsc::UnboundedSender<Replied>,
    pub(super) arrived: tokio::sync::Mutex<mpsc::UnboundedReceiver<Replied>>,
    pub(super) turn: Semaphore,
    /// Simulates a pooled connection that still awaits a response.
    pub(super) unread: Mutex<Option<JoinHandle<Answer>>>,
    pub(super) home: std::thread::ThreadId,
    pub(super) first_runtime: std::sync::OnceLock<tokio::runtime::Handle>,
    pub(super) first_timeout: std::sync::OnceLock<std::time::Duration>,
}

impl Default for Memory {
    fn default() -> Self {
        let (replies, arrived) = mpsc::unbounded_channel();
        Self {
            count: AtomicU64::new(0),
            first_runtime: std::sync::OnceLock::new(),
            first_timeout: std::sync::OnceLock::new(),
            spoiled: Mutex::default(),
            seen: Mutex::default(),
            receipt: Mutex::default(),
            idle: Mutex::default(),
            texts: Mutex::default(),
            replies,
            arrived: arrived.into(),
            turn: Semaphore::new(1),
            unread: Mutex::default(),
            home: std::thread::current().id(),
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Memory {
    /// Increments the counter and returns its previous value.
    pub(super) fn next(&self) -> u64 {
        self.count.fetch_add(1, Ordering::SeqCst)
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    pub(super) fn back(&self) {
        self.count.fetch_sub(1, Ordering::SeqCst);
    }

    pub(super) fn is_new(&self, text: String) -> bool {
        lock(&self.seen).insert(text)
    }

    pub(super) fn has_seen(&self, text: &str) -> bool {
        lock(&self.seen).contains(text)
    }

    /// Returns the `texts` that were passed to the first call of this method.
    pub(super) fn first(&self, texts: [String; 2]) -> [String; 2] {
        lock(&self.texts).get_or_insert(texts).clone()
    }

    /// Makes every later delivery fail.
    pub(super) fn spoil(&self, code: &'static str) {
        let error = SinkError::transient(Outcome::NotStored, code, "another one ended so");
        lock(&self.spoiled).get_or_insert(error);
    }
}
