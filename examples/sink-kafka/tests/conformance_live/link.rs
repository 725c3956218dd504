//! A network path to a server that can go silent, or be interrupted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::wire::read_frame;

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    /// The broker advertises its own address, which would lead the client around the link.
    Kafka,
    Other,
}

pub(crate) struct Link {
    pub(crate) address: SocketAddr,
    server: SocketAddr,
    protocol: Protocol,
    is_silent: AtomicBool,
    is_interrupted: watch::Sender<bool>,
    has_lost_data: AtomicBool,
}

impl Link {
    /// Relays connections to `server` until the runtime ends.
    pub(crate) async fn to(server: SocketAddr, protocol: Protocol) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            server,
            protocol,
            is_silent: AtomicBool::new(false),
            is_interrupted: watch::Sender::new(false),
            has_lost_data: AtomicBool::new(false),
        });

        let shared = Arc::clone(&link);
        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                tokio::spawn(Arc::clone(&shared).relay(client));
            }
        });
        link
    }

    /// Discards all data from now on, but keeps accepting connections.
    pub(crate) fn silence(&self) {
        self.is_silent.store(true, Ordering::SeqCst);
    }

    /// Closes the open connections, and every new one, for this long.
    pub(crate) async fn interrupt(&self, length: Duration) {
        self.is_interrupted.send_replace(true);
        sleep(length).await;
        self.is_interrupted.send_replace(false);
    }

    pub(crate) fn has_lost_data(&self) -> bool {
        self.has_lost_data.load(Ordering::SeqCst)
    }

    async fn relay(self: Arc<Self>, mut client: TcpStream) -> io::Result<()> {
        let mut server = TcpStream::connect(self.server).await?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let mut is_interrupted = self.is_interrupted.subscribe();

        tokio::select! {
            biased;
            _ = is_interrupted.wait_for(|it| *it) => Ok(()),
            ended = self.copy(from_client, to_server) => ended,
            ended = self.copy(from_server, to_client) => ended,
        }
    }

    async fn copy(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        while let Some(data) = self.read(&mut from).await? {
            match self.is_silent.load(Ordering::SeqCst) {
                true => self.has_lost_data.store(true, Ordering::SeqCst),
                false => to.write_all(&data).await?,
            }
        }
        Ok(())
    }

    async fn read(&self, from: &mut ReadHalf<'_>) -> io::Result<Option<BytesMut>> {
        match self.protocol {
            Protocol::Kafka => Ok(read_frame(from).await?.map(|it| self.readdress(it.into()))),
            Protocol::Other => {
                let mut data = BytesMut::with_capacity(16 * 1024);
                Ok((from.read_buf(&mut data).await? > 0).then_some(data))
            }
        }
    }

    fn readdress(&self, mut frame: BytesMut) -> BytesMut {
        let [broker, link] = [self.server, self.address]
            .map(|it| [b"127.0.0.1".as_slice(), &u32::from(it.port()).to_be_bytes()].concat());

        while let Some(at) = frame.windows(broker.len()).position(|it| it == broker) {
            frame[at..at + link.len()].copy_from_slice(&link);
        }
        frame
    }
}
