//! A difference between the service and the model.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use tokio::time::timeout;

use crate::wait::eventually;

/// The kinds of fault, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A URL received a hook that it should not have received in this step.
    Misrouted,
    /// A hook is gone before `store.keep` has passed, or with an unfinished delivery.
    Deleted,
    Duplicated,
    Reordered,
    /// A delivery is pending that should not be, or background work does not finish.
    Stuck,
    /// A hook did not arrive or is no longer pending.
    Lost,
    DeadLetters,
    /// The `reroutes` of a hook are wrong.
    History,
    Pause,
    Response,
    /// `restore` does not list a change that it undoes.
    Listing,
    /// The service exited, or a request to it failed.
    Service,
    /// The model gives up. This ends the sequence without failing it.
    TooManyOutcomes,
}

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub kind: Kind,
    pub text: String,
}

pub(crate) type Result<T = ()> = std::result::Result<T, Fault>;

impl Kind {
    pub(crate) fn fault(self, text: impl Into<String>) -> Fault {
        Fault {
            kind: self,
            text: text.into(),
        }
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.text)
    }
}

/// Waits until `unfinished` describes no more work. After `limit`, that work is a fault rather than
/// a panic, so that its sequence can be shrunk.
pub(crate) async fn finish_within(
    limit: Duration,
    mut unfinished: impl AsyncFnMut() -> Result<Option<String>>,
) -> Result {
    let mut last = "a request".to_owned();
    let finished = eventually(async || match unfinished().await {
        Ok(Some(work)) => {
            last.clone_from(&work);
            Err(work)
        }
        other => Ok(other.map(drop)),
    });

    let result = timeout(limit, finished).await;
    result.unwrap_or_else(|_| Err(Kind::Stuck.fault(format!("{last} does not finish"))))
}
