//! Keeps the sinks of a request away from private servers that the operator has not named.
//!
//! The check applies to requests alone, because stored sinks keep their servers. It therefore sees
//! neither a later change of a DNS record nor the addresses that a broker advertises.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dispatch_api::plugin::{Problems, Server, is_public_address};
use serde_json::Value;
use tokio::time::Instant;

use super::Compiler;
use super::sink_list::read_table;
use crate::config::sinks::SinkDefinition;
use crate::model::{ConfigKey, Spec};

/// For all names of a request together. Other changes of the configuration wait meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

const PRIVATE: &str = "is a private address: use a public one, or add its host and port to \
                       managed_sinks.allow_endpoints";
const UNRESOLVED: &str = "cannot be resolved, so it may be a private address: correct it, or add \
                          its host and port to managed_sinks.allow_endpoints";

/// Returns the addresses of a host, or none if it cannot be resolved. It may block.
type Lookup = fn(&str) -> Vec<IpAddr>;

impl Compiler {
    /// Checks the servers of a valid request. `stored` is the specification that it replaces. It
    /// may block on DNS.
    pub(crate) fn check_servers(
        &self,
        key: &ConfigKey,
        spec: &Spec,
        stored: Option<&Spec>,
    ) -> Result<(), Problems> {
        self.check_servers_with(key, spec, stored, look_up)
    }

    fn check_servers_with(
        &self,
        key: &ConfigKey,
        spec: &Spec,
        stored: Option<&Spec>,
        lookup: Lookup,
    ) -> Result<(), Problems> {
        let mut problems = Problems::new();
        let kept = stored.map(|it| self.definitions(it)).unwrap_or_default();
        let mut unnamed = Vec::new();
        for sink in self.definitions(spec) {
            match sink.servers(&key.tenant) {
                Ok(servers) => {
                    let is_unnamed = |it: &Server| !self.is_named(it, &sink.kind, key, &kept);
                    unnamed.extend(servers.into_iter().filter(is_unnamed).map(|mut server| {
                        server.option = format!("{}.{}", sink.name, server.option);
                        server
                    }));
                }
                Err(found) => problems.add_all_under(&sink.name, found),
            }
        }

        let hosts = unnamed.iter().map(|it| it.host.clone()).collect();
        let resolved = resolve(hosts, lookup, LOOKUP_TIMEOUT);
        for Server { option, host, .. } in unnamed {
            let addresses = resolved.get(&host).map(Vec::as_slice).unwrap_or_default();
            if addresses.is_empty() {
                problems.add(option, UNRESOLVED);
            } else if !addresses.iter().copied().all(is_public_address) {
                problems.add(option, PRIVATE);
            }
        }
        problems.into_result(())
    }

    /// The entries of a specification, each named by its path.
    fn definitions(&self, spec: &Spec) -> Vec<SinkDefinition> {
        let (services, ignored) = (&self.file.managed.for_stored, &mut Problems::new());
        let entries = spec.get("sinks").and_then(Value::as_array);
        let entries = entries.into_iter().flatten().enumerate();
        let definitions = entries.filter_map(|(index, entry)| {
            let table = read_table(entry, &self.file.registry, ignored)?;
            let path = format!("sinks[{index}]");
            Some(self.factory.define(&path, table.into(), services, ignored))
        });
        definitions.collect()
    }

    /// Whether `allow_endpoints` names the server, or a sink of this kind in the file or in `kept`.
    fn is_named(
        &self,
        server: &Server,
        kind: &str,
        key: &ConfigKey,
        kept: &[SinkDefinition],
    ) -> bool {
        let is_same = |other: &Server| other.host == server.host && other.port == server.port;
        let sinks = kept.iter().chain(self.file.sinks.values());
        let mut of_sinks = sinks
            .filter(|sink| sink.kind == kind)
            .flat_map(|sink| sink.servers(&key.tenant).unwrap_or_default());
        self.file.managed.allowed_servers.iter().any(is_same) || of_sinks.any(|it| is_same(&it))
    }
}

/// The system's resolver, which the plugins' clients use too. It also reads numeric forms such as
/// `127.1`.
fn look_up(host: &str) -> Vec<IpAddr> {
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    addresses.map(|address| address.ip()).collect()
}

/// The result omits the hosts that were not looked up in time.
fn resolve(
    hosts: BTreeSet<String>,
    lookup: Lookup,
    timeout: Duration,
) -> BTreeMap<String, Vec<IpAddr>> {
    if hosts.is_empty() {
        return BTreeMap::new();
    }

    // A lookup cannot be cancelled. After a timeout, the thread ends when its current one does.
    let (sender, results) = mpsc::channel();
    let _ = thread::Builder::new().name("lookup".into()).spawn(move || {
        hosts.into_iter().try_for_each(|host| {
            let addresses = lookup(&host);
            sender.send((host, addresses))
        })
    });

    let deadline = Instant::now() + timeout;
    let next = || {
        results
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .ok()
    };
    std::iter::from_fn(next).collect()
}
