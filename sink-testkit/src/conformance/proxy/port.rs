//! A local port that stays reserved while nothing listens on it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket, TcpStream};

pub(super) struct Port {
    address: SocketAddr,
    _reservation: TcpSocket,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Buffers {
    /// The system's default buffers, which on loopback accept megabytes in one write.
    Default,
    Small,
}

impl Port {
    pub(super) fn reserve() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        // Share the port only after binding, or the system could choose another proxy's port.
        share(&socket)?;
        Ok(Self {
            address: socket.local_addr()?,
            _reservation: socket,
        })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn listen(&self, buffers: Buffers) -> io::Result<TcpListener> {
        let socket = self.bind()?;
        if buffers == Buffers::Small {
            socket.set_recv_buffer_size(8 * 1024)?;
            // Linux derives the size of the client's send buffer from the segment size.
            #[cfg(target_os = "linux")]
            socket2::SockRef::from(&socket).set_tcp_mss(1200)?;
        }
        socket.listen(1024)
    }

    /// Listens with a full backlog until the future is dropped. Linux then ignores attempts to
    /// connect; other systems may complete them.
    pub(super) fn congest(&self) -> io::Result<impl Future<Output = ()> + use<>> {
        let (listener, address) = (self.bind()?.listen(0)?, self.address);
        Ok(async move {
            let _sockets = (listener, TcpStream::connect(address).await);
            std::future::pending::<()>().await;
        })
    }

    fn bind(&self) -> io::Result<TcpSocket> {
        let socket = TcpSocket::new_v4()?;
        share(&socket)?;
        socket.bind(self.address)?;
        Ok(socket)
    }
}

fn share(socket: &TcpSocket) -> io::Result<()> {
    #[cfg(unix)]
    socket.set_reuseport(true)?;
    socket.set_reuseaddr(true)
}
