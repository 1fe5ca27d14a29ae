//! Reads of an open file (SEMANTICS S3.1, S3.2).

use super::OpenFile;
use crate::core::{Life, Operation, Outcome};
use crate::files::local_lease;
use crate::session::Session;
use bytes::{Bytes, BytesMut};
use weft_types::ErrorKind;

impl<S: Session> OpenFile<S> {
    /// Up to `length` bytes at `offset`; fewer only at the end of the file.
    ///
    /// # Errors
    /// `Io` when no replica has a good copy; `TimedOut`, `Fenced`.
    pub async fn read(&self, offset: u64, length: u32) -> Result<Bytes, ErrorKind> {
        self.session().check_fence()?;
        self.before_use().await?;
        self.file.used();
        let wanted = offset.saturating_add(u64::from(length));
        if wanted > self.size_bytes() {
            // Near the end somebody else may have made it longer.
            self.file.refresh().await?;
        }
        loop {
            let life = self.life()?;
            match self.read_once(offset, wanted, life).await {
                // Another host has truncated it since this session looked.
                Err(ErrorKind::Stale) => self.file.known.refresh_past(life).await?,
                result => return result,
            }
        }
    }

    async fn read_once(&self, offset: u64, wanted: u64, life: Life) -> Result<Bytes, ErrorKind> {
        let lineage = self.file.known.lineage(life).await?;
        let end = wanted.min(self.file.known.readable_bytes());
        if offset >= end {
            return Ok(Bytes::new());
        }
        let unshared = local_lease::unshared(&self.files, &self.file, life);
        let answers: Vec<_> = self
            .parts(offset..end)?
            .into_iter()
            .map(|part| {
                self.session().submit(
                    Some(self.inode()),
                    Operation::Read {
                        chunk: part.chunk,
                        offset_bytes: part.bytes.start,
                        length_bytes: part.bytes.end - part.bytes.start,
                        generation: life.generation,
                        unshared,
                    }
                    .on(&lineage),
                )
            })
            .collect();
        let mut pieces = Vec::with_capacity(answers.len());
        for answer in answers {
            match answer.await? {
                Outcome::Read(bytes) => pieces.push(bytes),
                _ => return Err(ErrorKind::Io("a read was answered with something else".into())),
            }
        }
        self.file.confirm(life).await?;
        Ok(joined(pieces))
    }
}

fn joined(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 {
        return pieces.pop().unwrap_or_default();
    }
    let mut whole = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
    for piece in pieces {
        whole.extend_from_slice(&piece);
    }
    whole.freeze()
}
