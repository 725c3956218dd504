//! The dashboard, whose files are embedded in the binary.

use axum::Router;
use axum::http::{HeaderName, header};
use axum::response::IntoResponse;
use axum::routing::get;

/// A file under `/page/`.
macro_rules! file {
    ($name:literal, $kind:expr) => {
        (concat!("/page/", $name), $kind, include_str!($name))
    };
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

const FILES: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("index.html")),
    file!("style.css", CSS),
    file!("access.js", SCRIPT),
    file!("activity.js", SCRIPT),
    file!("api.js", SCRIPT),
    file!("blocked-keys.js", SCRIPT),
    file!("body.js", SCRIPT),
    file!("chart.js", SCRIPT),
    file!("dead-letters.js", SCRIPT),
    file!("filters.js", SCRIPT),
    file!("hook.js", SCRIPT),
    file!("hooks.js", SCRIPT),
    file!("lanes.js", SCRIPT),
    file!("main.js", SCRIPT),
    file!("nodes.js", SCRIPT),
    file!("parts.js", SCRIPT),
    file!("quarantine.js", SCRIPT),
    file!("rejections.js", SCRIPT),
    file!("replay-dialog.js", SCRIPT),
    file!("replays.js", SCRIPT),
    file!("schema-form.js", SCRIPT),
    file!("selection.js", SCRIPT),
    file!("sink-editor.js", SCRIPT),
    file!("sinks.js", SCRIPT),
    file!("source-editor.js", SCRIPT),
    file!("sources.js", SCRIPT),
    file!("status.js", SCRIPT),
    file!("tenant-health.js", SCRIPT),
    file!("tenants.js", SCRIPT),
    file!("times.js", SCRIPT),
    file!("verification.js", SCRIPT),
];

/// Scripts, styles and data of this host alone.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self' data:; form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

pub(super) fn routes() -> Router {
    FILES
        .iter()
        .fold(Router::new(), |router, (path, kind, text)| {
            let headers: [(HeaderName, &str); 5] = [
                (header::CONTENT_TYPE, kind),
                (header::CONTENT_SECURITY_POLICY, POLICY),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
                (header::REFERRER_POLICY, "no-referrer"),
                (header::CACHE_CONTROL, "no-cache"),
            ];
            router.route(path, get(async move || (headers, *text).into_response()))
        })
}
