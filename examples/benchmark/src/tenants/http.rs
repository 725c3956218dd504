//! The plain HTTP client.

use bytes::Bytes;

use super::load::Producer;
use super::plan::{body, tenant_id};
use crate::Failure;

pub(super) fn url(addr: &str, id: &str) -> String {
    format!("http://{addr}/hooks/{id}")
}

/// Creates a client that, like the plugins, ignores the environment's proxies.
pub(super) fn client() -> Result<reqwest::Client, Failure> {
    Ok(reqwest::Client::builder().no_proxy().build()?)
}

pub(super) struct Plain {
    client: reqwest::Client,
    addr: String,
    body: Bytes,
}

impl Plain {
    pub(super) fn new(addr: &str) -> Result<Self, Failure> {
        Ok(Self {
            client: client()?,
            addr: addr.to_owned(),
            body: body().into(),
        })
    }
}

impl Producer for Plain {
    async fn send(&self, tenant: usize) -> Result<(), Failure> {
        let request = self.client.post(url(&self.addr, &tenant_id(tenant)));
        let response = request.body(self.body.clone()).send().await?;
        response.error_for_status()?;
        Ok(())
    }
}
