//! Encrypts a small secret so that only the holder of a member's private key can read it.

use crate::Credentials;
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};

impl Credentials {
    fn sealing_key(&self) -> Option<RandomizedNonceKey> {
        RandomizedNonceKey::new(&AES_256_GCM, &blake3::derive_key("weft sealed secrets 1", self.private_key_der())).ok()
    }

    /// The nonce, the ciphertext and its tag. `None` if the system gives no random numbers.
    #[must_use]
    pub fn seal(&self, secret: &[u8]) -> Option<Vec<u8>> {
        let mut sealed = secret.to_vec();
        let nonce = self.sealing_key()?.seal_in_place_append_tag(Aad::empty(), &mut sealed).ok()?;
        Some([&nonce.as_ref()[..], &sealed].concat())
    }

    /// `None` if it was sealed with another key, or is damaged.
    #[must_use]
    pub fn unseal(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut rest = rest.to_vec();
        Some(self.sealing_key()?.open_in_place(Nonce::from(nonce), Aad::empty(), &mut rest).ok()?.to_vec())
    }
}
