//! Names that earlier versions of this module exported.

use std::time::Duration;

use http::header::{LOCATION, RETRY_AFTER};
use http::{HeaderValue, StatusCode};
use serde_json::Value;

use super::answer::{Answer, ErrorCode};
use super::fault::{EntryFault, Fault, Hold};
use super::record::Operation;
use super::server::SqsServer;

/// Superseded by [`SqsServer::fault`] and the methods of [`Fault`].
#[doc(hidden)]
#[derive(Clone, Debug)]
#[must_use]
pub struct FaultRule {
    operation: Option<Operation>,
    queue: Option<String>,
    fault: Fault,
}

#[doc(hidden)]
impl FaultRule {
    pub const fn on(operation: Operation, fault: Fault) -> Self {
        let mut rule = Self::on_any(fault);
        rule.operation = Some(operation);
        rule
    }

    pub const fn on_any(fault: Fault) -> Self {
        Self {
            operation: None,
            queue: None,
            fault,
        }
    }

    pub fn for_queue(mut self, name: impl Into<String>) -> Self {
        self.queue = Some(name.into());
        self
    }

    pub fn when(mut self, condition: impl Fn(&Value) -> bool + Send + Sync + 'static) -> Self {
        self.fault = self.fault.when(condition);
        self
    }

    pub fn after(mut self, count: u64) -> Self {
        self.fault = self.fault.after(count);
        self
    }

    pub fn times(mut self, count: u64) -> Self {
        self.fault = self.fault.times(count);
        self
    }

    pub fn always(mut self) -> Self {
        self.fault = self.fault.always();
        self
    }
}

#[doc(hidden)]
impl SqsServer {
    pub fn add_fault(&self, rule: FaultRule) {
        let mut fault = rule.fault;
        if let Some(queue) = rule.queue {
            let condition = fault.condition.take();
            fault = fault.when(move |request| {
                let url = request["QueueUrl"].as_str().unwrap_or_default();
                url.rsplit('/').next() == Some(&queue)
                    && condition.as_ref().is_none_or(|is_met| is_met(request))
            });
        }
        self.fault(rule.operation, fault);
    }
}

#[doc(hidden)]
impl Fault {
    pub fn hold_before_storing(hold: &Hold) -> Self {
        Self::wait_before_storing(hold.gate())
    }

    pub fn hold_after_storing(hold: &Hold) -> Self {
        Self::wait_after_storing(hold.gate())
    }

    pub fn reversed() -> Self {
        Self::changed(|response| {
            for name in ["Successful", "Failed", "Messages"] {
                if let Some(Value::Array(list)) = response.get_mut(name) {
                    list.reverse();
                }
            }
        })
    }
}

#[doc(hidden)]
impl EntryFault {
    pub const fn missing() -> Self {
        Self::Missing
    }

    pub const fn missing_after_storing() -> Self {
        Self::MissingAfterStoring
    }

    pub const fn repeated() -> Self {
        Self::Repeated
    }
}

#[doc(hidden)]
impl Answer {
    pub fn throttled(status: StatusCode) -> Self {
        let code = match status {
            StatusCode::FORBIDDEN => ErrorCode::RequestThrottled,
            _ => ErrorCode::Throttling,
        };
        Self::error(code).with_status(status)
    }

    pub fn redirect(location: HeaderValue) -> Self {
        Self::new(StatusCode::TEMPORARY_REDIRECT).with_header(LOCATION, location)
    }

    pub const fn with_status(mut self, status: StatusCode) -> Self {
        self.status = status;
        self
    }

    pub fn with_retry_after(self, delay: Duration) -> Self {
        self.with_header(RETRY_AFTER, delay.as_secs().into())
    }
}
