//! Known differences between emulators and SQS. A listed case must fail, and all others must pass.

use sink_testkit::conformance::Divergence;

pub(crate) fn of(emulator: &str, mode: &str) -> Vec<Divergence> {
    let is_fifo = mode.starts_with("fifo");
    let known: &[Divergence] = match emulator {
        "moto" if is_fifo => MOTO_FIFO,
        "elasticmq" if mode == "fifo-batched" => ELASTICMQ_FIFO_BATCHED,
        "elasticmq" if !is_fifo => ELASTICMQ_STANDARD,
        _ => &[],
    };
    known.to_vec()
}

const ELASTICMQ_STANDARD: &[Divergence] = &[Divergence {
    case: "lease_expires_behind_held_deliveries",
    reason: "ElasticMQ does not reorder its queue when a visibility timeout is extended, and a receive \
             stops at the first hidden message",
}];

const NO_SEQUENCE_NUMBER: &str = "ElasticMQ omits SequenceNumber from SendMessageBatch results";

const ELASTICMQ_FIFO_BATCHED: &[Divergence] = &[
    Divergence {
        case: "every_envelope_arrives_as_it_is",
        reason: NO_SEQUENCE_NUMBER,
    },
    Divergence {
        case: "text_of_every_script_arrives_as_it_is",
        reason: NO_SEQUENCE_NUMBER,
    },
];

const MOTO_FIFO: &[Divergence] = &[
    Divergence {
        case: "the_receipt_of_a_repeat_names_the_first",
        reason: "moto answers a repeat with a new message id, the service with that of the first",
    },
    Divergence {
        case: "order_outlives_a_handover",
        reason: "moto hands out a later message of a group while an earlier one is in flight",
    },
];
