//! A hook's event id, which becomes its dedupe key and a part of its idempotency key.

use dispatch_api::Envelope;
use dispatch_api::field::{Field, Fields};
use sha2::{Digest as _, Sha256};

/// A longer id is stored as its digest.
const MAX_BYTES: usize = 200;

/// The form in which an event id is stored.
pub(crate) fn bounded(id: String) -> String {
    match id.len() > MAX_BYTES {
        true => format!("sha256:{}", hex::encode(Sha256::digest(id))),
        false => id,
    }
}

/// The event id that a hook of `send` or `enqueue` would have got as a request.
pub(crate) fn of_hook(hook: &Envelope, fields: &[Field]) -> Option<String> {
    let values = Fields::of(hook, fields);
    let mut ids = fields.iter().filter_map(|field| {
        let id = values.key(field)?;
        Some(match field {
            // HTTP strips this white space.
            Field::Header(_) => id.trim_matches([' ', '\t']).to_owned(),
            _ => id,
        })
    });
    ids.find(|id| !id.is_empty()).map(bounded)
}
