//! A service whose source `shop` routes each event type to a different outcome.

use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::post;
use serde_json::{Value, json};

use crate::support::service::Service;
use crate::support::stores::store_url;
use crate::support::{self, Workplace};

pub(crate) struct Shop {
    pub(crate) service: Service,
    pub(crate) workplace: Workplace,
    client: reqwest::Client,
}

impl Shop {
    /// `more` continues the table `[admin]`.
    pub(crate) async fn start(more: &str) -> Self {
        let reject = async |body: String| {
            (
                StatusCode::UNPROCESSABLE_ENTITY,
                format!("\u{1b}[2Jcannot use {body}"),
            )
        };
        let throttle = (
            StatusCode::TOO_MANY_REQUESTS,
            [(header::RETRY_AFTER, "300")],
            "",
        );
        let mock = Router::new()
            .route("/ok", post(StatusCode::OK))
            .route("/fail", post(StatusCode::INTERNAL_SERVER_ERROR))
            .route("/throttle", post(throttle))
            .route("/reject", post(reject));
        let mock = dispatcher::listen(([127, 0, 0, 1], 0).into(), mock)
            .await
            .unwrap();
        let store = store_url();
        let workplace = Workplace::new(&format!(
            "http = {{ ip = '127.0.0.1', port = 0, public_url = 'https://hooks.example.com' }}
             store.url = '{store}'
             dispatch.retry.base_ms = 300000

             [sources.shop]
             verify.type = 'none'
             trust_url_tenant = true
             dedupe.json = 'id'
             event_type.json = 'type'
             sinks = [
                 {{ name = 'main', filter.event_type = 'paid' }},
                 {{ name = 'rejecting', filter.event_type.prefix = 'dead' }},
                 {{ name = 'failing', filter.event_type = 'blocked' }},
                 {{ name = 'throttling', filter.event_type = 'throttled' }},
             ]

             [sources.github]
             verify = {{ type = 'github', secret = 'mistyped' }}
             sinks = ['main']

             [sources.held]
             trust_url_tenant = true
             verify = {{ type = 'github', secret = 'mistyped' }}
             on_verify_failure = 'quarantine'
             sinks = ['main']

             [sinks]
             main = {{ kind = 'http', allow_private = true, url = 'http://{mock}/ok' }}
             rejecting = {{ kind = 'http', allow_private = true, url = 'http://{mock}/reject' }}
             failing = {{ kind = 'http', allow_private = true, url = 'http://{mock}/fail', ordered = true }}
             throttling = {{ kind = 'http', allow_private = true, url = 'http://{mock}/throttle' }}

             [admin]
             port = 0
             {more}"
        ));
        Self {
            service: Service::start(&workplace, &[]).await,
            workplace,
            client: support::client(),
        }
    }

    /// Sends an event to `/webhooks/{path}`, and returns the response.
    pub(crate) async fn send(&self, path: &str, event_type: &str, key: &str) -> Value {
        let body = json!({"id": key, "type": event_type, "note": format!("Order of {path}")});
        let request = self.client.post(self.service.url.replace("github", path));
        let request = request.header("x-origin-verify", "secret-of-the-proxy");
        let response = request.body(body.to_string()).send().await.unwrap();
        serde_json::from_str(&response.text().await.unwrap()).unwrap()
    }

    pub(crate) fn reload(&self, old: &str, new: &str) {
        let config = self.workplace.read("dispatcher.toml").replace(old, new);
        self.workplace.write("dispatcher.toml", &config);
        support::signal(&self.service.child, "-HUP");
    }
}
