//! `DeliveryContext`: the parameters of one attempt, such as its number, the headers to forward and
//! the claim-check reference.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::contract::claim::ClaimRef;
use crate::contract::departure::Departure;
use crate::contract::envelope::{Envelope, EnvelopeId};
use crate::contract::error::{ErrorClass, Outcome, SinkError};
use crate::contract::message::Format;
use crate::contract::message::additions::Additions;
use crate::contract::message::headers::HeaderForwarding;
use crate::contract::message::redelivery::Redelivery;
use crate::support::encoding::Fingerprint;

/// The longest deduplication id that SQS accepts.
const MAX_DEDUPLICATION_ID: usize = 128;
const SINK_MARK: &str = ":sink:";
/// The number of hex digits in the mark of a sink.
const SINK_MARK_DIGITS: usize = 16;

/// The publishing instance, as it appears in every message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// The instance's name.
    pub instance: String,
    /// The region that the instance runs in, if any.
    pub region: Option<String>,
}

impl Origin {
    /// Creates an origin from an instance name and an optional region.
    pub fn new(instance: impl Into<String>, region: Option<String>) -> Self {
        Self {
            instance: instance.into(),
            region,
        }
    }
}

/// The parameters of one attempt to deliver an envelope.
#[derive(Clone, Debug)]
pub struct DeliveryContext {
    attempt: NonZeroU32,
    replay_id: Option<String>,
    claim: Option<Arc<ClaimRef>>,
    /// The inline message was too large, so the claim-check reference is sent whatever the size of
    /// the body.
    pub(crate) requires_claim: bool,
    /// The caller has applied the claim check, so the sink must not.
    pub(crate) checked_in: Option<EnvelopeId>,
    /// `None` stands for the default, which saves every send an allocation.
    forward_headers: Option<Arc<HeaderForwarding>>,
    origin: Option<Arc<Origin>>,
    redelivery: Option<Arc<Redelivery>>,
    /// Distinguishes the copy for this sink or tenant within a deduplication scope.
    pub(super) sink_mark: Option<Fingerprint>,
    deadline: Option<Instant>,
    direct: bool,
    pub(crate) is_awaited: bool,
    ordering_key: Option<Arc<str>>,
    /// The message has no event type, ordering key or trace attributes.
    pub(super) omits_labels: bool,
    pub(crate) departure: Option<Departure>,
    format: Format,
    /// `None` if the caller has added nothing.
    pub(crate) additions: Option<Arc<Additions>>,
}

impl DeliveryContext {
    /// Creates the context of a dispatcher's attempt, counted from 1.
    ///
    /// It has no replay id, claim-check reference or deadline, and forwards headers according to
    /// [`HeaderForwarding::Default`].
    #[must_use]
    pub fn attempt(attempt: NonZeroU32) -> Self {
        Self {
            attempt,
            replay_id: None,
            claim: None,
            requires_claim: false,
            checked_in: None,
            forward_headers: None,
            origin: None,
            redelivery: None,
            sink_mark: None,
            deadline: None,
            direct: false,
            is_awaited: false,
            ordering_key: None,
            omits_labels: false,
            departure: None,
            format: Format::Message,
            additions: None,
        }
    }

    /// Creates the context of a delivery outside a dispatcher, whose caller waits for its result. A
    /// batching sink sends such a delivery in its own request, as soon as its
    /// [ordering](crate::plugin::Guarantees::ordering) allows.
    #[must_use]
    pub fn direct() -> Self {
        Self {
            direct: true,
            is_awaited: true,
            ..Self::attempt(NonZeroU32::MIN)
        }
    }

    /// Marks the delivery as part of a replay. A replay has its own deduplication id, so that the
    /// destination stores the message again.
    #[must_use]
    pub fn with_replay_id(mut self, replay_id: impl Into<String>) -> Self {
        self.replay_id = Some(replay_id.into());
        self
    }

    /// Sets the claim-check reference of a body that is already stored, so that the sink does not
    /// store it again.
    #[must_use]
    pub fn with_claim(mut self, claim: ClaimRef) -> Self {
        self.claim = Some(Arc::new(claim));
        self
    }

    /// Sets which headers are forwarded with the message.
    #[must_use]
    pub fn with_forward_headers(mut self, forwarding: impl Into<Arc<HeaderForwarding>>) -> Self {
        self.forward_headers = Some(forwarding.into());
        self
    }

    /// Sets the publishing instance.
    #[must_use]
    pub fn with_origin(mut self, origin: impl Into<Arc<Origin>>) -> Self {
        self.origin = Some(origin.into());
        self
    }

    /// Marks the delivery as a copy that a queue source publishes for a later attempt. The copy has
    /// its own deduplication id, so that the destination stores it in addition to the original.
    #[must_use]
    pub fn with_redelivery(mut self, redelivery: impl Into<Arc<Redelivery>>) -> Self {
        self.redelivery = Some(redelivery.into());
        self
    }

    /// Sets the time by which the sink must return. A sink with a shorter timeout returns sooner.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Sets the ordering key.
    #[must_use]
    pub fn with_ordering_key(mut self, key: impl Into<Arc<str>>) -> Self {
        self.ordering_key = Some(key.into());
        self
    }

    /// Sets an attribute, as [`Outgoing::attribute`](crate::Outgoing::attribute) does.
    ///
    /// The sink must [support](crate::plugin::Guarantees::check_additions) it.
    #[must_use]
    pub fn with_attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.additions_mut()
            .set_attribute(name.into(), value.into());
        self
    }

    /// Sets the time for which the destination hides the message from consumers.
    ///
    /// The sink must [support](crate::plugin::Guarantees::check_additions) it.
    #[must_use]
    pub fn with_delay(mut self, delay: Duration) -> Self {
        self.additions_mut().delay = Some(delay);
        self
    }

    /// Sets the message's group, which replaces its [ordering key](Self::ordering_key).
    ///
    /// The sink must [support](crate::plugin::Guarantees::check_additions) it.
    #[must_use]
    pub fn with_group(mut self, group: impl Into<String>) -> Self {
        self.additions_mut().group = Some(group.into());
        self
    }

    /// Sets the id that replaces the envelope's in [`DeliveryContext::deduplication_id`].
    ///
    /// The sink must [support](crate::plugin::Guarantees::check_additions) it.
    #[must_use]
    pub fn with_deduplication_id(mut self, id: impl Into<String>) -> Self {
        self.additions_mut().deduplication_id = Some(id.into());
        self
    }

    pub(crate) fn additions_mut(&mut self) -> &mut Additions {
        Arc::make_mut(self.additions.get_or_insert_default())
    }

    pub(crate) fn with_additions(mut self, additions: Additions) -> Self {
        self.additions = (additions != Additions::default()).then(|| Arc::new(additions));
        self
    }

    pub(crate) fn has_additions(&self) -> bool {
        self.additions.is_some()
    }

    /// Adds a sink's fixed attributes. An attribute is skipped if the delivery already has one of
    /// that name, or if the delivery is a retry copy whose original has one.
    pub(crate) fn with_fixed_attributes(mut self, fixed: &[(String, String)]) -> Self {
        for attribute @ (name, _) in fixed {
            let of_original = self.redelivery().map_or(&[][..], |copy| &copy.attributes);
            let is_set = self.attributes().iter().any(|(own, _)| own == name)
                || of_original.iter().any(|(own, _)| own == name);
            if !is_set {
                self.additions_mut().attributes.push(attribute.clone());
            }
        }
        self
    }

    pub(crate) fn count_attempt(&mut self) {
        self.attempt = self.attempt.saturating_add(1);
    }

    /// Returns the caller's attributes and the sink's fixed ones. Each name occurs once.
    #[must_use]
    pub fn attributes(&self) -> &[(String, String)] {
        self.additions.as_ref().map_or(&[], |it| &it.attributes)
    }

    /// Returns the time for which the destination must hide the message from consumers.
    #[must_use]
    pub fn delay(&self) -> Option<Duration> {
        self.additions.as_ref()?.delay
    }

    /// Returns the group that the caller has chosen. It takes precedence over the sink's options.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.additions.as_ref()?.group.as_deref()
    }

    /// Calls `encode` with this context. If `encode` rejects the message permanently, this method
    /// calls it again for a message without the event type, the ordering key and the trace
    /// attributes, so that these optional attributes never cause a delivery to fail.
    ///
    /// A sink that implements [`Sink`](crate::Sink) directly encodes its messages through this
    /// method. A [`Publish`](crate::plugin::Publish) implementation does not need it.
    ///
    /// # Errors
    ///
    /// Returns the error of the last call to `encode`.
    pub fn encode_fitting<T>(
        &self,
        envelope: &Envelope,
        encode: impl Fn(&Self) -> Result<T, SinkError>,
    ) -> Result<T, SinkError> {
        match encode(self) {
            Err(error) if error.class() == ErrorClass::Permanent => {
                encode(&self.without_labels(envelope, Format::Raw).ok_or(error)?)
            }
            encoded => encoded,
        }
    }

    /// Returns a copy that omits the *labels*: the optional attributes of this format. Returns
    /// `None` if there are none to omit.
    pub(crate) fn without_labels(&self, envelope: &Envelope, format: Format) -> Option<Self> {
        let has_labels = envelope.event_type().is_some()
            || self.ordering_key.is_some()
            || (format == Format::Raw && envelope.traceparent().is_some());
        (has_labels && !self.omits_labels).then(|| Self {
            omits_labels: true,
            ..self.clone()
        })
    }

    pub(crate) fn with_required_claim(mut self, claim: ClaimRef) -> Self {
        self.requires_claim = true;
        self.with_claim(claim)
    }

    pub(crate) fn with_format(mut self, format: Format) -> Self {
        self.format = format;
        self
    }

    /// Returns the format of the sink during
    /// [`Publish::encode_delivery`](crate::plugin::Publish::encode_delivery), which can then choose
    /// [`Message::for_raw_delivery`](super::Message::for_raw_delivery) to skip the digest.
    #[must_use]
    pub fn format(&self) -> Format {
        self.format
    }

    pub(crate) fn with_departure(mut self, departure: Departure) -> Self {
        self.departure = Some(departure);
        self
    }

    /// Returns the hook's ordering key, if the sink is configured to extract one. The key is
    /// `tenant/source/` followed by the extracted value, or `tenant/source` if the hook has none.
    /// A key that is longer than 256 bytes or contains a control character is replaced by its
    /// digest. A [group](Self::group) takes precedence.
    #[must_use]
    pub fn ordering_key(&self) -> Option<&str> {
        self.group().or(self.ordering_key.as_deref())
    }

    /// Reports that the delivery waits in the sink's own queue. A dispatcher's timeout then starts
    /// only at [`Departure::depart`], whatever [`DeliveryContext::deadline`] says.
    ///
    /// Returns `None` unless the caller is a dispatcher, or a [`Sender`](crate::Sender) whose sink
    /// declares [a queue](crate::plugin::Capacity::Queue). A sender's deadline still
    /// applies.
    #[must_use]
    pub fn queued(&self) -> Option<Departure> {
        let departure = self.departure.as_ref().filter(|it| it.is_queueable())?;
        Some(departure.queued(self.deadline))
    }

    /// Returns the attempt number, counted from 1.
    #[must_use]
    pub fn attempt_number(&self) -> NonZeroU32 {
        self.attempt
    }

    /// Returns the id of the replay that this delivery belongs to, if any.
    #[must_use]
    pub fn replay_id(&self) -> Option<&str> {
        self.replay_id.as_deref()
    }

    /// Returns the claim-check reference, if the body is already stored.
    #[must_use]
    pub fn claim(&self) -> Option<&ClaimRef> {
        self.claim.as_deref()
    }

    /// Returns which headers are forwarded with the message.
    #[must_use]
    pub fn forward_headers(&self) -> &HeaderForwarding {
        let chosen = self.forward_headers.as_deref();
        chosen.unwrap_or(&HeaderForwarding::Default)
    }

    /// Returns the publishing instance.
    #[must_use]
    pub fn origin(&self) -> Option<&Origin> {
        self.origin.as_deref()
    }

    /// Returns the redelivery metadata, if the message is a copy for a later attempt.
    #[must_use]
    pub fn redelivery(&self) -> Option<&Redelivery> {
        self.redelivery.as_deref()
    }

    pub(crate) fn shared_redelivery(&self) -> Option<&Arc<Redelivery>> {
        self.redelivery.as_ref()
    }

    /// Whether the caller has [chosen](Self::with_deduplication_id) the deduplication id.
    #[must_use]
    pub fn has_deduplication_id(&self) -> bool {
        let additions = self.additions.as_ref();
        additions.is_some_and(|it| it.deduplication_id.is_some())
    }

    /// Returns the id by which a destination deduplicates this delivery: the envelope's id or the
    /// [caller's](Self::with_deduplication_id), with a suffix for a replay or a retry copy.
    ///
    /// For a sink with a [scope](crate::plugin::Guarantees::dedup_scope), a dispatcher appends
    /// `:sink:` and 16 hex digits if another sink of the hook's route has the same scope, or if the
    /// delivery has moved from another destination. The routes and both engines also append such a
    /// suffix for a [tenant](Envelope::with_tenant), unless they know that no other tenant has the
    /// id. An id with this suffix has at most 128 characters.
    #[must_use]
    pub fn deduplication_id(&self, id: EnvelopeId) -> String {
        let (replay_id, redelivery) = (self.replay_id(), self.redelivery());
        let own = self.additions.as_ref();
        let own = own.and_then(|additions| additions.deduplication_id.clone());
        let id = own.unwrap_or_else(|| id.to_string());
        deduplication_id(id, replay_id, redelivery, self.sink_mark)
    }

    /// Returns the context for `envelope`, if a wrapper has replaced the envelope that passed the
    /// claim check. The reference to the original's body must not be sent in its place.
    pub(crate) fn for_replacement(&self, envelope: &Envelope) -> Option<Self> {
        self.checked_in.filter(|id| *id != envelope.id())?;
        Some(Self {
            claim: None,
            requires_claim: false,
            checked_in: None,
            ..self.clone()
        })
    }

    pub(crate) fn own_deduplication_id(&self) -> Option<&str> {
        self.additions.as_ref()?.deduplication_id.as_deref()
    }

    /// Makes the deduplication id specific to the hook's tenant, because a caller may give one
    /// envelope to several tenants that share a queue or a stream.
    pub(crate) fn marked_for_tenant(self, hook: &Envelope) -> Self {
        self.marked(hook.tenant_id().map(|it| Fingerprint::of([it.as_bytes()])))
    }

    /// Adds to what distinguishes this copy of a hook from others with its id.
    pub(crate) fn marked(mut self, mark: Option<Fingerprint>) -> Self {
        self.sink_mark = match (self.sink_mark, mark) {
            (Some(earlier), Some(mark)) => Some(Fingerprint::of([&earlier.0[..], &mark.0[..]])),
            (earlier, mark) => earlier.or(mark),
        };
        self
    }

    /// Returns the time by which the sink must return.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns the time by which a delivery that starts now must finish: after the sink's own
    /// `timeout`, or at [`DeliveryContext::deadline`] if that is sooner.
    ///
    /// # Errors
    ///
    /// Returns `Transient` with code `DeadlinePassed` if the deadline has passed.
    pub fn deadline_within(&self, timeout: Duration) -> Result<Instant, SinkError> {
        let now = Instant::now();
        match self.deadline {
            None => Ok(now + timeout),
            Some(deadline) if deadline > now => Ok(deadline.min(now + timeout)),
            Some(_) => Err(SinkError::transient(
                Outcome::NotStored,
                "DeadlinePassed",
                "the delivery's deadline had passed before it began",
            )),
        }
    }

    /// Whether the delivery is made outside a dispatcher, by a caller that waits for its result.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    /// Whether a caller waits for the result, as with a [`Sender`](crate::Sender) or a
    /// [direct](Self::direct) delivery. A sink should then prefer a low latency to few requests.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.is_awaited
    }
}

/// Appends the suffixes for a replay, a retry copy and a sink to `id`, as far as they apply.
pub(super) fn deduplication_id(
    mut id: String,
    replay_id: Option<&str>,
    redelivery: Option<&Redelivery>,
    sink_mark: Option<Fingerprint>,
) -> String {
    let unmarked = id.len();
    if let Some(replay_id) = replay_id {
        id.push_str(":replay:");
        id.push_str(replay_id);
    }
    if let Some(redelivery) = redelivery {
        id.push_str(&redelivery.deduplication_mark());
    }

    if let Some(mark) = sink_mark {
        push_sink_mark(&mut id, mark);
        if id.len() > MAX_DEDUPLICATION_ID {
            // A replay id that fits without the sink's mark must also be deliverable with the mark.
            // Replace all the suffixes with one digest of the whole id, which keeps different ids
            // distinct.
            let all_marks = Fingerprint::of([id.as_bytes()]);
            let room = MAX_DEDUPLICATION_ID - SINK_MARK.len() - SINK_MARK_DIGITS;
            id.truncate(id.floor_char_boundary(unmarked.min(room)));
            push_sink_mark(&mut id, all_marks);
        }
    }
    id
}

fn push_sink_mark(id: &mut String, mark: Fingerprint) {
    id.push_str(SINK_MARK);
    id.push_str(&mark.to_hex()[..SINK_MARK_DIGITS]);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_with_a_sinks_mark_stay_distinct_and_within_128_characters() {
        let mut ids = BTreeSet::new();
        for replay_length in [36, 62, 63, 84, 200] {
            for count in [None, Some(NonZeroU32::MIN), Some(NonZeroU32::MAX)] {
                for sink in [b"a", b"b"] {
                    let id = deduplication_id(
                        EnvelopeId::v7(1, &[0; 10]).to_string(),
                        Some(&"r".repeat(replay_length)),
                        count.map(Redelivery::new).as_ref(),
                        Some(Fingerprint::of([&sink[..]])),
                    );
                    assert!(id.len() <= 128, "{id}");
                    ids.insert(id);
                }
            }
        }
        assert_eq!(ids.len(), 30);
    }
}
