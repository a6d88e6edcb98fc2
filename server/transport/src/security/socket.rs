//! An established connection (TCP, TLS or Unix socket), with the authenticated identities of its remote end.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::access::teams::Payer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio_rustls::TlsStream;

use super::names::Names;
use super::trust::{Remote, Trust};
use super::validity::Validity;
use crate::permit::{Admission, Permit};

/// The remote end of a connection. It is attached to every request on that connection.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The remote address, if known.
    pub address: Option<SocketAddr>,
    /// The identities that the connection has authenticated, normally by its certificate.
    pub authenticated: Arc<[Identity]>,
    /// The admission of a connection that counts towards a limit.
    pub admission: Option<Arc<Admission>>,
    /// Whether the request only keeps, moves or ends what the client already holds. A full budget does not reject it.
    pub is_upkeep: bool,
    /// The sender for [`Socket::watch_failover`].
    pub own_failover: Option<watch::Sender<bool>>,
}

impl Caller {
    /// Records that the client changes members by itself, so that it need not be told to reconnect.
    pub fn note_own_failover(&self) {
        if let Some(own_failover) = &self.own_failover {
            own_failover.send_if_modified(|is_own| !std::mem::replace(is_own, true));
        }
    }

    /// Returns who is charged for the connection and its requests: its address, until a login shows more.
    pub fn payer(&self) -> Option<Payer> {
        let admitted = self.admission.as_ref().and_then(|admission| admission.payer());
        admitted.or_else(|| Some(self.address?.ip().into()))
    }

    /// Returns the name of the cluster link if the caller is another cluster that imports data from this one.
    /// Such a caller is recognized by a certificate from a CA that is configured for that link.
    pub fn link(&self) -> Option<&str> {
        self.authenticated.iter().find(|identity| identity.scheme == "link").map(|link| link.id.as_str())
    }
}

/// A TCP, TLS or Unix socket connection and its [`Caller`].
#[derive(Debug)]
pub struct Socket {
    stream: Box<dyn Stream>,
    pub(crate) caller: Caller,
    /// Whether the client uses plaintext on a port that requires TLS. The frontend must then respond with an
    /// error.
    pub lacks_tls: bool,
    /// Counts this connection towards the listener's connection limit until the socket is dropped.
    pub permit: Option<Permit>,
    /// Fails every read and write once the remote end's certificate is no longer trusted.
    validity: Option<Box<Validity>>,
    /// Bytes that were already read and are returned again by the next read.
    put_back: Bytes,
}

trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static> Stream for S {}

impl Socket {
    fn new(stream: Box<dyn Stream>, caller: Caller, validity: Option<Box<Validity>>) -> Socket {
        Socket { stream, caller, lacks_tls: false, permit: None, validity, put_back: Bytes::new() }
    }

    /// Wraps a plaintext connection.
    pub fn plain(stream: TcpStream, address: Option<SocketAddr>) -> Socket {
        let caller = Caller { address, ..Caller::default() };
        Socket::new(Box::new(stream), caller, None)
    }

    /// Wraps a TLS connection after its handshake, and extracts the caller's identities from its certificate.
    /// `remote` says what kind of party the caller is. If the caller is another cluster that imports data
    /// from this one, its only identity is the name of the link between the two clusters.
    pub(super) fn tls(
        stream: TlsStream<TcpStream>,
        address: Option<SocketAddr>,
        remote: Remote,
        trust: watch::Receiver<Arc<Trust>>,
    ) -> Socket {
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let authenticated = match (&remote, chain.first()) {
            (Remote::Importer(link), _) => [Identity::of_link(link)].into(),
            (_, Some(own)) => Names::of(own).unwrap_or_default().identities().into(),
            (_, None) => Arc::default(),
        };
        let validity = (!chain.is_empty()).then(|| Box::new(Validity::new(remote, chain, trust)));
        let caller = Caller { address, authenticated, is_encrypted: true, ..Caller::default() };
        Socket::new(Box::new(stream), caller, validity)
    }

    /// Wraps a connection to the admin socket, whose caller is the superuser.
    pub fn of_superuser(stream: UnixStream) -> Socket {
        let authenticated = [Identity::superuser()].into();
        let caller = Caller { authenticated, ..Caller::default() };
        Socket::new(Box::new(stream), caller, None)
    }

    /// Makes the next read return `bytes` first. Used to restore the bytes that protocol detection has
    /// consumed.
    pub fn put_back(&mut self, bytes: &[u8]) {
        self.put_back = Bytes::copy_from_slice(bytes);
    }

    /// Enforces the connection's timeouts on `outcome`, the result of polling a read or write. A pending
    /// result becomes an error if the connection has timed out, or was evicted to free a slot for a newer
    /// one.
    fn supervise<T>(
        &mut self,
        context: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
        bytes_read: usize,
    ) -> Poll<io::Result<T>> {
        match &mut self.permit {
            Some(permit) => permit.supervise(context, outcome, bytes_read),
            None => outcome,
        }
    }

    /// Returns a channel that reports [`Caller::note_own_failover`], and closes once the connection and its requests
    /// have ended.
    pub fn watch_failover(&mut self) -> watch::Receiver<bool> {
        self.caller.own_failover.get_or_insert_default().subscribe()
    }

    /// Returns the remote end's address and identities.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }
}

impl tonic::transport::server::Connected for Socket {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller().clone()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(validity) = &mut self.validity {
            validity.check_and_watch(context)?;
        }
        if !self.put_back.is_empty() {
            let length = self.put_back.len().min(buffer.remaining());
            buffer.put_slice(&self.put_back.split_to(length));
            return Poll::Ready(Ok(()));
        }
        let filled = buffer.filled().len();
        let outcome = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.supervise(context, outcome, buffer.filled().len() - filled)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.validity.as_deref_mut().map_or(Ok(()), Validity::check)?;
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.supervise(context, outcome, 0)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.validity.as_deref_mut().map_or(Ok(()), Validity::check)?;
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(context, bytes);
        self.supervise(context, outcome, 0)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
