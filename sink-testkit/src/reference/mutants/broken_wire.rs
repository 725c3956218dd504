//! A connection to the broker that injects a mutant's defect.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::sleep;

use super::link::Link;
use super::seam::Seam;
use crate::conformance::StoredMessage;
use crate::reference::wire::{
    Replied, Reply, Request, Results, Wire, attributes_digest, body_digest,
};

pub(in crate::reference) struct BrokenWire {
    link: Link,
    seam: Seam,
}

#[async_trait]
impl Wire for BrokenWire {
    async fn call(&self, mut request: Request) -> Replied {
        match self.seam {
            Seam::Carry(carry) => return carry(self.link.clone(), request).await,
            Seam::Entry(change) => return self.rewritten(request, change).await,
            Seam::Request(change) => change(&self.link, &mut request),
            _ => {}
        }

        let mut replied = self.link.wire.call(request.clone()).await;

        match self.seam {
            Seam::Reply(change) => change(&request, &mut replied),
            Seam::Results(change) => {
                if let Ok(Reply::Results(results)) = &mut replied {
                    change(&request, results);
                }
            }
            Seam::Also(more) => {
                if let Some(more) = more(&request, &replied) {
                    let wire = Arc::clone(&self.link.wire);
                    tokio::spawn(async move {
                        sleep(Duration::from_millis(100)).await;
                        wire.call(more).await
                    });
                }
            }
            _ => {}
        }
        replied
    }
}

impl BrokenWire {
    pub(in crate::reference) fn wrap(link: Link, seam: Seam) -> Arc<dyn Wire> {
        Arc::new(Self { link, seam })
    }

    /// Changes the messages before they are stored, but replies with the digests of the originals.
    async fn rewritten(&self, request: Request, change: fn(&mut StoredMessage)) -> Replied {
        let mut other = request.clone();
        let messages = other.entries.iter_mut().map(|entry| &mut entry.message);
        messages.for_each(change);
        let mut replied = self.link.wire.call(other).await;
        if let Ok(Reply::Results(Results { stored, .. })) = &mut replied {
            for stored in stored {
                if let Some(sent) = request.entries.iter().find(|it| it.id == stored.id) {
                    stored.body_digest = Some(body_digest(&sent.message));
                    stored.attributes_digest = attributes_digest(&sent.message);
                }
            }
        }
        replied
    }
}
