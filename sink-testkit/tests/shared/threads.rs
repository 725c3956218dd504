//! Observes the shared threads of one host. Each test program includes this file with `#[path]`.

// No program uses every item.
#![allow(dead_code)]

use std::sync::Arc;

use dispatch_api::plugin::{HostServices, RuntimeThread};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::wait::{HANG_TIMEOUT, until};

/// Holds each shared thread of a host once, so that they all continue and stay balanced.
pub(crate) struct Threads(Vec<Arc<RuntimeThread>>);

impl Threads {
    /// The host's threads must have no users yet.
    pub(crate) fn of(services: &HostServices) -> Self {
        let threads = std::iter::repeat_with(|| services.shared_thread());
        Self(
            threads
                .take_while(|it| Arc::strong_count(it) == 1)
                .collect(),
        )
    }

    /// Returns the number of users of each thread.
    pub(crate) fn users(&self) -> Vec<usize> {
        self.0.iter().map(|it| Arc::strong_count(it) - 1).collect()
    }

    /// Returns the runtimes that have users. Starting the others would cost open files.
    pub(crate) fn in_use(&self) -> Runtimes {
        let used = self.0.iter().filter(|it| Arc::strong_count(it) > 1);
        Runtimes(used.map(|it| it.handle().unwrap().clone()).collect())
    }

    /// Waits until nothing else keeps a thread alive.
    pub(crate) async fn released(&self) {
        let is_unused = async || self.users().iter().all(|users| *users == 0);
        until("the release of the threads", is_unused).await;
    }
}

pub(crate) struct Runtimes(Vec<Handle>);

impl Runtimes {
    pub(crate) fn tasks(&self) -> usize {
        self.0.iter().map(|it| it.metrics().num_alive_tasks()).sum()
    }

    pub(crate) async fn assert_responsive(&self) {
        for runtime in &self.0 {
            let ran = timeout(HANG_TIMEOUT, runtime.spawn(async {})).await;
            ran.expect("a shared thread is blocked").unwrap();
        }
    }
}
