#![doc = include_str!("../README.md")]

mod adaptive;
pub mod batch;
pub mod claim;
mod compat;
pub mod consume;
mod departure;
pub mod dispatch;
mod drain;
mod encoding;
mod envelope;
mod error;
pub mod field;
pub mod filter;
pub mod message;
pub mod plugin;
mod rate_limit;
mod rate_limited_log;
pub mod retry;
pub mod routes;
mod runtime;
mod sender;
mod sink;
mod stop;
#[doc(hidden)]
pub mod value;

#[doc(hidden)]
pub use crate::compat::*;
pub use crate::departure::Departure;
pub use crate::drain::DrainReport;
pub use crate::envelope::Envelope;
pub use crate::error::{ErrorClass, Outcome, SinkError};
pub use crate::field::Field;
pub use crate::message::context::DeliveryContext;
pub use crate::sender::{Outgoing, Sender};
pub use crate::sink::{Guarantees, Receipt, Sink, deliver_contained};

/// Items for this crate's macros and for the programs and the testkit of this workspace, which
/// depend on its exact version. Any release may change them, and no plugin may use them.
///
/// Put a new host-only item here, and not behind `#[doc(hidden)]` in a public module. A host-only
/// method becomes a function or an extension trait of this module.
#[doc(hidden)]
pub mod __private {
    pub use crate::departure::BatchLimit;
    pub use crate::dispatch::outbox::delivery_identity;
    pub use crate::error::is_deferral;
    pub use crate::message::private_headers::is_private_header;
    pub use crate::plugin::built::{build_keyed, wrap_built};
    pub use crate::plugin::options::ignored::deserialize_options;
    pub use crate::plugin::registry::LINKED_SINKS;
    pub use crate::plugin::schema::mistakes::{unknown_placeholders, warn_of_unset_credentials};
    pub use crate::plugin::schema::redact::is_blank;
    pub use crate::plugin::schema::{address_identity, credential_templates};
    pub use crate::routes::concurrency::Concurrency;
    pub use crate::routes::delivery_keys::DeliveryKeys;
    pub use crate::routes::force::apply_forced;
    pub use crate::routes::from_table::{build_sample, keeping_sample};
    pub use linkme;
}
