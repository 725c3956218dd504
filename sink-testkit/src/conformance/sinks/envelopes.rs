//! Labelled test envelopes, which a sink must either deliver unchanged or reject.

use std::sync::Arc;

use dispatch_api::claim::ClaimRef;
use dispatch_api::message::{HeaderField, HeaderForwarding, Origin, Redelivery, Verification};
use dispatch_api::{DeliveryContext, Envelope};

use super::repeats::later_attempt;
use crate::conformance::Capability;
use crate::conformance::context::Context;
use crate::conformance::producer::contexts::{CLAIM, CallContext, INLINE_MAX};

/// A test delivery, with the label that identifies it in a failure.
pub(super) struct Delivery {
    pub(super) label: String,
    pub(super) envelope: Envelope,
    pub(super) ctx: DeliveryContext,
    pub(super) fits: Fits,
    /// The declaration with which a sink may reject this delivery, if there is one.
    pub(super) excuse: Option<&'static str>,
}

/// Whether the destination can store a delivery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fits {
    /// The delivery must arrive unchanged.
    Yes,
    /// The delivery must be rejected permanently, not altered to fit.
    No,
    /// The delivery may arrive unchanged or be rejected permanently.
    Perhaps,
}

const CONTROLS: Option<&str> = Some("Capability::RefusesControlCharacters");
const BOUNDED_KEY: Option<&str> = Some("Capability::BoundedKey");
const ASCII_ONLY: Option<&str> = Some("carries_text_beyond_ascii = false");

fn fits_if(is_accepted: bool) -> Fits {
    if is_accepted { Fits::Yes } else { Fits::No }
}

/// Returns whether a hook with control characters in its event id must arrive. A sink that never
/// sends control characters may either reject the hook or omit the affected attributes.
fn with_controls_in_event_id(context: &Context<'_>) -> Fits {
    let has = |capability| context.profile.has(capability);
    match has(Capability::RefusesControlCharacters) && !has(Capability::OmitsInvalidEventId) {
        true => Fits::Perhaps,
        false => Fits::Yes,
    }
}

const BODIES: &[(&str, &[u8])] = &[
    ("an empty body", b""),
    ("zero bytes", b"\0a\0b\0"),
    ("control characters", b"\x01\x08\x0b\x0c\x1b\x1f\x7f"),
    ("invalid UTF-8", b"\xff\xfe\xfd"),
    ("truncated UTF-8", b"a\xe2\x82"),
    ("an overlong slash", b"\xc0\xaf"),
    ("a surrogate in UTF-8", b"\xed\xa0\x80"),
    ("a body of 1 byte", b"\xfb"),
    ("a body of 2 bytes", b"\xfb\xfb"),
    ("a body of 3 bytes", b"\xfb\xfb\xfb"),
    ("a composed character", "caf\u{e9}".as_bytes()),
    ("a decomposed character", "cafe\u{301}".as_bytes()),
    ("a byte order mark", "\u{feff}{}".as_bytes()),
    ("U+FFFE and U+1FFFE", "x\u{fffe}y\u{1fffe}".as_bytes()),
    ("the escape of half a pair", br#"{"name":"\ud800"}"#),
    ("truncated JSON", br#"{"name":"#),
    ("keys out of order, and twice", br#"{"z":1,"a":2,"a":3}"#),
    (
        "numbers of several notations",
        b"[1.0,1e3,-0,12345678901234567890]",
    ),
    (
        "JSON with spaces and an escaped slash",
        br#"{ "url" : "https:\/\/harbor" }"#,
    ),
    ("a base64 text", b"aGVsbG8gaGFyYm9y"),
    (
        "a notification",
        br#"{"Type":"Notification","Message":"{}"}"#,
    ),
    ("line ends and spaces around", b" \t a\r\nb\r \n"),
    ("a final CR LF", b"a\r\n"),
    ("nothing but white space", b" \r\n\t"),
    ("one of two equal bodies", b"the same"),
    ("the other of two equal bodies", b"the same"),
];

const HEADERS: &[(&str, &[(&str, &str)])] = &[
    ("no headers", &[]),
    ("an empty value", &[("X-Empty", ""), ("X-B", "2")]),
    ("headers out of order", &[("X-C", "1"), ("X-A", "2")]),
    (
        "a repeated name",
        &[("X-A", "b"), ("X-B", "1"), ("X-A", "a")],
    ),
    (
        "one name in two forms",
        &[("X-Mixed", "1"), ("x-mixed", "2")],
    ),
    (
        "a value with a line break",
        &[("X-A", "a\r\nX-Injected: 1")],
    ),
    ("a name with a line break", &[("X-A\r\nX-Injected", "1")]),
    (
        "invalid header names",
        &[("X Bad", "1"), ("X-Bad:", "1"), ("", "1")],
    ),
    ("headers with reserved names", RESERVED),
    ("blocked headers", BLOCKED),
];

const RESERVED: &[(&str, &str)] = &[
    ("id", "forged"),
    ("tenant_id", "forged"),
    ("ankusa_id", "forged"),
    ("ankusa_tenant_id", "forged"),
    ("content_type", "forged"),
    ("traceparent", "forged"),
    ("Nats-Msg-Id", "forged"),
    ("AWSTraceHeader", "forged"),
    ("MessageGroupId", "forged"),
];

const BLOCKED: &[(&str, &str)] = &[
    ("Authorization", "Bearer canary"),
    ("Proxy-Authorization", "Basic canary"),
    ("Cookie", "session=canary"),
    ("X-Api-Key", "canary"),
    ("X-Gitlab-Token", "canary"),
    ("Host", "harbor.example"),
    ("Connection", "close"),
    ("Transfer-Encoding", "chunked"),
    ("Content-Length", "2"),
    ("Content-Type", "text/plain"),
    ("X-Harbor", "1"),
];

fn fields(pairs: &[(&str, &str)]) -> Vec<HeaderField> {
    let fields = |(name, value): &(&str, &str)| HeaderField::new(*name, *value);
    pairs.iter().map(fields).collect()
}

/// Creates a first-attempt delivery that must arrive unchanged.
pub(super) fn delivery(context: &Context<'_>, label: &str, envelope: Envelope) -> Delivery {
    Delivery {
        label: label.to_owned(),
        envelope,
        ctx: context.first_attempt(),
        fits: Fits::Yes,
        excuse: None,
    }
}

/// Returns deliveries whose fields, except for the body, are ASCII.
pub(super) fn ascii_deliveries(context: &Context<'_>) -> Vec<Delivery> {
    let bodies = BODIES.iter();
    let mut all: Vec<Delivery> = bodies
        .map(|(label, body)| delivery(context, label, context.envelope_of(*body)))
        .collect();
    all.extend(HEADERS.iter().map(|(label, pairs)| {
        let envelope = context.envelope().with_headers(fields(pairs));
        delivery(context, label, envelope)
    }));
    all.extend(field_deliveries(context));
    all.extend(context_deliveries(context));
    all.extend(boundary_deliveries(context));
    all.extend(
        CallContext::ALL
            .into_iter()
            .flat_map(|call| attribute_limit_deliveries(context, call)),
    );
    all
}

/// Returns two deliveries: one with the most attributes that a message can have, and one with a
/// control character in an attribute.
fn attribute_limit_deliveries(context: &Context<'_>, call: CallContext) -> [Delivery; 2] {
    const MAX_ATTRIBUTES: usize = 10;
    let profile = context.profile;
    let keyed = |key| {
        context
            .envelope_of(vec![b'x'; INLINE_MAX + 1])
            .with_dedupe_key(key)
    };
    let copy = Redelivery::new(std::num::NonZeroU32::MIN.saturating_add(1));
    [
        Delivery {
            label: format!("{}: the most attributes", call.name),
            envelope: keyed("mv-88").with_event_type("ship.docked"),
            ctx: call
                .checked_in()
                .with_replay_id("rp-1")
                .with_redelivery(copy),
            fits: match profile.guarantees.max_attributes {
                Some(..MAX_ATTRIBUTES) => Fits::Perhaps,
                _ => Fits::Yes,
            },
            excuse: Some("Guarantees::max_attributes"),
        },
        Delivery {
            label: format!("{}: a control character in metadata", call.name),
            envelope: keyed("a\u{1}b"),
            ctx: call.checked_in(),
            fits: with_controls_in_event_id(context),
            excuse: CONTROLS,
        },
    ]
}

fn field_deliveries(context: &Context<'_>) -> Vec<Delivery> {
    const PARENT: &str = "00-7a1c9d2e54b84f0aa3c6e1d07f92b358-c41e07a95d3b6f28-01";
    let plain = || context.envelope();
    let from = |tenant, source| {
        context
            .envelope_from(tenant, source, "{}")
            .with_dedupe_key("mv-88")
    };
    let keyed = |key: &str| context.envelope().with_dedupe_key(key);
    let typed = |content_type: &str| context.envelope().with_content_type(content_type);
    let at = |time| Envelope::new(context.envelope_id(), "harbor", time, "{}");
    let verified = |status: &str, flagged| {
        let verification = Verification::new(status, flagged);
        context.envelope().with_verification(verification)
    };
    let many = (0..60).map(|number| {
        let value = "v".repeat(number % 17 + context.random(5));
        HeaderField::new(format!("X-Number-{number}"), value)
    });
    let every_byte: Vec<u8> = (0..=255).collect();
    let random = context.random_bytes(3_000);
    let state = Some("yard=t61,other=x@y".to_owned());

    [
        ("every byte value", context.envelope_of(every_byte)),
        ("random bytes", context.envelope_of(random)),
        ("sixty headers", plain().with_headers(many)),
        ("no tenant", from(None, "harbor")),
        ("the empty tenant", from(Some(""), "harbor")),
        ("another tenant", from(Some("quay-8"), "harbor")),
        ("another source", from(Some("quay-7"), "depot")),
        ("a tenant with marks", from(Some("quay/7.*>%#"), "harbor")),
        ("a time before 1970", at(-1)),
        ("the last time", at(i64::MAX)),
        ("the first time", at(i64::MIN)),
        ("a key with colons and spaces", keyed(" x:y:z ")),
        ("a key with quotes", keyed(r#"{"a":"b\c"}"#)),
        ("an empty key", keyed("")),
        ("a long key", keyed(&"k".repeat(300))),
        ("an event type", plain().with_event_type("ship.docked")),
        (
            "an event type with a line break",
            plain().with_event_type("a\r\nb"),
        ),
        ("a traced hook", plain().with_trace(PARENT, state)),
        ("an odd parent", plain().with_trace("not a parent", None)),
        ("a verified hook", verified("ok", false)),
        ("a flagged hook", verified("failed", true)),
        ("an unknown verification status", verified("pending", false)),
        ("a type with parameters", typed("Text/Plain; Charset=\"x\"")),
        ("a plain type", typed("text/plain")),
        ("an empty type", typed("")),
    ]
    .map(|(label, envelope)| delivery(context, label, envelope))
    .into()
}

/// Returns deliveries with different `DeliveryContext`s. The values of one context must not leak
/// into another delivery's message.
fn context_deliveries(context: &Context<'_>) -> Vec<Delivery> {
    let plain = || context.first_attempt();
    let from = |region: Option<&str>| {
        let region = region.map(str::to_owned);
        plain().with_origin(Origin::new("yard-eu-2", region))
    };
    let forwarding = |names: &[&str]| {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        plain().with_forward_headers(Arc::new(HeaderForwarding::Only(names)))
    };
    let replay = |id| plain().with_replay_id(id);
    let copy = Redelivery::new(std::num::NonZeroU32::MIN.saturating_add(1));
    let signature = "Qx_-7".repeat(8) + "QQQ";
    let signed = CLAIM.replace("v1", "v2") + ":1798761600:" + &signature;
    let sized = |bytes| context.envelope_of(vec![b'x'; bytes]);
    let blocked = context.envelope().with_headers(fields(BLOCKED));
    let blocked_names: Vec<&str> = BLOCKED.iter().map(|(name, _)| *name).collect();
    let original = context.envelope().with_dedupe_key("mv-88");
    let again = || original.clone();
    let any = || context.envelope();

    [
        ("an original", again(), plain()),
        ("a replay", again(), replay("rp-1")),
        ("another replay", again(), replay("rp-2")),
        ("a copy for a retry", again(), plain().with_redelivery(copy)),
        ("an instance of a region", any(), from(Some("eu-north-1"))),
        ("an instance", any(), from(None)),
        ("no instance", any(), plain()),
        (
            "a list of one header",
            any(),
            forwarding(&["x-HARBOR-event"]),
        ),
        ("an empty list of headers", any(), forwarding(&[])),
        (
            "a list of blocked headers",
            blocked,
            forwarding(&blocked_names),
        ),
        ("a third attempt", any(), later_attempt()),
        ("a direct delivery", any(), DeliveryContext::direct()),
        (
            "the largest inline body",
            sized(INLINE_MAX),
            claimed(context, CLAIM),
        ),
        (
            "a claimed body",
            sized(INLINE_MAX + 1),
            claimed(context, CLAIM),
        ),
        (
            "a signed claim",
            sized(2 * INLINE_MAX),
            claimed(context, &signed),
        ),
        (
            "a large body without a claim",
            sized(2 * INLINE_MAX),
            plain(),
        ),
    ]
    .map(|(label, envelope, ctx)| Delivery {
        ctx,
        ..delivery(context, label, envelope)
    })
    .into()
}

/// Returns the context of a first attempt whose body is already checked in under `claim`.
pub(super) fn claimed(context: &Context<'_>, claim: &str) -> DeliveryContext {
    let claim: ClaimRef = claim.parse().expect("the reference is well formed");
    context.first_attempt().with_claim(claim)
}

/// Returns deliveries whose metadata or key some destinations cannot store.
fn boundary_deliveries(context: &Context<'_>) -> Vec<Delivery> {
    let with_controls = with_controls_in_event_id(context);
    let takes_line_break = match context.profile.has(Capability::OmitsInvalidEventId) {
        true => Fits::Yes,
        false => Fits::Perhaps,
    };
    let takes_any_key = !context.profile.has(Capability::BoundedKey);
    let keyed = |key| context.envelope().with_dedupe_key(key);
    let from = |tenant| context.envelope_from(Some(tenant), "harbor", "{}");
    // The second length exceeds the key limit of every broker that has one.
    let (long, longer) = ("a".repeat(1_000), "a".repeat(4_000));
    let long = if takes_any_key { long } else { longer };
    let forged = keyed("a\r\nankusa_tenant_id: forged");

    [
        (
            "U+0001 in metadata",
            keyed("a\u{1}b"),
            with_controls,
            CONTROLS,
        ),
        (
            "U+001F in metadata",
            keyed("\u{1f}"),
            with_controls,
            CONTROLS,
        ),
        ("a line break in metadata", forged, takes_line_break, None),
        (
            "a tenant of two words",
            from("two words"),
            fits_if(takes_any_key),
            BOUNDED_KEY,
        ),
        (
            "a long tenant",
            from(&long),
            fits_if(takes_any_key),
            BOUNDED_KEY,
        ),
    ]
    .map(|(label, envelope, fits, excuse)| Delivery {
        fits,
        excuse,
        ..delivery(context, label, envelope)
    })
    .into()
}

/// Returns deliveries with non-ASCII or unusual text in fields other than the body.
pub(super) fn non_ascii_deliveries(context: &Context<'_>) -> Vec<Delivery> {
    let takes_text = context.profile.has(Capability::TextBeyondAscii);
    let takes_any_key = !context.profile.has(Capability::BoundedKey);
    let with = |fields: Vec<HeaderField>| context.envelope().with_headers(fields);
    let keyed = |key: &str| context.envelope().with_dedupe_key(key);
    let from = |tenant, source| context.envelope_from(tenant, source, "x");
    let texts = [
        ("X-Harbor", "Sm\u{f6}gen \u{20ac} \u{1f30a}"),
        ("X-None", "x\u{fffe}y\u{ffff}"),
    ];
    let octets = vec![HeaderField::from_bytes("X-Octets", b"caf\xe9 \xff")];
    let odd_type = context.envelope().with_content_type("\r\n\u{fffe}");
    let odd_path = context.envelope().with_request("", "/\u{0}\u{d7ff}");
    let scripts = keyed("schl\u{fc}ssel \u{20ac} \u{1f30a}");
    let tenant = from(Some("na\u{ef}ve"), "harbor");

    let certain = [
        ("headers of several scripts", with(fields(&texts))),
        ("a header that is not UTF-8", with(octets)),
    ]
    .map(|(label, envelope)| delivery(context, label, envelope));

    let tenant_excuse = Some("Capability::BoundedKey or carries_text_beyond_ascii = false");
    let declared = [
        ("a key of several scripts", scripts, takes_text, ASCII_ONLY),
        (
            "a tenant beyond ASCII",
            tenant,
            takes_text && takes_any_key,
            tenant_excuse,
        ),
    ]
    .map(|(label, envelope, is_accepted, excuse)| Delivery {
        fits: fits_if(is_accepted),
        excuse,
        ..delivery(context, label, envelope)
    });

    let optional = [
        ("an empty source", from(None, "")),
        ("a source of zero", from(Some(""), "\0")),
        ("an odd source", from(Some("\u{ffff}"), "\u{1f6a2} \n")),
        ("an odd content type", odd_type),
        ("an odd key", keyed("\u{7f}\u{85}")),
        ("an odd path", odd_path),
    ]
    .map(|(label, envelope)| Delivery {
        fits: Fits::Perhaps,
        ..delivery(context, label, envelope)
    });

    certain
        .into_iter()
        .chain(declared)
        .chain(optional)
        .collect()
}
