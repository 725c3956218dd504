//! The settings that producers are created from, and that decide which sinks share them.

use std::time::Duration;

use dispatch_api::plugin::{Fingerprint, HostServices};
use rdkafka::ClientConfig;

use crate::properties;

#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) config: ClientConfig,
    /// The timeout of a delivery.
    pub(crate) timeout: Duration,
}

impl Settings {
    /// Returns how long a record waits for others to fill its batch. librdkafka knows the property's
    /// default and its other name.
    pub(super) fn linger(&self) -> Duration {
        let millis = self.config.create_native_config();
        let millis = millis.and_then(|config| config.get("linger.ms")).ok();
        let millis = millis.and_then(|millis| millis.parse::<f64>().ok());
        Duration::try_from_secs_f64(millis.unwrap_or_default() / 1e3).unwrap_or_default()
    }

    /// Identifies the settings, including their secrets and the files that they depend on.
    pub(super) fn fingerprint(&self, services: &HostServices) -> Fingerprint {
        // `config_map` masks secrets, so it can supply only the names.
        let names = self.config.config_map().into_keys();
        let pairs = Vec::from_iter(names.filter_map(|name| Some([name, self.config.get(name)?])));
        let files = pairs.iter();
        let files = files.filter_map(|[name, value]| properties::read_named_file(name, value));
        let files = Vec::from_iter(files);
        let roots = services.system_roots_fingerprint().to_hex();

        let parts = pairs.iter().flatten().map(|part| part.as_bytes());
        let parts = parts.chain(files.iter().map(|file| file.as_slice()));
        Fingerprint::of(parts.chain([roots.as_bytes()]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_linger_time_has_two_names_and_a_default() {
        for (name, value, micros) in [
            ("client.id", "any", 5_000),
            ("linger.ms", "0.5", 500),
            ("queue.buffering.max.ms", "700", 700_000),
        ] {
            let mut config = ClientConfig::new();
            config.set(name, value);
            let timeout = Duration::from_secs(5);
            assert_eq!(Settings { config, timeout }.linger().as_micros(), micros);
        }
    }
}
