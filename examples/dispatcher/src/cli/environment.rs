//! The environment variables that hold secrets for commands, which flags would expose.

use dispatch_api::plugin::HostServices;

/// The secret or public key of a source's provider.
pub(super) const SECRET: &str = "DISPATCHER_SECRET";
/// The token that a provider's handshake presents.
pub(super) const VERIFY_TOKEN: &str = "DISPATCHER_VERIFY_TOKEN";
/// The secret with which an HTTP sink signs.
pub(super) const SINK_SECRET: &str = "DISPATCHER_SINK_SECRET";

/// A blank variable counts as unset, as it does in a configuration file.
pub(super) fn get(name: &str) -> Option<String> {
    HostServices::new().env(name)
}
