//! XDR (RFC 4506). Reading allocates nothing, whatever length a message claims.

use bytes::{Buf, BufMut, Bytes};

/// Each method returns `None` for what is malformed or cut short.
pub struct Reader(pub Bytes);

impl Reader {
    pub fn u32(&mut self) -> Option<u32> {
        self.0.try_get_u32().ok()
    }

    pub fn u64(&mut self) -> Option<u64> {
        self.0.try_get_u64().ok()
    }

    /// A boolean, and the value if it is true.
    #[expect(clippy::option_option, reason = "the outer one is for a malformed message")]
    pub fn optional<T>(&mut self, value: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        match self.u32()? {
            0 => Some(None),
            1 => value(self).map(Some),
            _ => None,
        }
    }

    pub fn opaque(&mut self, most_bytes: usize) -> Option<Bytes> {
        let length_bytes = Some(self.u32()? as usize)
            .filter(|bytes| *bytes <= most_bytes && bytes.next_multiple_of(4) <= self.0.len())?;
        let mut padded = self.0.split_to(length_bytes.next_multiple_of(4));
        padded.truncate(length_bytes);
        Some(padded)
    }
}

#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.0.put_u32(value);
        self
    }

    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.0.put_u64(value);
        self
    }

    pub fn words(&mut self, words: &[u32]) -> &mut Self {
        words.iter().fold(self, |writer, word| writer.u32(*word))
    }

    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u32(value.into())
    }

    pub fn opaque(&mut self, value: &[u8]) -> &mut Self {
        self.u32(value.len() as u32).0.extend_from_slice(value);
        self.0.extend_from_slice(padding(value.len()));
        self
    }
}

pub fn padding(length_bytes: usize) -> &'static [u8] {
    &[0; 3][..length_bytes.next_multiple_of(4) - length_bytes]
}
