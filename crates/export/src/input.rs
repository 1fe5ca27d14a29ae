//! Reads the messages of a client. The caller checks each length against its protocol's limit before it asks for so many bytes.

use crate::CLIENT_PATIENCE;
use bytes::{Bytes, BytesMut};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Several small requests are read with one system call.
const READ_AHEAD_BYTES: usize = 32 << 10;
/// Behind a large message only the next header is read, because what is read ahead has to be copied.
const HEADER_BYTES: usize = 512;

/// The error that ends the connection of a client which breaks its protocol.
pub fn violation(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

pub struct Input {
    reader: Box<dyn AsyncRead + Unpin>,
    buffer: BytesMut,
}

impl Input {
    pub fn new(reader: impl AsyncRead + Unpin + 'static) -> Self {
        Self { reader: Box::new(reader), buffer: BytesMut::new() }
    }

    /// Whether bytes were read that no call has returned.
    #[must_use]
    pub fn has_read_ahead(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// The start of a message, whenever it comes.
    ///
    /// # Errors
    /// `UnexpectedEof` when the client has closed the connection.
    pub async fn begin<const BYTES: usize>(&mut self) -> io::Result<[u8; BYTES]> {
        self.fill(BYTES).await?;
        let mut start = [0; BYTES];
        start.copy_from_slice(&self.buffer.split_to(BYTES));
        Ok(start)
    }

    /// The rest of a message.
    ///
    /// # Errors
    /// Also when it does not come within [`CLIENT_PATIENCE`].
    pub async fn take(&mut self, length_bytes: usize) -> io::Result<Bytes> {
        if self.buffer.len() < length_bytes {
            tokio::time::timeout(CLIENT_PATIENCE, self.fill(length_bytes)).await??;
        }
        let taken = self.buffer.split_to(length_bytes).freeze();
        if length_bytes > READ_AHEAD_BYTES {
            // An idle connection must not keep the allocation of its largest request.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Ok(taken)
    }

    async fn fill(&mut self, length_bytes: usize) -> io::Result<()> {
        while self.buffer.len() < length_bytes {
            if self.buffer.capacity() < length_bytes {
                let ahead_bytes = if length_bytes > READ_AHEAD_BYTES { HEADER_BYTES } else { READ_AHEAD_BYTES };
                let mut larger = BytesMut::with_capacity(length_bytes + ahead_bytes);
                larger.extend_from_slice(&self.buffer);
                self.buffer = larger;
            }
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}
