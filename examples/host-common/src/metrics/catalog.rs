//! Registers the help texts of `catalog.toml`.

use std::collections::BTreeMap;

use metrics::{describe_counter, describe_gauge, describe_histogram};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Metric {
    Counter { help: String },
    Gauge { help: String },
    Histogram { help: String },
}

pub(super) fn describe() {
    let catalog: BTreeMap<String, Metric> =
        toml::from_str(include_str!("catalog.toml")).expect("the embedded catalog is valid");
    for (name, metric) in catalog {
        match metric {
            Metric::Counter { help } => describe_counter!(name, help),
            Metric::Gauge { help } => describe_gauge!(name, help),
            Metric::Histogram { help } => describe_histogram!(name, help),
        }
    }
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn a_scrape_includes_help_texts() {
        let recorder = crate::metrics::record(None).unwrap();
        metrics::gauge!("ankusa_queue_dead").set(0);
        assert!(
            recorder
                .render()
                .contains("# HELP ankusa_queue_dead Dead letters")
        );
    }
}
