//! The rules about the secret that signed a request.

use super::{Case, Violation};
use crate::routing::simulation::history::{History, Span};

pub(super) fn check(case: &Case<'_>) -> Vec<Violation> {
    let (accepted, secrets) = (case.accepted, &case.run.history.secrets);
    let Some(secret) = accepted.request.and_then(|it| Some(&secrets[it.secret?])) else {
        return Vec::new();
    };

    let mut violations = Vec::new();
    let mut receipts = accepted.receipts.iter();
    if receipts.any(|receipt| secret.ended_in.is_some_and(|end| receipt.revision > end)) {
        let rule = "no hook that a deleted tenant signed reaches its successor";
        violations.push(case.violation(rule, format!("{secret:?}")));
    }

    let request = Span {
        from: case.arrived_at(),
        until: accepted.at,
    };
    if !secret.span.overlaps(request) {
        let rule = "no hook is stored under a revoked secret";
        violations.push(case.violation(rule, format!("{secret:?}")));
    }
    violations
}

pub(super) fn check_rejections(history: &History) -> impl Iterator<Item = Violation> {
    let wrong = history.rejections.iter().filter(|rejection| {
        let valid = history.secrets[rejection.secret].span;
        valid.from < rejection.span.from && rejection.span.until < valid.until
    });
    wrong.map(|rejection| Violation {
        rule: "no node rejects the current secret",
        hooks: Vec::new(),
        text: format!("{rejection:?}"),
    })
}
