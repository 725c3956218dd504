//! Catches panics during a conformance case.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::marker::PhantomData;
use std::panic;
use std::sync::Once;

thread_local! {
    /// The panic messages of this thread, or `None` if they are not being captured.
    static HEARD: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// A guard that captures this thread's panic messages until it is dropped.
///
/// The first guard in a process installs a panic hook. That hook passes a panic on to the previous
/// hook if the panicking thread has no guard.
#[derive(Debug)]
pub(super) struct Panics {
    before: Option<String>,
    _of_this_thread: PhantomData<*const ()>,
}

impl Panics {
    pub(super) fn listen() -> Self {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            let others = panic::take_hook();
            panic::set_hook(Box::new(move |said| {
                // This panic aborts the process, so print it: the captured text will never be read.
                let is_last = said
                    .payload_as_str()
                    .is_some_and(|text| text.contains("in a destructor during cleanup"));
                let is_heard = HEARD.try_with(|heard| {
                    let mut heard = heard.try_borrow_mut().ok();
                    let text = heard.as_mut().and_then(|heard| heard.as_mut());
                    text.is_some_and(|text| writeln!(text, "{said}").is_ok())
                });
                if is_last || !is_heard.unwrap_or(false) {
                    others(said);
                }
            }));
        });

        Self {
            before: HEARD.replace(Some(String::new())),
            _of_this_thread: PhantomData,
        }
    }

    /// Returns the panic messages captured so far.
    pub(super) fn text(&self) -> String {
        HEARD.with_borrow(|heard| heard.clone().unwrap_or_default())
    }
}

impl Drop for Panics {
    fn drop(&mut self) {
        HEARD.set(self.before.take());
    }
}
