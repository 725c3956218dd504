//! The points at which a defect can be injected into the reference plugin.

use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::consume::{Received, SettleError, Settlement, SourceError, SubscriptionPlan};
use dispatch_api::message::Message;
use dispatch_api::plugin::{DrainReport, SinkPlugin};
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, Outcome, SinkError};
use serde_json::{Map, Value};

use super::link::{Later, Link};
use super::parts::{BuildMutant, Call, Draining, Parts, Properties};
use crate::conformance::StoredMessage;
use crate::reference::broker::Broker;
use crate::reference::config::ReferenceConfig;
use crate::reference::source::SourceSettings;
use crate::reference::wire::{Replied, Request, Results};

/// An injection point, with the code that runs there.
#[derive(Clone, Copy, Debug)]
pub(in crate::reference) enum Seam {
    // Building a sink.
    /// Changes the options before they are parsed.
    Options(fn(&mut Map<String, Value>)),
    /// Changes the path and text of each problem with the options.
    Problem(fn(&Value, String, String) -> (String, String)),
    /// Replaces the build function. The replacement can call the correct one.
    Build(BuildMutant),
    /// Reuses the host's first sink with this key in place of every later one.
    Shared(fn(&ReferenceConfig) -> String),
    /// Replaces the plugin with another, which builds correct sinks.
    Plugin(&'static SinkPlugin),
    /// Changes the parsed configuration.
    Config(fn(&mut ReferenceConfig)),

    // The behaviour of a sink.
    /// Changes the properties that the sink reports about itself.
    Properties(fn(&Parts, &mut Properties)),
    /// Changes the envelope before it is delivered.
    Envelope(fn(&DeliveryContext, Envelope) -> Envelope),
    /// Changes the context of a delivery.
    Attempt(fn(DeliveryContext) -> DeliveryContext),
    /// Enforces the message size limit with this function's count of bytes.
    Counted(fn(&Message<'_>) -> usize),
    /// Replaces `Sink::deliver`.
    Deliver(fn(Call) -> Later<Answer>),
    /// Runs when a delivery is cancelled before it completes.
    Dropped(fn(&Call)),
    /// Changes the result of a delivery.
    Answer(fn(&Call, Answer) -> Answer),
    /// Changes the class of errors with this code, or of all errors if the code is empty.
    Class(&'static str, ErrorClass),
    /// Changes the outcome of errors with this code.
    Outcome(&'static str, Outcome),
    /// Changes the result of a health check.
    Check(fn(&Parts, Result<(), SinkError>) -> Result<(), SinkError>),
    /// Decides whether a failure of this call, `check` or `deliver`, closes the channel that the
    /// host's sinks share. Every sink that exists at that time then fails its deliveries.
    ClosesChannel(fn(&Parts, &str) -> bool),
    /// Replaces `Sink::drain`.
    Drain(fn(Draining) -> Later<DrainReport>),

    // Requests to the broker, and their responses.
    /// Changes a request.
    Request(fn(&Link, &mut Request)),
    /// Changes a message in flight. The response has the digests of the original message, so the
    /// sink cannot detect the change.
    Entry(fn(&mut StoredMessage)),
    /// Changes a response.
    Reply(fn(&Request, &mut Replied)),
    /// Changes the results of a send.
    Results(fn(&Request, &mut Results)),
    /// Sends an additional request shortly after a response.
    Also(fn(&Request, &Replied) -> Option<Request>),
    /// Replaces the transport of a request.
    Carry(fn(Link, Request) -> Later<Replied>),

    // The behaviour of a source.
    /// Changes the source's settings.
    Settings(fn(&mut SourceSettings)),
    /// Changes the plan or the broker before a subscription opens.
    Open(fn(&mut SubscriptionPlan, &Broker, &SourceSettings)),
    /// Changes a received message. The number counts its deliveries by this subscription.
    Received(fn(Received, u32) -> Received),
    /// Changes the error of a receive.
    ReceiveError(fn(SourceError) -> SourceError),
    /// Lets a cancelled receive continue, and settles its messages or, with `None`, holds them
    /// forever.
    Cancelled(Option<Settlement>),
    /// Runs every receive on the runtime that opened the subscription.
    FirstRuntime,
    /// Changes the settlement of a delivery.
    ChangeSettlement(fn(Settlement, &Received) -> Settlement),
    /// Replaces the broker's redrive policy. After a failed last attempt, it gets the name of the
    /// dead-letter queue and the letter, and returns the settlement of the original.
    DeadLetter(fn(&Broker, &str, StoredMessage) -> Settlement),
    /// Changes the result of a settlement.
    ChangeSettleResult(fn(Settlement, Result<(), SettleError>) -> Result<(), SettleError>),
    /// Reports a settlement as successful immediately, and performs it after the returned delay.
    ConfirmEarly(fn(Settlement) -> Option<Duration>),
    /// Settles a delivery when it is dropped or, with `None`, extends its lease forever.
    Abandoned(Option<Settlement>),
    /// Leaves the subscription open on `close`. With a settlement, `close` also receives once, and
    /// settles the message if there is one.
    Closing(Option<Settlement>),
}
