//! A network path to a server that can go silent.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::wire::read_frame;

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    /// The broker advertises its own address, which would lead the client around the link.
    Kafka,
    Other,
}

pub(super) struct Link {
    pub(super) address: SocketAddr,
    server: SocketAddr,
    protocol: Protocol,
    is_silent: AtomicBool,
    has_lost_data: AtomicBool,
}

impl Link {
    /// Relays connections to `server` until the runtime ends.
    pub(super) async fn to(server: SocketAddr, protocol: Protocol) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            server,
            protocol,
            is_silent: AtomicBool::new(false),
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
    pub(super) fn silence(&self) {
        self.is_silent.store(true, Ordering::SeqCst);
    }

    pub(super) fn has_lost_data(&self) -> bool {
        self.has_lost_data.load(Ordering::SeqCst)
    }

    async fn relay(self: Arc<Self>, mut client: TcpStream) -> io::Result<()> {
        let mut server = TcpStream::connect(self.server).await?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();

        tokio::select! {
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
