//! The parts of the OpenAPI document that belong to no single route.

use utoipa::OpenApi as _;
use utoipa::openapi::path::{Operation, Paths};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, OpenApi, Ref, ResponseBuilder};

use super::types::{ErrorBody, HookState, PendingDeliveries, Period, Time};
use crate::http::grant::Rule;

#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "dispatcher admin API",
        description = "Inspects and controls a running dispatcher. Times in responses are unix milliseconds."
    ),
    // Schemas that occur only in parameters are not collected automatically.
    components(schemas(ErrorBody, HookState, PendingDeliveries, Period, Time)),
    security((), ("bearer" = []), ("basic" = []))
)]
struct Base;

/// The errors that any operation can return.
const COMMON_ERRORS: [(&str, &str); 5] = [
    ("400", "The request is invalid; see `field` and `message`."),
    ("401", "`unauthenticated`: the token is missing or wrong."),
    ("403", "`forbidden`, `cross_origin` or `unknown_host`."),
    ("413", "`payload_too_large`."),
    ("503", "`store_unavailable`: retry later."),
];

/// Completes the document that was derived from the routes.
pub(super) fn document(routes: OpenApi) -> OpenApi {
    let mut document = Base::openapi().merge_from(routes);
    let components = document.components.get_or_insert_default();
    for (name, scheme) in [
        ("bearer", HttpAuthScheme::Bearer),
        ("basic", HttpAuthScheme::Basic),
    ] {
        components.add_security_scheme(name, SecurityScheme::Http(Http::new(scheme)));
    }

    for operation in operations(&mut document.paths) {
        for (status, description) in COMMON_ERRORS {
            let body = Content::new(Some(Ref::from_schema_name("ErrorBody")));
            let response = ResponseBuilder::new()
                .description(description)
                .content("application/json", body);
            let responses = &mut operation.responses.responses;
            responses
                .entry(status.to_owned())
                .or_insert(response.into());
        }
    }
    document
}

/// Records the scopes that the operations require.
pub(super) fn describe_rule(paths: &mut Paths, rule: Rule) {
    let mut scopes: Vec<&str> = rule.scopes().iter().map(|scope| scope.name()).collect();
    if matches!(rule, Rule::Global(_)) {
        scopes.push("tenant:*");
    }
    for operation in operations(paths) {
        operation.security = Some(vec![
            // A listener without tokens requires none.
            SecurityRequirement::default(),
            SecurityRequirement::new("bearer", scopes.clone()),
            SecurityRequirement::new("basic", scopes.clone()),
        ]);
    }
}

pub(super) fn operations(paths: &mut Paths) -> impl Iterator<Item = &mut Operation> {
    let methods = paths.paths.values_mut().flat_map(|path| {
        [
            &mut path.get,
            &mut path.post,
            &mut path.put,
            &mut path.patch,
            &mut path.delete,
        ]
    });
    methods.flatten()
}
