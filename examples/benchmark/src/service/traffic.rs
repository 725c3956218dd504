//! The traffic cases and their signed requests.

use std::io::{self, BufReader, Write as _};
use std::time::Duration;

use clap::ValueEnum;
use fastrand::Rng;
use flate2::read::GzDecoder;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::Deserialize;
use sha2::Sha256;

use crate::{Failure, workload};

pub(super) const SECRET: &str = "a-secret-for-the-benchmark";
pub(super) const SMALL_BYTES: usize = 1_024;
const GITHUB_PAYLOADS: &[u8] = include_bytes!("../../payloads/github.ndjson.gz");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Case {
    /// 1 KiB bodies, deduplicated by random ids, one tenant, a queue without latency
    Small,
    /// As `small`, without deduplication
    NoDedupe,
    /// As `small`, with GitHub payloads of 11 KB on average
    Github,
    /// As `small`, with 1,000 tenants
    Tenants,
    /// As `small`, with a queue that responds after 20 ms
    Latency,
    /// As `small`, accepted while the sink is paused. Measures only the delivery; only on an empty store
    Backlog,
}

impl Case {
    pub(super) fn tenants(self) -> u32 {
        if self == Self::Tenants { 1_000 } else { 1 }
    }

    pub(super) fn latency(self) -> Duration {
        Duration::from_millis(if self == Self::Latency { 20 } else { 0 })
    }

    fn payloads(self) -> Result<Vec<Payload>, Failure> {
        if self == Self::Github {
            let lines = BufReader::new(GzDecoder::new(GITHUB_PAYLOADS));
            let payloads = serde_json::Deserializer::from_reader(lines).into_iter();
            return Ok(payloads.collect::<Result<_, _>>()?);
        }
        let mut random = Rng::with_seed(0);
        let payload = |_| {
            let body = String::from_utf8(workload::body(SMALL_BYTES, &mut random).into())?;
            Ok(Payload {
                event: "push".to_owned(),
                body,
            })
        };
        (0..256).map(payload).collect()
    }
}

#[derive(Deserialize)]
struct Payload {
    event: String,
    body: String,
}

/// The part of a request that follows its delivery id, which GitHub's signature does not cover.
struct Signed {
    text: String,
    body_bytes: u64,
}

impl Signed {
    fn new(Payload { event, body }: Payload) -> Result<Self, Failure> {
        let mac = Hmac::<Sha256>::new_from_slice(SECRET.as_bytes())?.chain_update(&body);
        let text = format!(
            "Host: hooks.example.com\r\n\
             User-Agent: GitHub-Hookshot/9c1f0d2\r\n\
             Content-Type: application/json\r\n\
             X-GitHub-Event: {event}\r\n\
             X-Hub-Signature-256: sha256={}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            hex::encode(mac.finalize().into_bytes()),
            body.len(),
        );
        Ok(Self {
            text,
            body_bytes: body.len() as u64,
        })
    }
}

pub(super) struct Traffic {
    requests: Vec<Signed>,
    tenants: u32,
}

impl Traffic {
    pub(super) fn new(case: Case) -> Result<Self, Failure> {
        let requests = case.payloads()?.into_iter().map(Signed::new);
        Ok(Self {
            requests: requests.collect::<Result<_, _>>()?,
            tenants: case.tenants(),
        })
    }

    /// Appends a request with a random tenant, id and payload. Returns the size of its body.
    pub(super) fn write(&self, random: &mut Rng, out: &mut Vec<u8>) -> io::Result<u64> {
        write!(
            out,
            "POST /webhooks/tenant-{}/github HTTP/1.1\r\n\
             X-GitHub-Delivery: {:08x}-{:04x}-{:04x}-{:04x}-{:012x}\r\n",
            random.u32(..self.tenants),
            random.u32(..),
            random.u16(..),
            random.u16(0x4000..0x5000),
            random.u16(0x8000..0xc000),
            random.u64(..1 << 48),
        )?;
        let request = &self.requests[random.usize(..self.requests.len())];
        out.extend_from_slice(request.text.as_bytes());
        Ok(request.body_bytes)
    }
}
