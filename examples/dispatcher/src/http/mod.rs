//! Authentication and error responses, shared by the listeners.

pub(crate) mod auth;
pub(crate) mod error;
pub(crate) mod grant;
pub(crate) mod local_token;
