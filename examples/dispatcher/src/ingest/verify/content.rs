//! Rebuilds the content that a sender signed.

use std::borrow::Cow;

use aws_lc_rs::digest::{self, SHA256};
use dispatch_api::field::FieldValue;
use dispatch_api::plugin::Problems;

use super::Reason;
use super::options::RawVerify;
use crate::ingest::draft::{ComposeError, Draft};
use crate::ingest::request::{Request, Selector};
use crate::ingest::template::{Part, Template};

/// Bounds the memory and time for sorting a form that is not yet authenticated.
const MAX_FORM_FIELDS: usize = 10_000;

pub(super) struct Content {
    pub(super) template: Template,
    body_digest_param: Option<String>,
    url_any_port: bool,
    url_unescape: Option<String>,
}

impl Content {
    pub(super) fn read(raw: &RawVerify, problems: &mut Problems) -> Option<Self> {
        let template = Template::parse(raw.signed.as_deref().unwrap_or("{body}"))
            .filter(|template| !template.has(|part| matches!(part, Part::Signature)))
            .ok_or(
                "unknown placeholder; expected {body}, {ts}, {url}, {method}, {form}, \
                 {header:NAME}, {query:NAME} or {json:PATH}",
            );
        let content = Self {
            template: problems.ok_at("signed", template)?,
            body_digest_param: raw.body_digest_param.clone(),
            url_any_port: raw.url_any_port.unwrap_or(false),
            url_unescape: raw.url_unescape.clone(),
        };

        let reads_body = |part: &Part| {
            matches!(
                part,
                Part::Body | Part::Form | Part::Value(Selector::Body(_))
            )
        };
        if !content.template.has(reads_body) {
            let text =
                "must contain {body}, {form} or {json:PATH}, or anyone could change the body";
            problems.add("signed", text);
        }
        if content.body_digest_param.is_some() && !content.has_url() {
            let text = "requires {url} in `signed`, or anyone could change the digest";
            problems.add("body_digest_param", text);
        }
        Some(content)
    }

    pub(super) fn has_url(&self) -> bool {
        self.template.has(|part| matches!(part, Part::Url))
    }

    /// The spellings of the request's URL that the sender may have signed.
    pub(super) fn urls(&self, request: &Request<'_>) -> Vec<String> {
        let base = request.settings.public_url.as_deref().unwrap_or_default();
        let target = request.head.uri.path_and_query();
        let url = format!("{base}{}", target.map_or("", |target| target.as_str()));
        let mut urls = Vec::new();
        if self.url_any_port {
            urls.extend(toggle_port(&url));
        }
        if let Some(characters) = &self.url_unescape {
            urls.push(unescape(&url, characters));
        }
        urls.insert(0, url);
        urls.dedup();
        urls
    }

    /// Adds the digest by which the URL's signature covers a body that is not a form.
    pub(super) fn add_digest(
        &self,
        draft: &mut Draft<'_>,
        body: &[u8],
    ) -> Result<(), ComposeError> {
        match &self.body_digest_param {
            Some(name) if !draft.is_form() => {
                let digest = hex::encode(digest::digest(&SHA256, body));
                draft.set(&Selector::Query(name.clone()), digest)
            }
            _ => Ok(()),
        }
    }

    /// The signed content in pieces, so that the body is not copied.
    pub(super) fn build<'a>(
        &'a self,
        request: &'a Request<'_>,
        time: &'a str,
        url: &'a str,
    ) -> Result<Vec<Cow<'a, [u8]>>, Reason> {
        let digest = self
            .body_digest_param
            .as_ref()
            .and_then(|name| request.query(name));
        if let Some(digest) = &digest
            && !digest.eq_ignore_ascii_case(&hex::encode(digest::digest(&SHA256, request.body)))
        {
            return Err(Reason::NoMatch);
        }

        let piece = |part: &'a Part| match part {
            Part::Text(text) => Ok(text.as_bytes().into()),
            Part::Body => Ok(request.body.into()),
            Part::Method => Ok(request.head.method.as_str().as_bytes().into()),
            Part::Time => Ok(time.as_bytes().into()),
            Part::Url => Ok(url.as_bytes().into()),
            Part::Value(selector) => value(request, selector),
            Part::Form if digest.is_none() => sorted_form(request.body).map(Cow::Owned),
            Part::Form | Part::Signature => Ok(Cow::default()),
        };
        self.template.0.iter().map(piece).collect()
    }
}

fn value<'a>(request: &'a Request<'_>, selector: &Selector) -> Result<Cow<'a, [u8]>, Reason> {
    if let Selector::Header(name) = selector {
        let value = request.head.headers.get(name).ok_or(Reason::Missing)?;
        return Ok(value.as_bytes().into());
    }
    match request.text(selector) {
        Some(text) => Ok(text.into_owned().into_bytes().into()),
        // Senders sign an omitted field as empty text. An object must not pass for one.
        None if matches!(request.get(selector), FieldValue::Missing) => Ok(Cow::default()),
        None => Err(Reason::Malformed),
    }
}

fn sorted_form(body: &[u8]) -> Result<Vec<u8>, Reason> {
    let mut fields: Vec<_> = form_urlencoded::parse(body)
        .take(MAX_FORM_FIELDS + 1)
        .collect();
    if fields.len() > MAX_FORM_FIELDS {
        return Err(Reason::Malformed);
    }
    fields.sort_unstable();
    fields.dedup();
    let joined: String = fields
        .into_iter()
        .flat_map(|(name, value)| [name, value])
        .collect();
    Ok(joined.into_bytes())
}

/// Removes the port from a URL that has one, and adds the scheme's default to one that has none.
fn toggle_port(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_once('/')?;
    Some(match authority.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => format!("{scheme}://{host}/{path}"),
        _ if scheme == "https" => format!("{scheme}://{authority}:443/{path}"),
        _ => format!("{scheme}://{authority}:80/{path}"),
    })
}

fn unescape(url: &str, characters: &str) -> String {
    characters.chars().fold(url.to_owned(), |url, character| {
        let escape = format!("%{:02X}", u32::from(character));
        url.replace(&escape, &character.to_string())
    })
}
