//! Validates, measures and encodes one message, without network access.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dispatch_api::message::{Format, Message, push_json_string};
use dispatch_api::{DeliveryContext, Envelope, SinkError};
use tracing::Span;

use super::attributes::{self, Attributes, DATA_TYPE};
use super::deduplication;
use super::revocation::Access;
use crate::client::Client;
use crate::options::attributes::first_rejected;
use crate::options::group_id::{InvalidId, check_id, id_of_key};
use crate::options::{SinkConfig, whole_seconds};
use crate::wire::TRACE_HEADER;
use crate::wire::digest::{self, Md5Hex};

/// The longest delay that SQS allows.
const MAX_DELAY: Duration = Duration::from_secs(900);

/// The largest message that SQS allows.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The remedy for a plain message that is too large. `SqsQueue` has no option that would help.
pub(super) const SEND_LESS: &str = "split the payload, or store it elsewhere and send a reference";

/// The fields of a message, validated against the SQS rules that can be checked locally.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct MessageFields<'a> {
    /// The message's JSON text, or the hook's body in the raw format.
    pub(crate) body: &'a str,
    /// `body`, encoded as a JSON string.
    pub(crate) quoted_body: &'a str,
    /// The attributes' names and values. No value is empty.
    pub(crate) attributes: Attributes<'a>,
    /// The system attribute `AWSTraceHeader`.
    pub(crate) trace_header: Option<&'a str>,
    /// Required on a FIFO queue, and optional on a standard queue.
    pub(crate) group_id: Option<String>,
    /// Set only on a FIFO queue.
    pub(crate) deduplication_id: Option<String>,
    /// Set only on a standard queue.
    pub(crate) delay_seconds: Option<u64>,
    /// The size in bytes, as SQS counts it.
    pub(crate) size: usize,
}

/// Validates the message of a delivery, and calls `read` with its fields.
///
/// # Errors
///
/// Returns a `Permanent` error if SQS would reject the message.
pub(crate) fn with_fields<T>(
    config: &SinkConfig,
    envelope: &Envelope,
    ctx: &DeliveryContext,
    read: impl FnOnce(MessageFields<'_>) -> T,
) -> Result<T, SinkError> {
    let message = match config.format {
        Format::Raw if config.is_plain => None,
        Format::Raw => Some(Message::for_raw_delivery(envelope, ctx)),
        _ => Some(Message::for_delivery(
            envelope,
            ctx,
            config.inline_max_bytes,
        )),
    };

    with_buffer(|buffer| {
        let body = match &message {
            Some(message) if config.format != Format::Raw => {
                message.encode_quoted_into(&mut buffer.text, &mut buffer.quoted);
                &*buffer.text
            }
            _ => {
                let text = raw_text(config, envelope.body())?;
                push_json_string(&mut buffer.quoted, text);
                text
            }
        };

        let standard = match &message {
            Some(message) => message.attributes(),
            None => attributes::trace_context(envelope, ctx.attributes()),
        };
        let attributes = attributes::select(config, body, standard, ctx.attributes())?;

        // SQS does not count the group id and the deduplication id.
        let size = body.len() + attributes::total_size(&attributes);
        if size > config.max_message_bytes {
            return Err(too_large(config, size));
        }

        let group_id = group_id(config, envelope, ctx);
        if let Some(group_id) = &group_id {
            check_id(group_id).map_err(|fault| invalid_group_id(config, fault))?;
        }

        // Only a delay of zero gets here for a FIFO queue, which has no delays per message.
        let delay = ctx.delay().filter(|_| !config.queue.is_fifo());
        Ok(read(MessageFields {
            body,
            quoted_body: &buffer.quoted,
            attributes,
            trace_header: attributes::trace_header(config, ctx.attributes()),
            group_id,
            deduplication_id: deduplication::id(config, envelope, ctx)?,
            delay_seconds: delay.map(delay_seconds).transpose()?,
            size,
        }))
    })
}

/// Returns the message group of a delivery, without validating it.
pub(super) fn group_id(
    config: &SinkConfig,
    envelope: &Envelope,
    ctx: &DeliveryContext,
) -> Option<String> {
    if let Some(group) = ctx.group() {
        return Some(group.to_owned());
    }
    let is_fifo = config.queue.is_fifo();
    match (ctx.ordering_key(), &config.group) {
        // On a FIFO queue the group must be the dispatcher's ordering key. On a standard queue a
        // configured group takes precedence, because it identifies the tenant for fair queuing.
        (Some(key), group) if is_fifo || group.is_none() => Some(id_of_key(key)),
        // A standard queue needs no group, and rejects an empty one.
        (_, Some(group)) => Some(group.id_of(envelope)).filter(|id| is_fifo || !id.is_empty()),
        (_, None) => None,
    }
}

/// A message in request form, with the digests that the response must match.
///
/// The caller's task encodes and hashes it, so the batcher only copies bytes into the request.
#[derive(Clone)]
pub(crate) struct EncodedMessage {
    /// The members of the message's JSON object, without braces.
    pub(crate) members: String,
    pub(crate) body_md5: Md5Hex,
    pub(crate) attributes_md5: Option<Md5Hex>,
    pub(crate) has_deduplication_id: bool,
    /// The size in bytes, as SQS counts it.
    pub(crate) size: usize,
    /// The host's attempt number, counted from 1.
    pub(crate) attempt: NonZeroU32,
    /// Whether a throttle gives it the same backoff as its batch, so that the retry is a batch too.
    pub(crate) shares_jitter: bool,
    pub(crate) is_plain: bool,
    pub(crate) sink: Arc<SendingSink>,
    /// The caller's span, if this is a direct delivery that waits in the batcher.
    pub(crate) direct_caller: Option<Box<Span>>,
}

impl EncodedMessage {
    pub(crate) fn new(
        fields: &MessageFields<'_>,
        attempt: NonZeroU32,
        sink: &Arc<SendingSink>,
    ) -> Self {
        let attributes = fields.attributes.iter();
        let hashed = attributes.map(|(name, value)| (*name, DATA_TYPE, value.as_bytes()));
        Self {
            members: members(fields),
            body_md5: digest::body_md5(fields.body),
            attributes_md5: digest::attributes_md5(hashed),
            has_deduplication_id: fields.deduplication_id.is_some(),
            size: fields.size,
            attempt,
            shares_jitter: false,
            is_plain: false,
            sink: Arc::clone(sink),
            direct_caller: None,
        }
    }

    /// Returns whether one request can carry both messages. SQS rejects a whole request if one
    /// entry lacks a deduplication id that the queue needs.
    pub(crate) fn can_share_request(&self, other: &Self) -> bool {
        self.has_deduplication_id == other.has_deduplication_id
            && self.sink.can_share_request(&other.sink)
    }
}

impl fmt::Debug for EncodedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncodedMessage")
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}

/// The client and timeout of a sink. Each message refers to them, because sinks share batchers.
#[derive(Debug)]
pub(crate) struct SendingSink {
    pub(crate) client: Client,
    pub(crate) timeout: Duration,
    /// Set when a drain times out. The sink's queued messages then fail without being sent.
    pub(crate) is_withdrawn: AtomicBool,
    pub(crate) access: Access,
}

impl SendingSink {
    pub(crate) fn new(client: Client, timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            client,
            timeout,
            is_withdrawn: AtomicBool::new(false),
            access: Access::default(),
        })
    }

    /// Returns whether one request can carry messages of both sinks.
    pub(crate) fn can_share_request(self: &Arc<Self>, other: &Arc<Self>) -> bool {
        Arc::ptr_eq(self, other) || self.client.identity() == other.client.identity()
    }
}

/// A message's text, both plain and encoded as a JSON string.
#[derive(Default)]
struct EncodeBuffer {
    text: String,
    quoted: String,
}

thread_local! {
    static BUFFER: RefCell<EncodeBuffer> = const {
        RefCell::new(EncodeBuffer { text: String::new(), quoted: String::new() })
    };
}

/// Clears this thread's buffer and calls `write` with it.
///
/// Reusing the buffer avoids temporary allocations, which would fragment the heap between queued
/// messages.
fn with_buffer<T>(write: impl FnOnce(&mut EncodeBuffer) -> T) -> T {
    /// The largest capacity that a thread retains. Larger messages are rare.
    const MAX_KEPT: usize = 256 * 1_024;
    BUFFER.with(|buffer| match buffer.try_borrow_mut() {
        Ok(mut buffer) => {
            buffer.text.clear();
            buffer.quoted.clear();
            let written = write(&mut buffer);
            if buffer.quoted.capacity() > MAX_KEPT {
                *buffer = EncodeBuffer::default();
            }
            written
        }
        // The call is reentrant: a message group closure is validating another message.
        Err(_) => write(&mut EncodeBuffer::default()),
    })
}

/// Encodes the members of a message's JSON object, without braces.
fn members(fields: &MessageFields<'_>) -> String {
    // Sized for a typical message and not the worst case, because many are queued at once.
    const MEMBER_FRAME: usize = 44;
    let attributes = (fields.attributes.iter()).map(|(name, value)| name.len() + value.len());
    let ids = fields.group_id.iter().chain(&fields.deduplication_id);
    let lengths = attributes
        .chain(ids.map(String::len))
        .chain([fields.quoted_body.len()]);
    let mut out = String::with_capacity(lengths.map(|length| length + MEMBER_FRAME).sum());

    out.push_str("\"MessageBody\":");
    out.push_str(fields.quoted_body);

    push_attributes(&mut out, "MessageAttributes", &fields.attributes);
    let system = fields.trace_header.map(|it| (TRACE_HEADER, it.into()));
    push_attributes(&mut out, "MessageSystemAttributes", system.as_slice());

    if let Some(seconds) = fields.delay_seconds {
        out.push_str(",\"DelaySeconds\":");
        out.push_str(&seconds.to_string());
    }
    if let Some(id) = &fields.deduplication_id {
        out.push_str(",\"MessageDeduplicationId\":");
        push_json_string(&mut out, id);
    }
    if let Some(id) = &fields.group_id {
        out.push_str(",\"MessageGroupId\":");
        push_json_string(&mut out, id);
    }
    out
}

fn push_attributes(out: &mut String, member: &str, attributes: &[(&str, Cow<'_, str>)]) {
    // SQS rejects an empty object.
    if attributes.is_empty() {
        return;
    }

    out.extend([",\"", member, "\":{"]);
    for (index, (name, value)) in attributes.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        // A valid name needs no escaping.
        out.push('"');
        out.push_str(name);
        out.push_str("\":{\"DataType\":\"");
        out.push_str(DATA_TYPE);
        out.push_str("\",\"StringValue\":");
        push_json_string(out, value);
        out.push('}');
    }
    out.push('}');
}

/// Converts a hook's body to an SQS message body, which must be non-empty text.
fn raw_text<'a>(config: &SinkConfig, body: &'a [u8]) -> Result<&'a str, SinkError> {
    let rejected = |code, cause: &str| {
        let remedy = match config.is_plain {
            true => "encode it as text, such as JSON",
            false => "use format = \"message\", or in Rust `with_format(Format::Message)`",
        };
        let text = format!("SQS cannot carry this raw body: {cause}; {remedy}");
        SinkError::permanent(code, text)
    };

    let text =
        str::from_utf8(body).map_err(|_| rejected("InvalidCharacters", "it is not UTF-8"))?;
    if text.is_empty() {
        return Err(rejected("EmptyBody", "it is empty"));
    }
    if let Some(character) = first_rejected(text) {
        let cause = format!("it contains U+{:04X}", u32::from(character));
        return Err(rejected("InvalidCharacters", &cause));
    }
    Ok(text)
}

fn delay_seconds(delay: Duration) -> Result<u64, SinkError> {
    if delay > MAX_DELAY {
        let text = format!("the delay of {delay:?} exceeds the 15 minutes that SQS allows");
        return Err(SinkError::permanent("InvalidDelay", text));
    }
    Ok(whole_seconds(delay).as_secs())
}

fn too_large(config: &SinkConfig, size: usize) -> SinkError {
    let max = config.max_message_bytes;
    let remedy = match config.is_plain {
        true if max < MAX_MESSAGE_BYTES => "raise max_message_bytes if the queue allows it",
        true => SEND_LESS,
        false => {
            "raise max_message_bytes if the queue allows it, or use a claim check (not with the \
             raw format)"
        }
    };
    let text = format!(
        "the message of {size} bytes, including attributes, exceeds the maximum of {max}: {remedy}"
    );
    SinkError::permanent("MessageTooLarge", text)
}

fn invalid_group_id(config: &SinkConfig, fault: InvalidId) -> SinkError {
    let remedy = match config.is_plain {
        true => "give the message a group",
        false => "set message_group_id, or give the message a group",
    };
    let text = format!(
        "invalid message group id: {fault}; {remedy} (the default group consists of the tenant and \
         source)"
    );
    SinkError::permanent("InvalidGroupId", text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::SinkOptions;
    use crate::send::batch::tests::nowhere;
    use crate::wire;
    use dispatch_api::message::{EnvelopeId, HeaderField};
    use dispatch_api::plugin::{HostServices, Problems};
    use proptest::prelude::*;
    use serde_json::{Value, json};

    const ID: &str = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
    const STANDARD: &str = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks";
    const FIFO: &str = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks.fifo";

    fn config(queue_url: &str, group: &str) -> SinkConfig {
        let options = SinkOptions {
            message_group_id: Some(group.to_owned()),
            ..SinkOptions::new(queue_url, "us-east-1")
        };
        options
            .check(&HostServices::new(), Problems::new())
            .unwrap()
    }

    fn envelope() -> Envelope {
        Envelope::new(ID.parse().unwrap(), "harbor", 1_767_225_600_123, "{}").with_tenant("quay-7")
    }

    fn direct() -> DeliveryContext {
        DeliveryContext::direct()
    }

    fn fields() -> MessageFields<'static> {
        MessageFields {
            body: r#"{"v":1,"x":"✓"}"#,
            quoted_body: r#""{\"v\":1,\"x\":\"✓\"}""#,
            attributes: vec![
                ("ankusa_id", Cow::Borrowed("i-1")),
                ("ankusa_dedupe_key", Cow::Borrowed("a\"b")),
            ],
            group_id: Some("quay-7/harbor".to_owned()),
            deduplication_id: Some("i-1".to_owned()),
            delay_seconds: None,
            trace_header: None,
            size: 0,
        }
    }

    #[test]
    fn a_request_is_written_member_by_member() {
        let request = wire::send_message("http://h/0/q.fifo", &members(&fields()));
        assert_eq!(
            String::from_utf8(request).unwrap(),
            concat!(
                r#"{"QueueUrl":"http://h/0/q.fifo","MessageBody":"{\"v\":1,\"x\":\"✓\"}","#,
                r#""MessageAttributes":{"ankusa_id":{"DataType":"String","StringValue":"i-1"},"#,
                r#""ankusa_dedupe_key":{"DataType":"String","StringValue":"a\"b"}},"#,
                r#""MessageDeduplicationId":"i-1","MessageGroupId":"quay-7/harbor"}"#,
            )
        );
    }

    #[test]
    fn absent_members_are_left_out() {
        let bare = MessageFields {
            attributes: Vec::new(),
            group_id: None,
            deduplication_id: None,
            ..fields()
        };
        let request = wire::send_message("u", &members(&bare));
        let request: Value = serde_json::from_slice(&request).unwrap();
        assert_eq!(request, json!({"QueueUrl": "u", "MessageBody": bare.body}));
        let encoded = EncodedMessage::new(&bare, NonZeroU32::MIN, &nowhere());
        assert_eq!(encoded.attributes_md5, None);
    }

    #[test]
    fn an_ordering_key_becomes_the_group_and_is_hashed_where_sqs_would_reject_it() {
        let hashed = "sha256:91d7fa154761751164d42950f8d92817bb9eda18012402731b5ce92de5a8ed3a";
        let envelope =
            Envelope::new(EnvelopeId::v7(0, &[0; 10]), "shop", 0, "{}").with_tenant("acme");
        for (queue_url, group, key, expected) in [
            (FIFO, "fixed", "acme/shop/c1", "acme/shop/c1"),
            (FIFO, "", "acme/shop/two words", hashed),
            (STANDARD, "", "acme/shop/c1", "acme/shop/c1"),
            (STANDARD, "fixed", "acme/shop/c1", "fixed"),
            (STANDARD, "{tenant_id}", "acme/shop/c1", "acme"),
        ] {
            let ctx = DeliveryContext::direct().with_ordering_key(key);
            let found = with_fields(&config(queue_url, group), &envelope, &ctx, |fields| {
                fields.group_id
            });
            assert_eq!(found.unwrap().as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_fifo_queue_gets_a_group_and_a_deduplication_id_and_a_standard_queue_a_configured_group() {
        /// The group id and the deduplication id.
        type Ids<'a> = (Option<&'a str>, Option<&'a str>);

        #[derive(Clone, Copy)]
        struct Case<'a> {
            queue_url: &'a str,
            group: &'a str,
            tenant: &'a str,
            source: &'a str,
            replay_id: Option<&'a str>,
            expected: Result<Ids<'a>, &'a str>,
        }

        let replay = format!("{ID}:replay:rp-3");
        let longest = format!("{ID}:replay:{}", "r".repeat(84));
        let (source, replay_id) = ("s".repeat(121), "r".repeat(84));
        let own = "{tenant_id}";
        let (no_group, no_id) = (Err("InvalidGroupId"), Err("InvalidDeduplicationId"));
        let ids = |group, id| Ok((group, id));
        let both = |id| ids(Some("quay-7/harbor"), Some(id));
        let base = Case {
            queue_url: FIFO,
            group: "",
            tenant: "quay-7",
            source: "harbor",
            replay_id: None,
            expected: both(ID),
        };
        let cases = [
            base,
            Case {
                queue_url: FIFO,
                replay_id: Some("rp-3"),
                expected: both(&replay),
                ..base
            },
            Case {
                queue_url: FIFO,
                replay_id: Some(&*replay_id),
                expected: both(&longest),
                ..base
            },
            Case {
                queue_url: STANDARD,
                replay_id: Some("rp-3"),
                expected: ids(None, None),
                ..base
            },
            Case {
                queue_url: STANDARD,
                group: own,
                expected: ids(Some("quay-7"), None),
                ..base
            },
            // An empty group counts as absent, and a FIFO queue requires one.
            Case {
                queue_url: STANDARD,
                group: own,
                tenant: "",
                expected: ids(None, None),
                ..base
            },
            Case {
                queue_url: FIFO,
                group: own,
                tenant: "",
                expected: no_group,
                ..base
            },
            Case {
                queue_url: FIFO,
                source: "two words",
                expected: no_group,
                ..base
            },
            Case {
                queue_url: FIFO,
                tenant: "quay-7x",
                source: &source,
                expected: no_group,
                ..base
            },
            Case {
                queue_url: FIFO,
                replay_id: Some("two words"),
                expected: no_id,
                ..base
            },
            Case {
                queue_url: FIFO,
                replay_id: Some(&longest),
                expected: no_id,
                ..base
            },
            Case {
                queue_url: STANDARD,
                replay_id: Some("two words"),
                expected: ids(None, None),
                ..base
            },
        ];

        for case in cases {
            let envelope =
                Envelope::new(ID.parse().unwrap(), case.source, 0, "{}").with_tenant(case.tenant);
            let ctx = match case.replay_id {
                Some(id) => direct().with_replay_id(id),
                None => direct(),
            };
            let config = config(case.queue_url, case.group);
            let found = with_fields(&config, &envelope, &ctx, |fields| {
                (fields.group_id, fields.deduplication_id)
            });
            let found = found
                .as_ref()
                .map(|(group, id)| (group.as_deref(), id.as_deref()));
            assert_eq!(found.map_err(|error| error.code()), case.expected);
        }
    }

    #[test]
    fn a_rejected_character_is_omitted_with_an_event_id_and_otherwise_named_without_its_value() {
        for (key, code_point) in [
            ("canary\u{ffff}", "U+FFFF"),
            ("canary\u{fffe}", "U+FFFE"),
            ("canary\u{b}", "U+000B"),
            ("canary\0", "U+0000"),
        ] {
            let envelope = envelope().with_dedupe_key(key);
            let names = with_fields(&config(STANDARD, ""), &envelope, &direct(), |fields| {
                Vec::from_iter(fields.attributes.iter().map(|(name, _)| name.to_string())).join(" ")
            });
            let others = "ankusa_id ankusa_source_id ankusa_tenant_id ankusa_message_version";
            assert_eq!(names.unwrap(), format!("{others} content_type"));

            let envelope = envelope.with_tenant(key);
            let error =
                with_fields(&config(STANDARD, ""), &envelope, &direct(), |_| ()).unwrap_err();
            assert_eq!(error.code(), "InvalidCharacters");
            assert!(error.text().contains("ankusa_tenant_id"), "{error}");
            assert!(error.text().contains(code_point), "{error}");
            assert!(!error.to_string().contains("canary"));
        }
        let others = "\t\n\r é€🌊\u{7f}\u{9f}\u{fffd}\u{1fffe}";
        let envelope = envelope().with_dedupe_key(others);
        with_fields(&config(STANDARD, ""), &envelope, &direct(), |_| ()).unwrap();
    }

    #[test]
    fn empty_values_are_left_out_and_nothing_else_is() {
        let envelope = Envelope::new(ID.parse().unwrap(), "harbor", 0, "{}").with_dedupe_key("");
        with_fields(&config(STANDARD, ""), &envelope, &direct(), |fields| {
            let names: Vec<_> = fields.attributes.iter().map(|(name, _)| *name).collect();
            assert_eq!(
                names,
                [
                    "ankusa_id",
                    "ankusa_source_id",
                    "ankusa_message_version",
                    "ankusa_idempotency_key",
                    "content_type",
                ]
            );
        })
        .unwrap();
    }

    /// Applies the SQS size formula to an encoded request.
    fn recount(request: &[u8]) -> usize {
        let request: Value = serde_json::from_slice(request).unwrap();
        let mut size = request["MessageBody"].as_str().unwrap().len();
        for (name, attribute) in request["MessageAttributes"].as_object().unwrap() {
            size += name.len();
            for part in ["DataType", "StringValue"] {
                size += attribute[part].as_str().unwrap().len();
            }
        }
        size
    }

    proptest! {
        #[test]
        fn no_message_holds_a_character_that_sqs_rejects(
            text in proptest::collection::vec(any::<char>().prop_union(prop::char::range('\0', '\u{1f}')).or(prop::char::range('\u{fff0}', '\u{ffff}')), 0..20),
        ) {
            let text: String = text.into_iter().collect();
            let envelope = envelope()
                .with_content_type(&*text)
                .with_headers([HeaderField::new("a", &*text)])
                .with_trace(&*text, Some(text.clone()));
            let body = with_fields(&config(STANDARD, ""), &envelope, &direct(), |fields| fields.body.to_owned());
            prop_assert_eq!(first_rejected(&body.unwrap()), None);
        }

        #[test]
        fn the_planned_size_is_that_of_the_request_recounted(
            body in proptest::collection::vec(any::<u8>(), 0..200),
            source in "[a-z]{1,8}",
            tenant in proptest::option::of("[ -~é€🌊]{0,20}"),
            key in proptest::option::of("[ -~\t\né€🌊]{0,40}"),
            replay in proptest::option::of("[!-~]{0,20}"),
            fifo in any::<bool>(),
        ) {
            let mut envelope = Envelope::new(ID.parse().unwrap(), source, 5, body);
            if let Some(tenant) = tenant { envelope = envelope.with_tenant(tenant); }
            if let Some(key) = key { envelope = envelope.with_dedupe_key(key); }
            let mut ctx = direct();
            if let Some(replay) = replay { ctx = ctx.with_replay_id(replay); }
            let config = config(if fifo { FIFO } else { STANDARD }, "all");
            let (size, request) = with_fields(&config, &envelope, &ctx, |fields| {
                (fields.size, wire::send_message("u", &members(&fields)))
            }).unwrap();
            prop_assert_eq!(size, recount(&request));
        }
    }
}
