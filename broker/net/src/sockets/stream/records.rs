//! Trial: TLS 1.3 records without the copies of rustls. It has no key updates and no alerts.
#![allow(unreachable_pub, missing_docs)]

use std::io::{self, IoSlice, Read};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use flowstone_security::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use flowstone_security::rustls::{Connection, ConnectionTrafficSecrets};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

#[derive(Debug)]
struct Key(LessSafeKey, [u8; 12], u64);

impl Key {
    fn new((number, secrets): (u64, ConnectionTrafficSecrets)) -> Self {
        let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else { panic!("another cipher") };
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key.as_ref()).expect("a key"));
        Self(key, iv.as_ref().try_into().expect("12 bytes"), number)
    }

    fn nonce(&mut self) -> Nonce {
        let mut nonce = self.1;
        nonce[4..].iter_mut().zip(self.2.to_be_bytes()).for_each(|(to, from)| *to ^= from);
        self.2 += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

#[derive(Debug)]
pub struct Records {
    socket: TcpStream,
    tx: Key,
    rx: Key,
    input: Vec<u8>,
    plain: std::ops::Range<usize>,
    sealed: std::ops::Range<usize>,
    output: Vec<u8>,
    sent: usize,
}

impl Records {
    pub fn new(socket: TcpStream, mut connection: Connection, unread: &[u8]) -> Self {
        let mut input = Vec::new();
        let _ = connection.reader().read_to_end(&mut input);
        let plain = 0..input.len();
        input.extend_from_slice(unread);
        let sealed = plain.end..input.len();
        input.resize(flowstone_security::trial!("READ", 128) << 10, 0);
        let secrets = connection.dangerous_extract_secrets().expect("secrets");
        let (tx, rx) = (Key::new(secrets.tx), Key::new(secrets.rx));
        Self { socket, tx, rx, input, plain, sealed, output: Vec::new(), sent: 0 }
    }

    fn drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.output.len() {
            self.sent += ready!(Pin::new(&mut self.socket).poll_write(cx, &self.output[self.sent..]))?;
        }
        self.output.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Records {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buf.filled().len());
        loop {
            let bytes = this.plain.len().min(buf.remaining());
            buf.put_slice(&this.input[this.plain.start..][..bytes]);
            this.plain.start += bytes;
            if buf.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            if let Some((head, rest)) = this.input[this.sealed.clone()].split_first_chunk_mut::<5>()
                && let Some(body) = rest.get_mut(..usize::from(u16::from_be_bytes([head[3], head[4]])))
            {
                let (nonce, start) = (this.rx.nonce(), this.sealed.start + 5);
                this.sealed.start = start + body.len();
                let Ok([plain @ .., 23]) = this.rx.0.open_in_place(nonce, Aad::from(*head), body) else {
                    return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
                };
                this.plain = start..start + plain.len();
                continue;
            }
            if buf.filled().len() > before {
                return Poll::Ready(Ok(()));
            }
            this.input.copy_within(this.sealed.clone(), 0);
            this.sealed = 0..this.sealed.len();
            let mut free = ReadBuf::new(&mut this.input[this.sealed.end..]);
            ready!(Pin::new(&mut this.socket).poll_read(cx, &mut free))?;
            if free.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.sealed.end += free.filled().len();
        }
    }
}

impl AsyncWrite for Records {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (this, mut taken) = (self.get_mut(), 0);
        ready!(this.drain(cx))?;
        for part in bufs.iter().flat_map(|part| part.chunks(16 << 10)) {
            let [high, low] = (part.len() as u16 + 17).to_be_bytes();
            let (head, nonce) = ([23, 3, 3, high, low], this.tx.nonce());
            this.output.extend_from_slice(&head);
            this.tx.0.seal_out_of_place_append(nonce, Aad::from(head), part, &[23], &mut this.output).expect("sealed");
            taken += part.len();
            if taken >= flowstone_security::trial!("WRITE", 256) << 10 {
                break;
            }
        }
        let _ = this.drain(cx)?;
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().drain(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.drain(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
