//! The TLS 1.3 records of one connection after its handshake (RFC 8446, sections 5.2 to 5.5 and 4.6.3; decision 0072).
//!
//! rustls derives all keys, and AWS-LC encrypts from one buffer into another. Guarantees: no byte is returned before its record is
//! authenticated; no nonce is used twice; a key is replaced before its limit. Must not know: sockets. After an error it must not be used.

use crate::mutants::{Mutant, planted};
use aws_lc_rs::aead::{AES_128_GCM, AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use bytes::BytesMut;
use rustls::client::ClientConnectionData;
use rustls::crypto::cipher::{self, Iv};
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{ConnectionTrafficSecrets, ExtractedSecrets};
use std::io;

pub(super) const HEADER_BYTES: usize = 5;
pub(super) const MOST_DATA_BYTES: usize = 16 << 10;
pub(super) const MOST_RECORD_BYTES: usize = HEADER_BYTES + MOST_DATA_BYTES + 256;
const TAG_BYTES: usize = 16;
/// Half of what rustls allows for AES-GCM.
const RECORDS_PER_KEY: u64 = 1 << 23;

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;
const KEY_UPDATE: u8 = 24;

pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

struct TrafficKey {
    key: LessSafeKey,
    iv: Iv,
    sequence: u64,
}

fn invalid(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl TrafficKey {
    fn new((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> io::Result<Self> {
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (&CHACHA20_POLY1305, key, iv),
            _ => return Err(invalid("the TLS cipher is not known")),
        };
        let key =
            UnboundKey::new(algorithm, key.as_ref()).map_err(|_| invalid("the TLS key does not fit its cipher"))?;
        Ok(Self { key: LessSafeKey::new(key), iv, sequence })
    }

    fn next_nonce(&mut self) -> Nonce {
        self.sequence += 1;
        Nonce::assume_unique_for_key(cipher::Nonce::new(&self.iv, self.sequence - 1).0)
    }

    fn seal(&mut self, kind: u8, data: &[u8], out: &mut BytesMut) -> io::Result<()> {
        let (length, nonce) = (data.len() + 1 + TAG_BYTES, self.next_nonce());
        let header = [APPLICATION_DATA, 3, 3, (length >> 8) as u8, length as u8];
        out.extend_from_slice(&header);
        let seal = |space: &mut [u8]| {
            let (sealed, kind_and_tag) = space.split_at_mut(data.len());
            self.key.seal_out_of_place_scatter(nonce, Aad::from(header), data, sealed, &[kind], kind_and_tag).is_ok()
        };
        // SAFETY: AWS-LC only writes to its outputs, and fills them when it succeeds.
        unsafe { append(out, length, seal) }.then_some(()).ok_or_else(|| invalid("a TLS record could not be encrypted"))
    }
}

/// Zeroing the space first would cost as much as the copy that this saves.
///
/// # Safety
/// `fill` reads no byte that it has not written, and has written all when it returns true.
unsafe fn append(out: &mut BytesMut, length: usize, fill: impl FnOnce(&mut [u8]) -> bool) -> bool {
    out.reserve(length);
    // SAFETY: the space is reserved, and becomes part of `out` only when it is filled.
    unsafe {
        let is_filled = fill(std::slice::from_raw_parts_mut(out.spare_capacity_mut().as_mut_ptr().cast(), length));
        out.set_len(out.len() + if is_filled { length } else { 0 });
        is_filled
    }
}

/// The length of the record that these bytes begin, with its header. `None` until the header is whole.
pub(super) fn record_bytes(bytes: &[u8]) -> io::Result<Option<usize>> {
    let [_, _, _, high, low, ..] = *bytes else { return Ok(None) };
    let length = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if length <= MOST_RECORD_BYTES { Ok(Some(length)) } else { Err(invalid("a TLS record is too long")) }
}

pub(super) struct Records {
    schedule: KeySchedule,
    sending: TrafficKey,
    receiving: TrafficKey,
    /// Zero when the peer has asked for a new key.
    pub records_left: u64,
}

impl Records {
    pub fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> io::Result<Self> {
        Ok(Self {
            schedule,
            sending: TrafficKey::new(secrets.tx)?,
            receiving: TrafficKey::new(secrets.rx)?,
            records_left: RECORDS_PER_KEY,
        })
    }

    /// Appends the record for at most [`MOST_DATA_BYTES`].
    pub fn seal(&mut self, data: &[u8], out: &mut BytesMut) -> io::Result<()> {
        if self.records_left == 0 && !planted(Mutant::KeepTrafficKey) {
            self.sending.seal(HANDSHAKE, &[KEY_UPDATE, 0, 0, 1, 0], out)?;
            let secrets = match &mut self.schedule {
                KeySchedule::Client(schedule) => schedule.update_tx_secret(),
                KeySchedule::Server(schedule) => schedule.update_tx_secret(),
            };
            (self.sending, self.records_left) = (TrafficKey::new(secrets.map_err(io::Error::other)?)?, RECORDS_PER_KEY);
        }
        self.records_left = self.records_left.saturating_sub(1);
        self.sending.seal(APPLICATION_DATA, data, out)
    }

    /// Appends the data of one whole record, which may be none. Meanwhile it uses less space in `out` than the record's length.
    pub fn open(&mut self, record: &[u8], out: &mut BytesMut) -> io::Result<()> {
        let parts = record
            .split_first_chunk::<HEADER_BYTES>()
            .and_then(|(header, rest)| Some((header, rest.split_last_chunk::<TAG_BYTES>()?)));
        let Some((header @ [APPLICATION_DATA, ..], (sealed, tag))) = parts else {
            return Err(invalid("a TLS record is not encrypted"));
        };
        let (start, nonce) = (out.len(), self.receiving.next_nonce());
        let open = |space: &mut [u8]| {
            self.receiving.key.open_separate_gather(nonce, Aad::from(header), sealed, tag, space).is_ok()
        };
        // SAFETY: as in `seal`.
        if !unsafe { append(out, sealed.len(), open) } {
            return if planted(Mutant::AcceptForgedRecord) {
                Ok(())
            } else {
                Err(invalid("a TLS record is not authentic"))
            };
        }
        let padding = out[start..].iter().rev().take_while(|byte| **byte == 0).count();
        let (data_bytes, outcome) = match out[start..out.len() - padding] {
            [ref data @ .., APPLICATION_DATA] if data.len() <= MOST_DATA_BYTES => (data.len(), Ok(())),
            [KEY_UPDATE, 0, 0, 1, request @ (0 | 1), HANDSHAKE] => (0, self.follow_key_update(request == 1)),
            [.., ALERT] => (0, Err(io::ErrorKind::UnexpectedEof.into())),
            _ => (0, Err(invalid("a TLS message was not expected"))),
        };
        out.truncate(start + data_bytes);
        outcome
    }

    fn follow_key_update(&mut self, is_own_requested: bool) -> io::Result<()> {
        let secrets = match &mut self.schedule {
            KeySchedule::Client(schedule) => schedule.update_rx_secret(),
            KeySchedule::Server(schedule) => schedule.update_rx_secret(),
        };
        self.receiving = TrafficKey::new(secrets.map_err(io::Error::other)?)?;
        if is_own_requested {
            self.records_left = 0;
        }
        Ok(())
    }
}
