//! The signed requests.

use std::fmt;
use std::io::{self, Write as _};

use fastrand::Rng;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use super::ledger::ID_MARKER;
use super::plan::Case;
use crate::Failure;
use crate::workload::{self, Payload};

pub(super) const ID_HEADER: &str = "X-GitHub-Delivery";
pub(super) const SECRET: &str = "a-secret-for-the-benchmark";
pub(super) const SMALL_BYTES: usize = 1_024;

pub(super) fn path(tenant: usize) -> impl fmt::Display {
    fmt::from_fn(move |f| write!(f, "/webhooks/tenant-{tenant}/github"))
}

fn payloads(case: Case) -> Result<Vec<Payload>, Failure> {
    if case == Case::Github {
        return workload::github_payloads();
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
    pub(super) tenants: usize,
}

impl Traffic {
    pub(super) fn new(case: Case, tenants: usize) -> Result<Self, Failure> {
        let requests = payloads(case)?.into_iter().map(Signed::new);
        Ok(Self {
            requests: requests.collect::<Result<_, _>>()?,
            tenants,
        })
    }

    /// Each request from the line after its delivery id.
    pub(super) fn tails(&self) -> impl Iterator<Item = &str> {
        self.requests.iter().map(|request| &*request.text)
    }

    pub(super) fn mean_body_bytes(&self) -> u64 {
        let sizes = self.requests.iter().map(|request| request.body_bytes);
        sizes.sum::<u64>() / self.requests.len() as u64
    }

    /// Appends a request with a random payload, and returns the size of its body.
    pub(super) fn write(
        &self,
        serial: usize,
        random: &mut Rng,
        out: &mut Vec<u8>,
    ) -> io::Result<u64> {
        // The id starts with random digits, so that keys are scattered over an index.
        write!(
            out,
            "POST {} HTTP/1.1\r\n{ID_HEADER}: {:08x}-{:04x}{ID_MARKER}{serial:012x}\r\n",
            path(serial % self.tenants),
            random.u32(..),
            random.u16(..),
        )?;
        let request = &self.requests[random.usize(..self.requests.len())];
        out.extend_from_slice(request.text.as_bytes());
        Ok(request.body_bytes)
    }
}
