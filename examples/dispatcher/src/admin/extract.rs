//! Typed extractors whose rejections name the field and the cause.
//!
//! Unknown parameters are rejected, because a misspelled filter would match everything.

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use utoipa::IntoParams;

use super::types::Filtered;
use crate::http::error::ApiError;

type Object = Map<String, Value>;

/// The parameters in the path.
pub(super) struct Path<T>(pub(super) T);

/// The parameters in the query string.
pub(super) struct Query<T>(pub(super) T);

/// Like [`Query`], but ignores unknown parameters.
pub(super) struct LenientQuery<T>(pub(super) T);

/// The parameters in the query string and the JSON body together, so that no part of a destructive
/// request's filter is ignored.
pub(super) struct QueryAndBody<T>(pub(super) T);

/// Like [`Query`], for a route without a body. A `dry_run` in a body still counts, because ignoring
/// it would apply the change.
pub(super) struct QueryAndDryRun<T>(pub(super) T);

/// A JSON object of any content type. An empty body is an empty object.
pub(super) struct JsonBody<T>(pub(super) T);

/// A set of named parameters.
pub(super) trait Parameters: Sized {
    fn names() -> Vec<String>;

    /// Ignores other names.
    fn read(fields: &Object) -> Result<Self, ApiError>;

    fn read_strictly(fields: &Object) -> Result<Self, ApiError> {
        let names = Self::names();
        let mut fields = fields.clone();
        // Responses call it `tenant_id`.
        if !fields.contains_key("tenant")
            && names.iter().any(|name| name == "tenant")
            && let Some(tenant) = fields.remove("tenant_id")
        {
            fields.insert("tenant".to_owned(), tenant);
        }

        if let Some(unknown) = fields.keys().find(|name| !names.contains(name)) {
            let message = format!("no such field; expected {}", names.join(", "));
            return Err(ApiError::field(unknown, &message));
        }
        // PostgreSQL would report this as a failed query.
        let has_nul = |value: &Value| value.as_str().is_some_and(|text| text.contains('\0'));
        if let Some((name, _)) = fields.iter().find(|(_, value)| has_nul(value)) {
            return Err(ApiError::field(name, "contains a NUL character"));
        }

        Self::read(&fields)
    }
}

impl<T: DeserializeOwned + IntoParams> Parameters for T {
    fn names() -> Vec<String> {
        let parameters = T::into_params(|| None).into_iter();
        parameters.map(|parameter| parameter.name).collect()
    }

    fn read(fields: &Object) -> Result<Self, ApiError> {
        deserialize(fields)
    }
}

/// Reads each half separately: `#[serde(flatten)]` would lose the path of an error.
impl<F: Parameters, O: Parameters> Parameters for Filtered<F, O> {
    fn names() -> Vec<String> {
        [F::names(), O::names()].concat()
    }

    fn read(fields: &Object) -> Result<Self, ApiError> {
        Ok(Self {
            options: O::read(fields)?,
            filter: F::read(fields)?,
        })
    }
}

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        match axum::extract::Path::from_request_parts(parts, state).await {
            Ok(path) if !parts.uri.path().contains("%00") => Ok(Self(path.0)),
            _ => Err(ApiError::bad_request("invalid_path")
                .with_message("expected UTF-8 without NUL characters")),
        }
    }
}

impl<S: Sync, T: Parameters> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        T::read_strictly(&query_fields(&parts.uri)).map(Self)
    }
}

impl<S: Sync, T: Parameters> FromRequestParts<S> for LenientQuery<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let (mut fields, names) = (query_fields(&parts.uri), T::names());
        fields.retain(|name, _| names.contains(name) || name == "tenant_id");
        T::read_strictly(&fields).map(Self)
    }
}

impl<S: Sync, T: Parameters> FromRequest<S> for QueryAndBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        Fields::from_request(request, &()).await?.parse().map(Self)
    }
}

impl<S: Sync, T: Parameters> FromRequest<S> for QueryAndDryRun<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let mut fields = Fields(query_fields(request.uri()));
        let mut body = body_fields(request).await.unwrap_or_default();
        body.retain(|name, _| name == "dry_run");
        fields.add_body(body)?;
        fields.parse().map(Self)
    }
}

/// [`QueryAndBody`] before it is parsed, for a request whose type depends on one of its fields.
pub(super) struct Fields(Object);

impl Fields {
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    pub(super) fn parse<T: Parameters>(&self) -> Result<T, ApiError> {
        T::read_strictly(&self.0)
    }

    fn add_body(&mut self, body: Object) -> Result<(), ApiError> {
        for (name, value) in body {
            if self.0.contains_key(&name) {
                let message = "given in both the query and the body";
                return Err(ApiError::field(&name, message));
            }
            self.0.insert(name, value);
        }
        Ok(())
    }
}

impl<S: Sync> FromRequest<S> for Fields {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let mut fields = Self(query_fields(request.uri()));
        fields.add_body(body_fields(request).await?)?;
        Ok(fields)
    }
}

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        deserialize(&body_fields(request).await?).map(Self)
    }
}

fn query_fields(uri: &Uri) -> Object {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
        .map(|(name, value)| (name.into_owned(), Value::from(value)))
        .collect()
}

async fn body_fields(request: Request) -> Result<Object, ApiError> {
    let body = Bytes::from_request(request, &()).await;
    let body = body.map_err(|rejection| match rejection.status() {
        status @ StatusCode::PAYLOAD_TOO_LARGE => ApiError::new(status, "payload_too_large"),
        _ => ApiError::bad_request("body_read_failed"),
    })?;
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body);
    if matches!(body.trim_ascii(), b"" | b"null") {
        return Ok(Object::new());
    }
    // Unlike a type error, a syntax error never quotes the input, which may hold a secret.
    let message = match serde_json::from_slice(body) {
        Ok(Value::Object(fields)) => return Ok(fields),
        Ok(_) => "expected a JSON object".to_owned(),
        Err(error) => format!("expected a JSON object: {error}"),
    };
    Err(ApiError::field("", &message))
}

fn deserialize<T: DeserializeOwned>(fields: &Object) -> Result<T, ApiError> {
    serde_path_to_error::deserialize(fields).map_err(|error| {
        let path = error.path().to_string();
        ApiError::field(path.trim_start_matches('.'), &error.inner().to_string())
    })
}
