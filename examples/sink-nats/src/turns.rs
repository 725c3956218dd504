//! Limits the handshakes that a host's links have in progress with one server.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::ServerAddr;
use dispatch_api::plugin::HostServices;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

/// In a larger burst, handshakes would delay each other until all time out, and each could start a
/// thread for its name lookup.
const MAX_TURNS: usize = 32;

/// A server can take seconds to reject a login, so slow links would otherwise hold all turns.
/// With fewer, the links would reconnect slowly after an outage, which makes all of them slow.
const MAX_SLOW_TURNS: usize = MAX_TURNS / 2;

/// One link's access to the turns of one server.
pub(crate) struct Turns {
    server: Arc<ServerTurns>,
    pace: Mutex<Pace>,
}

struct ServerTurns {
    all: Semaphore,
    slow: Semaphore,
}

/// How long a link's last handshake with the server took.
#[derive(Clone, Copy)]
enum Pace {
    /// Less than half of its timeout. A new link begins with this pace.
    Quick,
    Slow,
}

impl Turns {
    pub(crate) fn new(server: &ServerAddr, services: &HostServices) -> Self {
        let make = || {
            Ok::<_, Infallible>(ServerTurns {
                all: Semaphore::new(MAX_TURNS),
                slow: Semaphore::new(MAX_SLOW_TURNS),
            })
        };
        let key = format!("{}:{}", server.host(), server.port());
        let Ok(server) = services.pool().get_or_try_create(&key, make);

        Self {
            server,
            pace: Mutex::new(Pace::Quick),
        }
    }

    /// Waits until the link may begin a handshake. Returns `None` after `connect_timeout`.
    ///
    /// The wait does not shorten the turn. In a burst, each handshake would otherwise begin just
    /// before its timeout, and none would finish.
    pub(crate) async fn take(&self, connect_timeout: Duration) -> Option<Turn<'_>> {
        let pace = *self.pace();
        // The semaphores are never closed.
        let acquire = async {
            let slow = match pace {
                Pace::Quick => None,
                Pace::Slow => self.server.slow.acquire().await.ok(),
            };
            [slow, self.server.all.acquire().await.ok()]
        };
        let permits = timeout(connect_timeout, acquire).await.ok()?;

        let now = Instant::now();
        Some(Turn {
            deadline: now + connect_timeout,
            slow_at: now + connect_timeout / 2,
            turns: self,
            _permits: permits,
        })
    }

    fn pace(&self) -> MutexGuard<'_, Pace> {
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The right to one handshake. It ends when it is dropped.
pub(crate) struct Turn<'a> {
    pub(crate) deadline: Instant,
    slow_at: Instant,
    turns: &'a Turns,
    _permits: [Option<SemaphorePermit<'a>>; 2],
}

impl Turn<'_> {
    /// Ends the turn of a handshake that has succeeded or failed. A cancelled handshake cannot show
    /// that the link is quick.
    pub(crate) fn finish(self) {
        if Instant::now() < self.slow_at {
            *self.turns.pace() = Pace::Quick;
        }
    }
}

impl Drop for Turn<'_> {
    /// A request's deadline often cancels a slow handshake, which must count too.
    fn drop(&mut self) {
        if Instant::now() >= self.slow_at {
            *self.turns.pace() = Pace::Slow;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::task::coop::unconstrained;
    use tokio::time::{sleep, timeout_at};

    use super::*;

    const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

    fn links(count: usize, services: &HostServices) -> Vec<Turns> {
        let server = "server".parse().unwrap();
        Vec::from_iter((0..count).map(|_| Turns::new(&server, services)))
    }

    /// Retries until a login ends within its turn.
    async fn connect(link: &Turns, login: impl AsyncFn()) {
        loop {
            if let Some(turn) = link.take(CONNECT_TIMEOUT).await
                && timeout_at(turn.deadline, login()).await.is_ok()
            {
                return turn.finish();
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn logins_that_hang_delay_no_others_and_a_burst_uses_the_servers_capacity() {
        for (hanging, healthy, expected_ms) in [(150, 10, 200), (0, 200, 4_000), (150, 200, 4_000)]
        {
            let services = HostServices::new();
            let (hanging, healthy) = (links(hanging, &services), links(healthy, &services));

            // The server handles 50 logins a second.
            let server = tokio::sync::Mutex::new(());
            let login = async || {
                let _busy = server.lock().await;
                sleep(Duration::from_millis(20)).await;
            };

            let retries = join_all(hanging.iter().map(|link| connect(link, pending)));
            let burst = async {
                sleep(Duration::from_secs(21)).await;
                let began = Instant::now();
                join_all(healthy.iter().map(|link| connect(link, &login))).await;
                began.elapsed()
            };
            tokio::select! {
                elapsed = burst => assert_eq!(elapsed.as_millis(), expected_ms),
                () = retries.then(|_| pending()) => {}
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_slow_from_a_long_handshake_until_it_finishes_a_short_one() {
        let services = HostServices::new();
        let links = links(100, &services);

        for (millis, is_finished, turns_afterwards) in [
            (999, true, 32),
            (999, false, 32),
            (1_000, false, 16),
            (10, false, 16),
            (10, true, 32),
            (1_000, true, 16),
        ] {
            for link in &links {
                let turn = link.take(CONNECT_TIMEOUT).await.unwrap();
                sleep(Duration::from_millis(millis)).await;
                if is_finished {
                    turn.finish();
                }
            }

            let take = |link| unconstrained(Turns::take(link, CONNECT_TIMEOUT)).now_or_never();
            let turns = Vec::from_iter(links.iter().filter_map(take));
            assert_eq!(turns.len(), turns_afterwards, "{millis} ms, {is_finished}");
        }
    }
}
