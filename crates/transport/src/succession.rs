//! Proof that a key took the place of another one: each key names the next.
//!
//! Members are known by their keys. Who has yet to hear of a new key knows a former one, and takes whoever shows this proof for the same
//! member. Guarantees: only who has a key can name the next one. Must not know: which keys are good.

use crate::ca::{CaError, Credentials, public_key_of};
use mutants::{Mutant, planted};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls_pki_types::CertificateDer;
use weft_types::KeyId;
use x509_parser::prelude::{FromDer, X509Certificate};

/// How far back the proof goes: a member makes another key once or twice a year, and a node may have been off for years.
const MAX_FORMER_KEYS: usize = 8;

/// What the holder of `next` shows beside its certificate. The first says that the key of `before` names `next`; each following one has the
/// key that signed the one before it.
pub(crate) fn name_next(before: &Credentials, next: &KeyPair) -> Result<Vec<CertificateDer<'static>>, CaError> {
    let parameters = CertificateParams::default();
    let issuer = Issuer::new(parameters.clone(), before.key_pair()?);
    let named = parameters.signed_by(next, &issuer)?.der().clone();
    let mut proof = vec![named];
    match before.succession() {
        [] => proof.push(before.certificate.clone()),
        earlier => proof.extend_from_slice(earlier),
    }
    proof.truncate(MAX_FORMER_KEYS + 1);
    Ok(proof)
}

/// The keys that the holder of a certificate had before, as far as it proves that; newest first.
pub(crate) fn former_keys(certificate: &[u8], proof: &[CertificateDer<'_>]) -> Vec<KeyId> {
    let mut found = Vec::new();
    let Ok(mut last) = public_key_of(certificate) else { return found };
    for pair in proof.windows(2).take(MAX_FORMER_KEYS) {
        let (Ok((_, named)), Ok((_, former))) =
            (X509Certificate::from_der(&pair[0]), X509Certificate::from_der(&pair[1]))
        else {
            break;
        };
        let is_of_it =
            named.public_key().subject_public_key.data.as_ref() == last.as_slice() || planted(Mutant::NameAnybody);
        let is_signed = named.verify_signature(Some(former.public_key())).is_ok() || planted(Mutant::SignedByAnybody);
        if !is_of_it || !is_signed {
            break;
        }
        last = former.public_key().subject_public_key.data.to_vec();
        found.push(KeyId::of(&last));
    }
    found
}

/// Planted bugs of this module.
#[allow(dead_code)]
mod mutants {
    weft_types::planted_bugs! {
        /// The proof of one member serves another one.
        NameAnybody,
        /// Who signed a proof is not looked at.
        SignedByAnybody,
    }
}

#[cfg(test)]
mod tests {
    use super::mutants::plant;
    use super::*;
    use crate::ca::{Authority, MemberKey};
    use crate::identity::{PeerIdentity, PeerName};
    use weft_types::ClusterId;

    const CLUSTER: ClusterId = ClusterId(5);

    fn name() -> PeerIdentity {
        PeerIdentity::client(CLUSTER, PeerName::new("hv").unwrap())
    }

    fn after(authority: &Authority, before: &Credentials) -> Credentials {
        let key = MemberKey::generate().unwrap();
        let certificate = authority.sign(&key.signing_request().unwrap(), &name()).unwrap();
        key.into_credentials_after(before, &certificate, &[authority.certificate()]).unwrap()
    }

    fn proven(credentials: &Credentials) -> Vec<KeyId> {
        former_keys(&credentials.certificate, credentials.succession())
    }

    #[test]
    fn a_key_proves_which_keys_were_before_it_also_when_it_is_read_back() {
        let authority = Authority::create(CLUSTER).unwrap();
        let first = authority.issue(&name()).unwrap();
        let second = after(&authority, &first);
        let third = after(&authority, &second);
        assert_eq!(proven(&first), []);
        assert_eq!(proven(&second), [first.key()]);
        assert_eq!(proven(&third), [second.key(), first.key()]);
        let file = tempfile::NamedTempFile::new().unwrap();
        third.save(file.path()).unwrap();
        assert_eq!(proven(&Credentials::load(file.path()).unwrap()), [second.key(), first.key()]);
        let mut last = third;
        for _ in 0..MAX_FORMER_KEYS {
            last = after(&authority, &last);
        }
        assert_eq!(proven(&last).len(), MAX_FORMER_KEYS);
    }

    #[test]
    fn nobody_takes_the_place_of_a_key_that_he_does_not_have() {
        let authority = Authority::create(CLUSTER).unwrap();
        let (owner, thief) = (authority.issue(&name()).unwrap(), authority.issue(&name()).unwrap());
        let next = after(&authority, &owner);
        // The proof of somebody else, and one that his own key signed but that ends with the certificate of the owner.
        let mut forged = name_next(&thief, &thief.key_pair().unwrap()).unwrap();
        forged[1] = owner.certificate.clone();
        let found = || [former_keys(&thief.certificate, next.succession()), former_keys(&thief.certificate, &forged)];
        assert_eq!(found(), [[], []]);
        plant(Some(Mutant::NameAnybody));
        assert_eq!(found(), [vec![owner.key()], vec![]]);
        plant(Some(Mutant::SignedByAnybody));
        assert_eq!(found(), [vec![], vec![owner.key()]]);
        plant(None);
    }
}
