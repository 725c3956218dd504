//! Restricts a sink's use of the host identity.

use dispatch_api::plugin::{HostServices, Problems, Restrictions};

use crate::credentials::AssumeRole;

/// Validates a sink that has no keys of its own. If the host identity is denied, the sink may use
/// it only to assume a role with an external id.
pub(super) fn check_host_identity(
    profile: Option<&str>,
    role: Option<&AssumeRole>,
    services: &HostServices,
    problems: &mut Problems,
) {
    let restrictions = services.restrictions();
    if restrictions.is_none_or(Restrictions::allows_host_identity) {
        return;
    }

    let (option, remedy) = match role {
        // A profile could select a more privileged identity with which to assume the role.
        _ if profile.is_some() => ("profile", "remove this option"),
        Some(role) if role.external_id.is_some() => return,
        Some(_) => ("assume_role.external_id", "set this option"),
        None => (
            "assume_role",
            "set role_arn and external_id, or else access_key_id and secret_access_key",
        ),
    };
    let text = "the host's configuration does not allow this sink to use the host's AWS identity";
    problems.add(option, format!("{text}: {remedy}"));
}
