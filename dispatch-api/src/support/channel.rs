//! Reads a channel without waiting.

use futures_util::FutureExt as _;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::coop::unconstrained;

/// Returns the next value if it has arrived, without using the task's budget.
///
/// Use this instead of `try_recv`, which parks the thread while a send is half done. Under
/// `block_on`, as in `#[tokio::main]`, that consumes wake-ups that were meant for other futures.
pub(crate) fn take_arrived<T>(receiver: &mut UnboundedReceiver<T>) -> Option<T> {
    unconstrained(receiver.recv()).now_or_never().flatten()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    /// With `try_recv` on two cores, about one round in 1,500 loses its wake-up.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_busy_channel_costs_no_other_future_its_wake_up() {
        let (requests, mut requested) = unbounded_channel();
        let (noise, mut noisy) = unbounded_channel();
        let (responses, responded) = std::sync::mpsc::channel();
        let client = std::thread::spawn(move || {
            let make_noise = || (0..200).for_each(|_| noise.send(()).unwrap());
            for _ in 0..3_000 {
                make_noise();
                requests.send(()).unwrap();
                make_noise();
                responded.recv_timeout(Duration::from_secs(60)).unwrap();
            }
        });

        let respond = async {
            while requested.recv().await.is_some() {
                responses.send(()).unwrap();
            }
        };
        let drain = async {
            while noisy.recv().await.is_some() {
                while take_arrived(&mut noisy).is_some() {}
            }
        };
        tokio::select! {
            biased;
            () = respond => {}
            () = drain => {}
        }

        client.join().unwrap();
    }
}
