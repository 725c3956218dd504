//! The scopes and tenants of a token.

use std::collections::BTreeSet;

use super::error::ApiError;
use crate::model::{Life, Lives};
use crate::tenant::DEFAULT_TENANT;

/// A right that a token can have. Writing does not imply reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// Accepted for compatibility with Ankusa. No route requires it.
    AuditRead,
    ClaimsRead,
    ConfigRead,
    DlqRead,
    DlqWrite,
    HooksRead,
    MetricsRead,
    QuarantineRead,
    QuarantineWrite,
    ReplaysRead,
    ReplaysWrite,
    RoutesRead,
    RoutesWrite,
    SourcesRead,
    SourcesWrite,
}

impl Scope {
    const ALL: [Self; 15] = [
        Self::AuditRead,
        Self::ClaimsRead,
        Self::ConfigRead,
        Self::DlqRead,
        Self::DlqWrite,
        Self::HooksRead,
        Self::MetricsRead,
        Self::QuarantineRead,
        Self::QuarantineWrite,
        Self::ReplaysRead,
        Self::ReplaysWrite,
        Self::RoutesRead,
        Self::RoutesWrite,
        Self::SourcesRead,
        Self::SourcesWrite,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::AuditRead => "audit:read",
            Self::ClaimsRead => "claims:read",
            Self::ConfigRead => "config:read",
            Self::DlqRead => "dlq:read",
            Self::DlqWrite => "dlq:write",
            Self::HooksRead => "hooks:read",
            Self::MetricsRead => "metrics:read",
            Self::QuarantineRead => "quarantine:read",
            Self::QuarantineWrite => "quarantine:write",
            Self::ReplaysRead => "replays:read",
            Self::ReplaysWrite => "replays:write",
            Self::RoutesRead => "routes:read",
            Self::RoutesWrite => "routes:write",
            Self::SourcesRead => "sources:read",
            Self::SourcesWrite => "sources:write",
        }
    }

    pub(crate) fn is_write(self) -> bool {
        self.name().ends_with(":write")
    }

    fn needs_all_tenants(self) -> bool {
        self == Self::ConfigRead || self.is_write()
    }
}

/// What a route requires of a token.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    /// These scopes, and access to all tenants.
    Global(&'static [Scope]),
    /// These scopes. The handler restricts its response to the token's tenants.
    PerTenant(&'static [Scope]),
}

impl Rule {
    pub(crate) fn scopes(self) -> &'static [Scope] {
        match self {
            Self::Global(scopes) | Self::PerTenant(scopes) => scopes,
        }
    }
}

/// Why the `scopes` of a token are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScopeError {
    #[error("entry {} is not a scope; expected {}, tenant:NAME or tenant:*", .0 + 1, Scope::ALL.map(Scope::name).join(", "))]
    Unknown(usize),
    #[error("grants nothing; add a scope such as hooks:read, or omit `scopes` for full access")]
    Empty,
    #[error("tenant:* conflicts with tenant:NAME; remove one of them")]
    AmbiguousTenants,
    #[error("a tenant-limited token can only read its tenants' data; remove {0}")]
    NeedsAllTenants(&'static str),
}

/// The rights of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    scopes: BTreeSet<Scope>,
    /// `None`: all tenants.
    tenants: Option<BTreeSet<String>>,
}

impl Grant {
    pub(crate) fn full() -> Self {
        Self {
            scopes: Scope::ALL.into(),
            tenants: None,
        }
    }

    pub(crate) fn parse(names: &[impl AsRef<str>]) -> Result<Self, ScopeError> {
        let (mut scopes, mut tenants) = (BTreeSet::new(), BTreeSet::new());
        for (index, name) in names.iter().enumerate() {
            let name = name.as_ref().trim();
            match name.strip_prefix("tenant:").map(str::trim) {
                Some("") | None => {
                    let scope = Scope::ALL.into_iter().find(|scope| scope.name() == name);
                    scopes.insert(scope.ok_or(ScopeError::Unknown(index))?);
                }
                Some(tenant) => {
                    tenants.insert(tenant.to_owned());
                }
            }
        }

        if scopes.is_empty() {
            return Err(ScopeError::Empty);
        }
        if tenants.remove("*") && !tenants.is_empty() {
            return Err(ScopeError::AmbiguousTenants);
        }
        let tenants = (!tenants.is_empty()).then_some(tenants);
        if tenants.is_some()
            && let Some(scope) = scopes.iter().find(|scope| scope.needs_all_tenants())
        {
            return Err(ScopeError::NeedsAllTenants(scope.name()));
        }
        Ok(Self { scopes, tenants })
    }

    pub(crate) fn scopes(&self) -> &BTreeSet<Scope> {
        &self.scopes
    }

    /// `None`: all tenants.
    pub(crate) fn tenants(&self) -> Option<&BTreeSet<String>> {
        self.tenants.as_ref()
    }

    pub(crate) fn check(&self, rule: Rule) -> Result<(), ApiError> {
        if let Some(missing) = rule
            .scopes()
            .iter()
            .find(|scope| !self.scopes.contains(scope))
        {
            return Err(ApiError::forbidden(missing.name()));
        }
        match (rule, &self.tenants) {
            (Rule::Global(_), Some(_)) => Err(ApiError::forbidden("tenant:*")),
            _ => Ok(()),
        }
    }

    fn has_tenant(&self, tenant: &str) -> bool {
        self.tenants()
            .is_none_or(|tenants| tenants.contains(tenant))
    }

    /// For a tenant's current definitions. Data may be a predecessor's, and needs [`Grant::view`].
    pub(crate) fn check_tenant(&self, tenant: &str) -> Result<(), ApiError> {
        match self.has_tenant(tenant) {
            true => Ok(()),
            false => Err(ApiError::forbidden(&format!("tenant:{tenant}"))),
        }
    }

    /// Which of the data under a tenant's name the caller may read, if any. A tenant's token reads
    /// nothing of a deleted tenant with that name.
    pub(crate) fn view(&self, tenant: Option<&str>, lives: &dyn Lives) -> Option<Life> {
        let tenant = tenant.unwrap_or(DEFAULT_TENANT);
        self.has_tenant(tenant).then(|| match self.tenants {
            Some(_) => lives.life(tenant),
            None => Life::ALL,
        })
    }

    /// The name to filter a query by, given the one in the request.
    pub(crate) fn select_tenant(
        &self,
        requested: Option<String>,
    ) -> Result<Option<String>, ApiError> {
        match (requested, self.tenants()) {
            (Some(tenant), _) => self.check_tenant(&tenant).map(|()| Some(tenant)),
            (None, None) => Ok(None),
            (None, Some(tenants)) if tenants.len() == 1 => Ok(tenants.first().cloned()),
            (None, Some(_)) => {
                let text = "required, because the token has several tenants";
                Err(ApiError::field("tenant", text))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubtful_scopes_are_rejected() {
        for (names, expected) in [
            ("", ScopeError::Empty),
            ("tenant:acme", ScopeError::Empty),
            ("dlq:read dlq", ScopeError::Unknown(1)),
            ("dlq:read tenant:", ScopeError::Unknown(1)),
            (
                "dlq:read tenant:* tenant:acme",
                ScopeError::AmbiguousTenants,
            ),
            (
                "dlq:write tenant:acme",
                ScopeError::NeedsAllTenants("dlq:write"),
            ),
            (
                "config:read tenant:acme",
                ScopeError::NeedsAllTenants("config:read"),
            ),
        ] {
            let names: Vec<&str> = names.split_whitespace().collect();
            assert_eq!(Grant::parse(&names), Err(expected));
        }
    }
}
