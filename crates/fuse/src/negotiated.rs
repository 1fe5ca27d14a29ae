//! What kernel and mount agreed on when the mount began (`FUSE_INIT`), for a process that goes on with it: the kernel says it once.
//!
//! Guarantees: the next process is offered exactly what was agreed on, whatever it would have asked for. Must not know: what it means.

use std::sync::{Arc, OnceLock};

const HEADER_BYTES: usize = 40;
const OP_INIT: u32 = 26;
/// Of `fuse_init_in`: version and read-ahead come before.
const ASKED_FLAGS_AT: usize = HEADER_BYTES + 12;
const ASKED_MORE_FLAGS_AT: usize = HEADER_BYTES + 16;
/// Of `fuse_init_out`, behind its header.
const AGREED_FLAGS_AT: usize = 16 + 12;
const AGREED_MORE_FLAGS_AT: usize = 16 + 32;
/// There are more flags.
const INIT_EXT: u32 = 1 << 30;
/// `FUSE_HAS_RESEND`, of the further flags: the kernel asks again what was read and not answered.
const HAS_RESEND: u32 = 1 << (39 - 32);

#[derive(Clone, Default)]
pub struct Negotiated {
    asked: Arc<OnceLock<Vec<u8>>>,
    /// The flags of the answer.
    agreed: Arc<OnceLock<(u32, u32)>>,
}

fn word(message: &[u8], at: usize) -> Option<u32> {
    message.get(at..at + 4)?.try_into().ok().map(u32::from_ne_bytes)
}

fn limit(message: &mut [u8], at: usize, flags: u32) {
    if let Some(asked) = word(message, at) {
        message[at..at + 4].copy_from_slice(&(asked & flags).to_ne_bytes());
    }
}

/// Whether the kernel that has sent this `FUSE_INIT` asks again what was not answered.
pub fn resends(init: &[u8]) -> bool {
    word(init, ASKED_MORE_FLAGS_AT).is_some_and(|flags| flags & HAS_RESEND != 0)
}

impl Negotiated {
    /// A request on its way to whoever negotiates.
    pub fn asked(&self, request: &[u8]) {
        if word(request, 4) == Some(OP_INIT) {
            let _ = self.asked.set(request.to_vec());
        }
    }

    /// An answer. The first one is that to the first request.
    pub fn answered(&self, answer: &[u8]) {
        if let (None, Some(flags)) = (self.agreed.get(), word(answer, AGREED_FLAGS_AT)) {
            let _ = self.agreed.set((flags, word(answer, AGREED_MORE_FLAGS_AT).unwrap_or(0)));
        }
    }

    /// Whether the kernel asks again what was not answered: Linux 6.9 and later.
    pub fn resends(&self) -> bool {
        self.asked.get().is_some_and(|asked| resends(asked))
    }

    /// The request as the next process is to see it. It has no number, so its answer goes nowhere.
    pub fn again(&self) -> Option<Vec<u8>> {
        let (mut request, (flags, further)) = (self.asked.get()?.clone(), *self.agreed.get()?);
        request.get_mut(8..16)?.fill(0);
        limit(&mut request, ASKED_FLAGS_AT, flags | INIT_EXT);
        limit(&mut request, ASKED_MORE_FLAGS_AT, further | HAS_RESEND);
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(words: &[(usize, u32)]) -> Vec<u8> {
        let mut message = vec![0; 104];
        for (at, word) in words {
            message[*at..at + 4].copy_from_slice(&word.to_ne_bytes());
        }
        message
    }

    #[test]
    fn the_next_process_is_offered_what_was_agreed_on_and_nothing_else() {
        let negotiated = Negotiated::default();
        negotiated.asked(&message(&[(4, 3)]));
        assert!(negotiated.again().is_none() && !negotiated.resends(), "another request");
        negotiated.asked(&message(&[(4, OP_INIT), (8, 2), (52, INIT_EXT | 0b111), (56, HAS_RESEND | 0b11)]));
        negotiated.answered(&message(&[(28, 0b101), (48, 0b10)]));
        negotiated.answered(&message(&[(28, 0b1000)]));
        let expected = message(&[(4, OP_INIT), (52, INIT_EXT | 0b101), (56, HAS_RESEND | 0b10)]);
        assert_eq!(negotiated.again(), Some(expected));
        assert!(negotiated.resends());
    }
}
