//! The conformance suites for sinks and queue sources, which test what a host may rely on with any
//! broker.
//!
//! To test a plugin, implement [`Adapter`] and [`Fixture`], declare the plugin's guarantees in one
//! [`Profile`] per mode, and call [`main`] from a test target with `harness = false`. Each case
//! appears in cargo's output as a separate test, once per mode. `docs/plugins.md` in the repository
//! is the guide.
//!
//! # Rules
//!
//! - The suite calls the plugin directly, without retrying a delivery or applying a timeout to it.
//! - [`Fixture::stored`] reads the delivered messages without going through the plugin.
//! - The suite defines the expected values. A fixture can declare what a plugin does, but cannot
//!   decide whether a case passes.
//! - Every error that any case receives is searched for the fixture's secrets.
//! - After a failed check, a rejection or a denial, the same call must fail in the same way, and
//!   the host's other sinks must still deliver.
//! - If a fixture's fault has no visible effect, the case passes, but its rule is not proved.
//! - On a real clock, a case has three attempts if a busy machine can explain its failure, such as a
//!   missed time limit or an expired lease. The summary lists each repeat. A lost or corrupt message
//!   fails at once.
//! - A case that does not apply is counted in the summary. A minimum number of cases must run.
//!
//! The sinks of a case share one `HostServices` pool, as they do in a host, except during transport
//! faults. A stalled request must never block a sink that has a separate pool. It may delay sinks
//! that share its connection, unless the profile declares `Capability::ParallelRequests`.
//!
//! # Reports
//!
//! A failure names the rule, the step, the expected and observed results, the sink's error and the
//! seed. Every run makes the same random choices, unless you set `CONFORMANCE_SEED` to another seed.
//!
//! | Report | What to do |
//! |---|---|
//! | A failure that starts with `kit:` | Fix the fixture or its server. The failure says nothing about the plugin. |
//! | A secret in `a log record or span` | Remove it from the log. A record of a `RuntimeThread` can also fail the cases that run beside the one that caused it. |
//! | A secret in ``an error of `deliver` ``, or of another call | Remove it from the error's text and from its causes. Clients often quote the URL that they connect to. |
//! | `the first case failed, so no other case ran` | Fix the fixture or the sink until the suite can read back a delivered message. |
//! | `only 21 cases ran, but the minimum is 22` | Find the case that no longer applies, or lower the argument of [`main`]. With the filter `::`, the suite lists such cases. |
//! | `Not claimed by the plugin` | If the plugin has one of the listed features, declare it in the profile. |
//! | `Not proved by this fixture`, `Not proved in histories` | Implement and declare the listed methods, faults and capabilities, as the next section describes. |
//! | `Not proved, because a check did not run` | The case passed, but a fault never reached the sink, or the named declaration excludes a check. Remove `Profile::recovery` or `fault_timeout` if the client does not need it. |
//! | `a fault that was not seen to hit (Fixture::…)` | Check that the method has its effect. The suite sees a restart or a closed connection only if the plugin returns an error, or reconnects through `Fixture::proxy`. |
//! | `misrouted` | The message is at another destination. Check the state that sinks share, or that a reconnection resets. |
//! | `Passed only when repeated` | The machine was busy, or the plugin is sometimes slow. Run the case on an idle machine. |
//! | `raw payloads`, `binary payloads (the sink lost them, or Fixture::stored skips them)` | Make `stored` return every body as bytes, and implement `put`. With `put`, the suite can tell the two causes apart, and a loss fails the case. |
//! | `a message with every byte value (Fixture::put rejects it)` | Do nothing if the broker stores only text. Otherwise make `put` and `stored` preserve every byte. |
//! | `recovery within 500ms` | Even a new sink needed longer to connect and deliver. Raise `Profile::fault_timeout`. |
//! | `NOT tested for lost messages` | The fixture has none of the methods that expose lost messages. Implement those that the next line names. They are short, and find the most serious bugs. |
//! | `Not tested for message loss` | The suite did not look for lost messages in the listed situations. Implement the methods that the next line names, or make them take effect. |
//! | `180 of 188 transport faults reached the sink` | The client backed off for longer than the suite waits. Shorten its backoff in the fixture's options. |
//! | `Skipped for lack of time` | The client backs off, or the machine is busy. Every transport fault was still injected once. Set `CONFORMANCE_SEED` to cover other byte offsets. |
//! | `Not proved on this server` | These cases are listed in `Adapter::divergences`. Run them against another server. |
//! | `if the sink uses TCP` | Add the proxy for [transport faults](#transport-faults). The suite cannot tell whether a sink on a real clock uses TCP, so ignore this advice if yours does not. |
//! | `Next: Fixture::…` | Implement this method next. If your protocol cannot have a fault, list the fault in `Profile::with_inapplicable_faults`. |
//!
//! If an emulator causes a failure, list the case in `Adapter::divergences`. The run fails if a
//! listed case passes five times in a row.
//!
//! The suite is skipped when `Adapter::unavailable` reports a missing server. To make it fail
//! instead, set `REQUIRE_LIVE=1`, or `<ADAPTER>_REQUIRE_LIVE=1` for one adapter.
//!
//! # Increasing coverage
//!
//! To test a feature, declare its [`Capability`] in the profile and implement its [`Fixture`]
//! methods:
//!
//! | Feature | Capability | Fixture methods |
//! |---|---|---|
//! | [Transport faults](#transport-faults) | `Proxy` | `proxy` |
//! | Receipts | `Receipt` | |
//! | Credentials | `Credentials` | `secrets`, `other_credentials`, `proofs` |
//! | Credentials that lack a permission | `Forbidden` | `forbidden` |
//! | Credentials that rotate | `CredentialSource` | `sourced` |
//! | A password in an address | `ServerAddress` | `with_userinfo` |
//! | Options that exclude each other | `Conflicts` | `conflicts` |
//! | Unreachable servers | `Unreachable` | `unreachable` |
//! | Sinks of one host on different servers | `OtherServer` | `other_server` |
//! | A queue that is deleted and created again | `Deletion` | `delete` (a source also needs `Source::is_missing`) |
//! | A destination's own size limit | `DestinationLimit` | `create_limited` |
//! | A restart of the server | `Restart` | `restart` |
//! | Idle connections that the server closes | `IdleClose` | `close_idle` or `proxy` |
//! | The broker's own rejections | | `set_writable` |
//! | A source's connection that is cut while it holds deliveries | `SourceProxy` or `IdleClose` | `proxy` or `close_idle` |
//! | Leases that end in a restart or a cut connection | `NoticesLoss`, `Extension` | `restart`, `proxy` or `close_idle` |
//! | A failover | | `fail_over` |
//! | Use on several runtimes | `AnyRuntime` | |
//! | Cancelled receives, which `consume::Poller` handles | `CancelSafe` | |
//! | `Received::is_last_attempt` | `Redrive`, `LastAttempt` | |
//! | A rejected dead letter | `Redrive` | `set_writable` |
//! | Attempts that count although their retry copy or dead letter is rejected | `CountsFailedCopies` | `set_writable` |
//! | Retry copies without an `out_retry` sink | `Copies`, `OwnCopies` | `sink` |
//! | A new group that skips the existing messages | `StartAtEnd` | `source` applies `SourceOptions::starts_at_end` |
//!
//! The profile's `Guarantees` enable the tests of order, deduplication and size limits. To test
//! error classes, provide `Profile::error_table` and `FaultKind::Row`.
//!
//! For the tests of credentials, each secret must have at least 12 bytes, and `proofs` returns
//! derived values such as signatures. The server must reject a wrong secret, and `stored` must set
//! `sent_by`.
//!
//! Take unreachable addresses from [`Nowhere`]. One of them is `nobody.invalid`, so these tests
//! query the system's resolver.
//!
//! If the sink sends the hook's original body, use `Profile::carries_own_bodies` and
//! `StoredMessage::of_hook`. `http::PostingSink` is a ready-made fixture for HTTP sinks.
//!
//! ## Faults in single requests
//!
//! To inject the broker's own errors, put a [`FaultProxy`] that understands the protocol between
//! the plugin and its server. `examples/sink-nats/tests/conformance/publishing.rs` in the
//! repository is an example.
//!
//! 1. Implement [`Wire`]. `read` splits the stream into frames, `request` identifies the message in
//!    a frame, and `answer` builds an error response. For a source, classify the requests with
//!    `ProxyRequest::of_source`.
//! 2. If a connection has several requests in flight, set `ProxyRequest::key` and implement
//!    `answered`. If the server responds in order, set `Wire::ORDER` to `FrameOrder::Both`, so that
//!    injected errors keep their position.
//! 3. Call `FaultProxy::start(server, wire)` in the fixture. Put the proxy's `address()` in the
//!    options, and return its `script()` from `Fixture::faults`.
//! 4. Declare the faults with `Profile::with_faults`. `UnknownError` and `ForeignError` do not
//!    apply if a response is only a status code. If the client retries by itself, set
//!    `Profile::recovery` and `fault_timeout`.
//!
//! # Transport faults
//!
//! The suite can disrupt the connections of a durable sink that uses any TCP protocol. Put the
//! `address()` of `FaultProxy::tcp(server)` in the options, return the proxy from `Fixture::proxy`,
//! and declare `Capability::Proxy`, as this crate's `tests/pool/fixture.rs` does. A proxy with a
//! `Wire` also works. If a source connects through the proxy, declare `Capability::SourceProxy`:
//! the suite then checks that brief stalls cost no message an attempt.
//!
//! | Phase | Faults |
//! |---|---|
//! | Connecting | The proxy refuses, ignores, closes or resets new connections, or limits their number. It also pauses, stalls or cuts the handshake. |
//! | Writing | The proxy reads slowly or not at all. It closes, resets or half-closes the connection at any byte. |
//! | Reading | The proxy splits, joins, pauses, trickles or delays responses, or stays silent. It closes, resets or half-closes the connection at any byte. |
//! | Idle | The proxy closes, resets or half-closes the connection, or stays silent from then on. |
//!
//! Every run injects each kind of fault in random order, during concurrent, large and cancelled
//! deliveries. A failure prints the preceding steps, the failing round and its byte offset. The
//! sink must follow these rules:
//!
//! - `Ok` means that the message is stored intact, with its own receipt and in the declared order.
//!   `NotStored` means that it is not stored.
//! - An attempt stores at most `Profile::requests_per_delivery` copies. Set `recovery` and
//!   `fault_timeout` if the client resends until its timeout.
//! - A slow network causes no errors, and a broken network causes only retryable errors.
//! - The sink does not block its runtime. The proxy ends a pause only when another task of that
//!   runtime can run.
//! - Every call ends by its timeout, and ends early if its connection closes.
//! - The first delivery after a cut connection or a cancellation succeeds. After an idle connection
//!   is closed, the second delivery succeeds. Set `Profile::recovery` if the client backs off.
//! - The sink regains its concurrency within `Profile::recovery` plus 6 seconds.
//! - During an outage, the sink opens at most 32 connections plus 100 per second, and no task runs
//!   a busy loop.
//! - Connections and tasks do not accumulate after faults, rejections or dropped sinks. The suite
//!   counts only the tasks on the case's runtime.
//!
//! A delivery can miss a fault, for example because its client is backing off. Each round therefore
//! continues until the proxy has seen the fault reach the sink. If this happens in no round of a
//! step, the suite reports the rule as not proved.
//!
//! The proxy cannot see a connection attempt that is refused or unanswered. The suite infers such
//! an attempt when a delivery stays pending, or when repeated deliveries send nothing. It makes no
//! inference if `Profile::recovery` is set, because a backoff looks the same.
//!
//! Each fault is repeated for a limited time, so a client that backs off is tested at fewer byte
//! offsets. Unanswered connection attempts and partial writes are reliable only on Linux.
//!
//! # Histories
//!
//! The case `no_history_loses_a_message_or_breaks_a_sink` runs four sinks through a history, which
//! is a random sequence of deliveries, cancellations, swaps and faults. It checks every `Ok` and
//! `NotStored` against the sink's destination, and checks that each sink recovers within
//! `Profile::patience`. A failure prints the shortest history that fails.
//!
//! Histories can always deliver to a missing destination. The other faults need a method of the
//! fixture:
//!
//! | Fault | Method |
//! |---|---|
//! | Requests are held, lost, ignored or throttled. | `faults` |
//! | A destination is deleted. | `delete` |
//! | Idle connections are closed. | `close_idle` |
//! | The server restarts. | `restart` |
//! | The broker rejects writes because it is full or read-only. | `set_writable` |
//! | The broker fails over or restarts under load. | `fail_over` |
//!
//! The sinks of other destinations keep delivering during each fault. Their attempts may fail, but
//! each result must be correct for its own message. On a real clock, the random history ends after
//! 8 seconds, so fixed histories also cover a missing destination, throttling, rejection and
//! failover.
//!
//! # Contexts
//!
//! The suite checks durability, order, deduplication, timeouts, and the limits on sizes and
//! attributes in four contexts. A delivery is either direct or batched, which means that it comes
//! from a dispatcher and the sink may batch it. Both kinds run with and without a claim check,
//! which the suite supplies. A failure names its context:
//!
//! ```text
//! direct with a claim check: the order of one key: expected [0, 1, 2]; observed [2, 0, 1]
//! ```

mod case;
mod consumer;
mod context;
mod early;
mod effects;
mod failure;
mod fault;
mod files;
mod fixture;
mod history;
mod nowhere;
mod observe;
mod other_runtime;
mod panics;
mod producer;
mod profile;
mod progress;
mod proxy;
mod queue;
mod run;
mod runner;
mod scan;
mod script;
mod sinks;
mod sources;
mod stored;
#[cfg(test)]
mod tests;
mod watched;

pub use self::fixture::{Adapter, Divergence, Fixture, FixtureError, SourceOptions};
pub use self::stored::{Destination, StoredMessage};
pub use case::Case;
pub use failure::{Checked, Failure, FailureKind, check, check_eq};
pub use fault::{EntryFault, Fault, FaultKind, FaultScript, Garbage, Operation, Rule, SeenRequest};
use history::Duplicates;
pub use nowhere::{Nowhere, Unreachable};
pub use observe::{Listening, Observer};
pub use profile::{Batching, Capability, Clock, ErrorRow, KeyParts, Profile};
pub use proxy::{FaultProxy, FrameOrder, FrameReader, Wire};
pub use run::run_case;
pub use runner::{ExtraCase, main, main_with};
pub(crate) use script::Script;
pub use script::{ProxyRequest, Stage};

pub use crate::sqs::{Gate, Hold};

/// Returns the cases for a mode with this profile, in report order, including those that do not
/// apply to it.
#[must_use]
pub fn cases_of(profile: &Profile) -> Vec<Case> {
    match profile.plugin {
        Some(_) => sinks::CASES.concat(),
        None => sources::CASES.concat(),
    }
}
