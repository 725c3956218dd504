//! A consumer whose runtime is blocked. Each test program includes this file with `#[path]`.

use std::sync::{Arc, Mutex, mpsc};

use dispatch_api::consume::{Consumer, Received, Source};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::wait::until;

/// Consumes the only message of `queue`, and blocks the consumer's only thread from the end of the
/// handler until the broker has the acknowledgement.
pub(crate) async fn ack_while_blocked(queue: impl Source, is_acked: impl AsyncFnMut() -> bool) {
    let (unblock, unblocked) = mpsc::channel::<()>();
    let unblocked = Arc::new(Mutex::new(unblocked));
    let (blocks, is_blocked) = watch::channel(false);
    let handler = async move |_: Received| {
        // Like a waiting handler, this task runs before any that the acknowledgement wakes.
        tokio::spawn(async move {
            blocks.send_replace(true);
            unblocked.lock().unwrap().recv().unwrap_err();
        });
        Ok(())
    };

    let mut stop = is_blocked.clone();
    let application = spawn_blocking(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Consumer::default().run_until(queue, handler, stop.changed()))
    });

    until("a blocked thread", async || *is_blocked.borrow()).await;
    until("an acknowledgement", is_acked).await;
    drop(unblock);

    let report = application.await.unwrap().unwrap();
    assert_eq!((report.received, report.acked), (1, 1));
}
