//! `SourceMeter`: the metrics of a source.

use std::sync::{Arc, OnceLock};

use metrics::{Key, Label, Level, Metadata, SharedString, describe_counter, with_recorder};

use crate::contract::panics::catch_recorder_panic;

static METADATA: Metadata<'_> = Metadata::new(module_path!(), Level::INFO, Some(module_path!()));

/// Records the metrics of one consumer group. Every metric has the labels
/// `messaging_destination_name` and `messaging_consumer_group_name`.
#[derive(Clone, Debug)]
pub struct SourceMeter {
    system: &'static str,
    destination: SharedString,
    group: SharedString,
    /// The key of a confirmed acknowledgement, which almost every message needs.
    acked: Arc<OnceLock<Key>>,
}

impl SourceMeter {
    /// Creates a meter for this `messaging.system`, such as `nats`.
    #[must_use]
    pub fn new(system: &'static str, destination: &str, group: &str) -> Self {
        catch_recorder_panic(|| describe_metrics(system));
        Self {
            system,
            destination: Arc::<str>::from(destination).into(),
            group: Arc::<str>::from(group).into(),
            acked: Arc::default(),
        }
    }

    /// Counts received messages in `messaging_client_consumed_messages_total`. `code` is empty if
    /// the messages can be handled.
    pub fn received(&self, messages: usize, code: &'static str) {
        if messages > 0 {
            let labels = vec![
                Label::from_static_parts("messaging_system", self.system),
                Label::from_static_parts("messaging_operation_name", "receive"),
                Label::from_static_parts("error_type", code),
            ];
            let name = "messaging_client_consumed_messages_total";
            add(&self.key(name.to_owned(), labels), messages as u64);
        }
    }

    /// Counts a failed receive as `ankusa_<system>_receive_errors_total`.
    pub fn receive_failed(&self, code: &str) {
        self.count("receive_errors", &[("error_type", code)]);
    }

    /// Counts a settlement in `ankusa_<system>_settlements_total`. `code` is empty if it succeeded.
    pub fn settled(&self, settlement: &'static str, code: &str) {
        let labels = [("settlement", settlement), ("error_type", code)];
        let key = || self.own_key("settlements", &labels);
        match (settlement, code) {
            ("ack", "") => add(self.acked.get_or_init(key), 1),
            _ => add(&key(), 1),
        }
    }

    /// Counts a copy to the dead-letter destination in `ankusa_<system>_dead_letters_total`. `code`
    /// is empty if the copy was stored.
    pub fn dead_lettered(&self, code: &str) {
        self.count("dead_letters", &[("error_type", code)]);
    }

    /// Adds one to `ankusa_<system>_<what>_total`.
    pub fn count(&self, what: &str, labels: &[(&'static str, &str)]) {
        add(&self.own_key(what, labels), 1);
    }

    fn own_key(&self, what: &str, labels: &[(&'static str, &str)]) -> Key {
        let labels = labels.iter();
        let labels = labels.map(|(name, value)| Label::new(*name, (*value).to_owned()));
        let name = format!("ankusa_{}_{what}_total", self.system);
        self.key(name, labels.collect())
    }

    fn key(&self, name: String, mut labels: Vec<Label>) -> Key {
        labels.extend([
            Label::new("messaging_destination_name", self.destination.clone()),
            Label::new("messaging_consumer_group_name", self.group.clone()),
        ]);
        Key::from_parts(name, labels)
    }
}

fn add(key: &Key, count: u64) {
    catch_recorder_panic(|| {
        with_recorder(|it| it.register_counter(key, &METADATA)).increment(count);
    });
}

fn describe_metrics(system: &str) {
    describe_counter!(
        "messaging_client_consumed_messages_total",
        "Messages received from a broker."
    );
    for (name, help) in [
        ("receive_errors", "Failed receive requests."),
        ("settlements", "Attempts to settle a message."),
        ("dead_letters", "Attempts to dead-letter a message."),
        ("lost_holds", "Leases that ended before settlement."),
    ] {
        describe_counter!(format!("ankusa_{system}_{name}_total"), help);
    }
}
