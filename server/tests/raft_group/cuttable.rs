//! A network whose connections can fall silent: nothing is refused, and nothing arrives. It can also delay bytes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use anabranch_server::env::{BoxStream, Listener, Net, TokioNet};
use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// The connections of one node.
#[derive(Clone)]
pub struct Cuttable {
    /// Number of cuts so far, and true while the node is cut off.
    state: Arc<watch::Sender<(u64, bool)>>,
    pub incoming: Valve,
    pub outgoing: Valve,
}

/// Delays the bytes of one direction. While it is shut, it knows the tasks that wait for it.
#[derive(Clone, Default)]
pub struct Valve(Arc<Mutex<Option<Vec<Waker>>>>);

impl Valve {
    pub fn shut(&self) {
        self.0.lock().get_or_insert_default();
    }
    pub fn open(&self) {
        self.0.lock().take().into_iter().flatten().for_each(Waker::wake);
    }

    fn poll_open(&self, cx: &Context<'_>) -> Poll<()> {
        let Some(waiting) = &mut *self.0.lock() else { return Poll::Ready(()) };
        waiting.push(cx.waker().clone());
        Poll::Pending
    }
}

impl Cuttable {
    pub fn new() -> Self {
        let (incoming, outgoing) = Default::default();
        Self { state: Arc::new(watch::Sender::new((0, false))), incoming, outgoing }
    }
    /// Makes every connection fall silent for ever. New connections hang.
    pub fn cut(&self) {
        self.state.send_modify(|(cuts, cut)| {
            *cuts += 1;
            *cut = true;
        });
    }
    /// Lets new connections work again.
    pub fn heal(&self) {
        self.state.send_modify(|(_, cut)| *cut = false);
    }

    async fn wrap(&self, stream: BoxStream) -> BoxStream {
        let mut state = self.state.subscribe();
        let born = state.wait_for(|(_, cut)| !cut).await.expect("the sender is here").0;
        Box::new(Silenced { stream, net: self.clone(), born })
    }
}

#[async_trait]
impl Net for Cuttable {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let listener = TokioNet.listen(address).await?;
        Ok(Box::new(Accepting { net: self.clone(), listener }))
    }
    async fn connect(&self, address: &str) -> io::Result<BoxStream> {
        let stream = TokioNet.connect(address).await?;
        Ok(self.wrap(stream).await)
    }
}

struct Accepting {
    net: Cuttable,
    listener: Box<dyn Listener>,
}

#[async_trait]
impl Listener for Accepting {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        let (stream, from) = self.listener.accept().await?;
        Ok((self.net.wrap(stream).await, from))
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

struct Silenced {
    stream: BoxStream,
    net: Cuttable,
    born: u64,
}

impl Silenced {
    fn dead(&self) -> bool {
        self.net.state.borrow().0 != self.born
    }
}

impl AsyncRead for Silenced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.net.incoming.poll_open(cx));
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if self.dead() {
            buf.set_filled(before);
            return Poll::Pending;
        }
        read
    }
}

impl AsyncWrite for Silenced {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.net.outgoing.poll_open(cx));
        if self.dead() {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Even the end of a connection does not reach the other side.
        Poll::Ready(Ok(()))
    }
}
