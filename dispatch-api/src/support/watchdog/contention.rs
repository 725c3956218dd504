//! Shows what a future holds that others may need, and whether it waits for another future.
//!
//! Both can happen inside any number of wrapped sinks, so they are reported through a thread-local.
//! The watchdog observes its sends in this way. For any other future, the reports have no effect.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem::ManuallyDrop;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use smallvec::SmallVec;

thread_local! {
    // It is empty between polls. Without a destructor, it is also usable in those of others.
    static CURRENT: ManuallyDrop<RefCell<Option<Contention>>> =
        const { ManuallyDrop::new(RefCell::new(None)) };
}

/// Identifies the futures that are observed together, such as the sends of one sender.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Observer(pub(crate) usize);

/// The reports of one future.
#[derive(Default)]
pub(crate) struct Contention {
    observer: Observer,
    /// Whether the last poll met an unfinished [`contended`] wait.
    pub(crate) is_blocked: bool,
    held: SmallVec<[Demand; 4]>,
}

/// A flag that belongs to a resource. A waiter raises it if the holders' observer cannot see the
/// wait, as with a drain or another sender.
#[derive(Clone, Debug, Default)]
pub(crate) struct Demand(Arc<AtomicBool>);

impl Contention {
    /// Runs one poll of the future, and collects its reports.
    pub(crate) fn observe<T>(&mut self, observer: Observer, poll: impl FnOnce() -> T) -> T {
        (self.observer, self.is_blocked) = (observer, false);
        let outer = CURRENT.with(|it| it.replace(Some(std::mem::take(self))));
        let _restore = Restore { own: self, outer };
        poll()
    }

    /// Whether the future holds a resource whose demand has been raised.
    pub(crate) fn is_in_demand(&self) -> bool {
        self.held
            .iter()
            .any(|it| it.is_raised() && it.has_resource())
    }
}

/// Ends an observation, even if the poll panics.
struct Restore<'a> {
    own: &'a mut Contention,
    outer: Option<Contention>,
}

impl Drop for Restore<'_> {
    fn drop(&mut self) {
        *self.own = CURRENT
            .with(|it| it.replace(self.outer.take()))
            .unwrap_or_default();
        with_current(|outer| outer.is_blocked |= self.own.is_blocked);
    }
}

impl Demand {
    /// Reports that the current future holds the resource, until it calls [`release_all`].
    pub(crate) fn hold(&self) {
        with_current(|current| {
            let is_other = |it: &Self| !Arc::ptr_eq(&it.0, &self.0);
            current.held.retain(|it| is_other(it) && it.has_resource());
            current.held.push(self.clone());
        });
    }

    /// Returns `false` if only a holder's report of the resource is left.
    fn has_resource(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub(crate) fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Reports that the current future holds no resource.
pub(crate) fn release_all() {
    with_current(|current| current.held.clear());
}

pub(crate) fn current_observer() -> Option<Observer> {
    with_current(|current| current.observer)
}

/// Marks `wait` as a wait that only another future can end.
pub(crate) async fn contended<T>(wait: impl Future<Output = T>) -> T {
    let mut wait = pin!(wait);
    poll_fn(|cx| {
        let polled = wait.as_mut().poll(cx);
        with_current(|current| current.is_blocked |= polled.is_pending());
        polled
    })
    .await
}

fn with_current<T>(visit: impl FnOnce(&mut Contention) -> T) -> Option<T> {
    CURRENT.with(|it| it.borrow_mut().as_mut().map(visit))
}
