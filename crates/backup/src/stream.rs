//! Records as bytes, for a file or a pipe.
//!
//! `WEFTSNAP`, the version, then for each record its length, its postcard encoding and a BLAKE3. Numbers have 32 bits, lowest byte
//! first. Each hash covers the one before it, so a record is checked before it is used, and the last hash is that of everything.

use crate::error::{Error, Result};
use crate::order::Order;
use crate::record::Record;
use blake3::Hash;
use std::io::{self, Read, Write};

const MAGIC: [u8; 8] = *b"WEFTSNAP";
pub const VERSION: u32 = 1;
/// A record has up to 1 MiB of data, or as much of extended attributes and three paths.
const MAX_RECORD_BYTES: u32 = (1 << 20) + (64 << 10);

fn preamble() -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes()].concat()
}

fn chained(before: &Hash, body: &[u8]) -> Hash {
    blake3::keyed_hash(before.as_bytes(), body)
}

pub struct Writer<W> {
    to: W,
    hash: Hash,
}

impl<W: Write> Writer<W> {
    /// # Errors
    /// Those of `to`.
    pub fn new(mut to: W) -> io::Result<Self> {
        to.write_all(&preamble())?;
        Ok(Self { to, hash: blake3::hash(&preamble()) })
    }

    /// The last record flushes.
    ///
    /// # Errors
    /// Those of what is written to.
    pub fn write(&mut self, record: &Record) -> io::Result<()> {
        let body = postcard::to_vec(record).map_err(io::Error::other)?;
        let length = u32::try_from(body.len()).ok().filter(|length| *length <= MAX_RECORD_BYTES);
        let length = length.ok_or_else(|| io::Error::other("a record is too long"))?;
        self.hash = chained(&self.hash, &body);
        for part in [&length.to_le_bytes()[..], &body, self.hash.as_bytes()] {
            self.to.write_all(part)?;
        }
        if *record == Record::End { self.to.flush() } else { Ok(()) }
    }
}

pub struct Reader<R> {
    from: R,
    hash: Hash,
    whole_bytes: u64,
    order: Order,
}

impl<R: Read> Reader<R> {
    /// # Errors
    /// When it is no stream, or one of another version.
    pub fn new(from: R) -> Result<Self> {
        let mut reader = Self { from, hash: blake3::hash(&preamble()), whole_bytes: 0, order: Order::default() };
        if reader.array()? != MAGIC {
            return Err(Error::NoStream);
        }
        match u32::from_le_bytes(reader.array()?) {
            VERSION => Ok(Self { whole_bytes: preamble().len() as u64, ..reader }),
            other => Err(Error::UnknownVersion(other)),
        }
    }

    /// The next record. [`Record::End`] is the last, and comes only when all of the stream was good.
    ///
    /// # Errors
    /// When the stream is cut off, damaged or not valid.
    pub fn read(&mut self) -> Result<Record> {
        let damaged = Error::Damaged { whole_bytes: self.whole_bytes };
        let length = u32::from_le_bytes(self.array()?);
        if length > MAX_RECORD_BYTES {
            return Err(damaged);
        }
        let mut body = vec![0; length as usize];
        self.fill(&mut body)?;
        self.hash = chained(&self.hash, &body);
        if Hash::from_bytes(self.array()?) != self.hash {
            return Err(damaged);
        }
        self.whole_bytes += (size_of::<u32>() + body.len() + blake3::OUT_LEN) as u64;
        let Ok((record, [])) = postcard::take_from_bytes(&body) else {
            return Err(Error::Malformed("a record does not decode"));
        };
        self.order.admit(&record).map_err(Error::Malformed)?;
        if record != Record::End {
            return Ok(record);
        }
        match self.fill(&mut [0]) {
            Err(Error::CutOff { .. }) => Ok(record),
            Err(other) => Err(other),
            Ok(()) => Err(Error::Trailing { whole_bytes: self.whole_bytes }),
        }
    }

    fn array<const BYTES: usize>(&mut self) -> Result<[u8; BYTES]> {
        let mut bytes = [0; BYTES];
        self.fill(&mut bytes).map(|()| bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result {
        self.from.read_exact(bytes).map_err(|cause| match cause.kind() {
            io::ErrorKind::UnexpectedEof => Error::CutOff { whole_bytes: self.whole_bytes },
            _ => Error::System { doing: "read the stream", cause },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::sample;

    /// Backups outlive releases: this file never changes.
    const GOLDEN: &[u8] = include_bytes!("../released/stream-1.bin");

    fn encode(records: &[Record]) -> Vec<u8> {
        let mut writer = Writer::new(Vec::new()).unwrap();
        records.iter().for_each(|record| writer.write(record).unwrap());
        writer.to
    }

    fn decode(bytes: &[u8]) -> Result<Vec<Record>> {
        let (mut reader, mut records) = (Reader::new(bytes)?, Vec::new());
        while records.last() != Some(&Record::End) {
            records.push(reader.read()?);
        }
        Ok(records)
    }

    #[test]
    fn the_released_format_is_written_and_read() {
        assert_eq!(encode(&sample()), GOLDEN);
        assert_eq!(decode(GOLDEN).unwrap(), sample());
    }

    #[test]
    fn every_cut_and_every_flipped_bit_is_noticed() {
        for at in 0..GOLDEN.len() {
            assert!(matches!(decode(&GOLDEN[..at]), Err(Error::CutOff { .. })), "cut at {at}");
            for bit in 0..8 {
                let mut bytes = GOLDEN.to_vec();
                bytes[at] ^= 1 << bit;
                assert!(decode(&bytes).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn a_whole_record_that_is_missing_and_a_second_stream_are_noticed() {
        let end_of = |records| encode(&sample()[..records]).len();
        let without_data = [&GOLDEN[..end_of(4)], &GOLDEN[end_of(5)..]].concat();
        assert!(
            matches!(decode(&without_data), Err(Error::Damaged { whole_bytes }) if whole_bytes == end_of(4) as u64)
        );
        assert!(matches!(decode(&GOLDEN.repeat(2)), Err(Error::Trailing { .. })));
        assert!(matches!(decode(&encode(&sample()[1..])), Err(Error::Malformed(_))));
    }
}
