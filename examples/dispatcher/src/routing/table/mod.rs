//! Routes and their history, as a node holds them and as the store records them.

pub(super) mod active;
pub(super) mod legacy;
pub(super) mod log;
pub(super) mod lookup;
pub(super) mod members;
pub(super) mod pairing;
pub(super) mod route;
pub(super) mod trial;
