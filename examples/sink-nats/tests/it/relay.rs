//! A proxy that delays, replaces or discards the frames of a real server.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::support::server::NatsServer;
use crate::wire::{Frame, read_frame};

/// The treatment of one frame from the server.
pub(crate) enum Action {
    Forward,
    /// Delays this frame, and therefore all later ones.
    Delay(Duration),
    ReplacePayload(&'static str),
    Discard,
}

type Rule = dyn Fn(&Frame) -> Action + Send + Sync;

/// Starts a proxy that runs until the test ends, and returns its address.
pub(crate) async fn relay(
    server: &NatsServer,
    rule: impl Fn(&Frame) -> Action + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (server, rule) = (server.address(), Arc::new(rule) as Arc<Rule>);

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve(client, server.clone(), Arc::clone(&rule)));
        }
    });
    address
}

async fn serve(mut client: TcpStream, server: String, rule: Arc<Rule>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (from_server, mut to_server) = server.split();

    let responses = async {
        let mut from_server = BufReader::new(from_server);
        while let Some(mut bytes) = read_frame(&mut from_server).await? {
            let frame = Frame::parse(&bytes);
            match rule(&frame) {
                Action::Forward => {}
                Action::Delay(delay) => tokio::time::sleep(delay).await,
                Action::ReplacePayload(payload) => {
                    let (subject, id, size) = (frame.word(1), frame.word(2), payload.len());
                    bytes = Bytes::from(format!("MSG {subject} {id} {size}\r\n{payload}\r\n"));
                }
                Action::Discard => continue,
            }
            to_client.write_all(&bytes).await?;
        }
        Ok(())
    };

    tokio::select! {
        ended = responses => ended,
        ended = tokio::io::copy(&mut from_client, &mut to_server) => ended.map(drop),
    }
}
