//! Outbound TCP and TLS connections to configured servers that use a protocol other than HTTP.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::TcpStream;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use hyper::rt::{Read, ReadBuf, Write};
use rustls::ClientConfig;

use crate::certificates::TrustRoots;
use crate::http_transport::connect;
use crate::outbound::{Destination, Dialer, RawConnection};
use crate::resolver::Resolver;
use crate::tls::SecureStream;

/// Taken off a connection at once.
const RECEIVED_BYTES: usize = 16 << 10;

/// A dialer for one core.
pub fn dialer(runtime: &CoreRuntime, authorities: TrustRoots) -> Dialer {
    let resolver = Resolver::new(runtime.clone().into());
    Rc::new(move |to| {
        let (authorities, resolver) = (authorities.clone(), resolver.clone());
        async move {
            let plain =
                Plain { stream: connect(&resolver, &to.host, to.port).await?, to, authorities };
            match plain.to.is_secure {
                true => Box::new(plain).secure().await,
                false => Ok(Box::new(plain) as Box<dyn RawConnection>),
            }
        }
        .boxed_local()
    })
}

struct Plain {
    stream: TcpStream,
    to: Destination,
    authorities: TrustRoots,
}

impl Plain {
    fn trust(&self) -> io::Result<Arc<ClientConfig>> {
        let trust = self.authorities.client_config(self.to.trusts_anybody);
        trust.map(Arc::new).map_err(io::Error::other)
    }
}

impl RawConnection for Plain {
    fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
        self.stream.write_all(bytes).boxed_local()
    }

    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        async {
            let mut buffer = vec![0; RECEIVED_BYTES];
            let length = self.stream.read(&mut buffer).await?;
            buffer.truncate(length);
            Ok(buffer.into())
        }
        .boxed_local()
    }

    fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>> {
        async move {
            let trust = self.trust()?;
            let stream = SecureStream::connect(self.stream, trust, &self.to.host).await?;
            Ok(Box::new(Secure(stream)) as Box<dyn RawConnection>)
        }
        .boxed_local()
    }
}

struct Secure(SecureStream);

impl RawConnection for Secure {
    fn send<'a>(&'a mut self, mut bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
        async move {
            while !bytes.is_empty() {
                let stream = &mut self.0;
                let written =
                    poll_fn(|context| Pin::new(&mut *stream).poll_write(context, bytes)).await?;
                bytes = &bytes[written..];
            }
            poll_fn(|context| Pin::new(&mut self.0).poll_flush(context)).await
        }
        .boxed_local()
    }

    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        async {
            let mut memory = vec![0; RECEIVED_BYTES];
            let mut buffer = ReadBuf::new(&mut memory);
            let stream = &mut self.0;
            poll_fn(|context| Pin::new(&mut *stream).poll_read(context, buffer.unfilled())).await?;
            Ok(Bytes::copy_from_slice(buffer.filled()))
        }
        .boxed_local()
    }

    fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>> {
        async { Err(io::Error::other("the connection already uses TLS")) }.boxed_local()
    }
}

#[cfg(test)]
mod tests;
