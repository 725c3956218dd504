//! Shares the machine's cores, open files and ports among the tests of one program. The test
//! programs of the dispatcher and the worker include this file with `#[path]`.

// No program uses every item.
#![allow(dead_code)]

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Condvar, LazyLock, Mutex};

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpSocket;

/// A test that runs a service mostly waits.
const TESTS_PER_CORE: usize = 4;
const FILES_PER_TEST: usize = 48;
/// Enough for every test at its full size, and the most that macOS allows by default.
const WANTED_FILES: u64 = 10_240;

/// The limit of open files, after the soft limit has been raised as far as is needed and allowed.
static MAX_FILES: LazyLock<usize> = LazyLock::new(|| {
    let usable = |limit: Option<u64>| limit.unwrap_or(u64::MAX).min(WANTED_FILES);
    let mut limit = getrlimit(Resource::Nofile);
    if usable(limit.current) < usable(limit.maximum) {
        limit.current = Some(usable(limit.maximum));
        // After a failure, fewer tests run at once.
        _ = setrlimit(Resource::Nofile, limit);
    }

    usable(getrlimit(Resource::Nofile).current) as usize
});

static FREE_SLOTS: LazyLock<Mutex<usize>> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let by_files = (*MAX_FILES - spare_files()) / FILES_PER_TEST;
    Mutex::new(by_files.clamp(1, cores * TESTS_PER_CORE))
});
static SLOT_RELEASED: Condvar = Condvar::new();

struct Slot;

impl Slot {
    fn acquire() -> Self {
        let free = SLOT_RELEASED.wait_while(FREE_SLOTS.lock().unwrap(), |free| *free == 0);
        *free.unwrap() -= 1;
        Self
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *FREE_SLOTS.lock().unwrap() += 1;
        SLOT_RELEASED.notify_one();
    }
}

/// Blocks until the machine has room for one more test that runs a service or a store.
///
/// The test's thread holds the slot until it ends, so further calls return at once. Do not call
/// this from a spawned task or thread, which would wait for a second slot.
pub(crate) fn reserve_slot() {
    thread_local! {
        static SLOT: Slot = Slot::acquire();
    }
    SLOT.with(|_| {});
}

/// The number of open files that are set aside for the one test that needs many.
pub(crate) fn spare_files() -> usize {
    *MAX_FILES * 2 / 5
}

/// A loopback port that is free now, and that no other test of this program gets.
pub(crate) fn free_port() -> u16 {
    // A random start keeps concurrent programs apart.
    static NEXT: LazyLock<AtomicU32> = LazyLock::new(|| fastrand::u32(..10_000).into());

    // Below the ports that the system gives to connections.
    let next = || 20_000 + (NEXT.fetch_add(1, Ordering::Relaxed) % 10_000) as u16;
    // A listener would block the port for as long as another test's starting child has a copy.
    let is_free = |port: &u16| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], *port).into()).is_ok()
    };
    std::iter::repeat_with(next).find(is_free).unwrap()
}
