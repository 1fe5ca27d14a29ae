//! Encrypts a small secret so that only the holder of a member's private key can read it.

use crate::Credentials;
use crate::mutants::{Mutant, planted};
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};

impl Credentials {
    fn sealing_key(&self) -> Option<RandomizedNonceKey> {
        let private_key: &[u8] = if planted(Mutant::SealWithoutPrivateKey) { &[] } else { self.private_key_der() };
        RandomizedNonceKey::new(&AES_256_GCM, &blake3::derive_key("weft sealed secrets 1", private_key)).ok()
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

#[cfg(test)]
mod tests {
    use crate::ca::Authority;
    use crate::mutants::{Mutant, plant};
    use weft_types::{ClusterId, NodeId};

    #[test]
    fn only_the_key_that_sealed_a_secret_unseals_it() {
        const SECRET: &[u8] = b"the key of the authority";
        let authority = Authority::create(ClusterId(5)).unwrap();
        let issue = || authority.issue(&crate::PeerIdentity::node(ClusterId(5), NodeId(3))).unwrap();
        let (own, other) = (issue(), issue());
        let mut sealed = own.seal(SECRET).unwrap();
        assert!(!sealed.windows(SECRET.len()).any(|part| part == SECRET));
        assert_eq!((own.unseal(&sealed).as_deref(), other.unseal(&sealed)), (Some(SECRET), None));
        sealed[20] ^= 1;
        assert_eq!(own.unseal(&sealed), None);

        plant(Some(Mutant::SealWithoutPrivateKey));
        assert!(other.unseal(&own.seal(SECRET).unwrap()).is_some());
    }
}
