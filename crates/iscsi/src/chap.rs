//! CHAP with MD5, one-way and mutual (RFC 7143 12.1.3). PURE.

use crate::keys::{Keys, number};
use crate::mutants::{Mutant, planted};
use base64::Engine;
use md5::{Digest, Md5};

#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    pub secret: String,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Secrets {
    pub initiator: Credentials,
    /// For initiators that authenticate the target in turn.
    pub target: Option<Credentials>,
}

/// Random for each login.
#[derive(Clone, Copy)]
pub struct Challenge {
    pub id: u8,
    pub bytes: [u8; 16],
}

pub fn response(id: u8, secret: &str, challenge: &[u8]) -> Vec<u8> {
    Md5::digest([&[id], secret.as_bytes(), challenge].concat()).to_vec()
}

pub fn encode(bytes: &[u8]) -> String {
    bytes.iter().fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}

pub fn decode(value: &str) -> Option<Vec<u8>> {
    let (prefix, digits) = value.split_at_checked(2)?;
    match prefix {
        "0b" | "0B" => base64::engine::general_purpose::STANDARD.decode(digits).ok(),
        "0x" | "0X" => {
            let nibbles: Vec<u8> =
                digits.chars().map(|digit| digit.to_digit(16).map(|nibble| nibble as u8)).collect::<Option<_>>()?;
            Some(nibbles.rchunks(2).rev().map(|pair| pair.iter().fold(0, |byte, nibble| byte << 4 | nibble)).collect())
        }
        _ => None,
    }
}

impl Challenge {
    pub fn offer(self, algorithms: &str, reply: &mut Keys) -> Result<(), &'static str> {
        const MD5: usize = 5;
        if !algorithms.split(',').any(|algorithm| number(algorithm) == Some(MD5)) {
            return Err("it does not offer CHAP with MD5");
        }
        reply.add("CHAP_A", MD5);
        reply.add("CHAP_I", self.id);
        reply.add("CHAP_C", encode(&self.bytes));
        Ok(())
    }

    /// Checks the initiator's response, and only then answers its challenge.
    pub fn check(self, secrets: &Secrets, keys: &mut Keys, reply: &mut Keys) -> Result<(), &'static str> {
        let (user, found) =
            (keys.take("CHAP_N"), keys.take("CHAP_R").and_then(|value| decode(&value)).unwrap_or_default());
        // Hashes are compared in constant time.
        let is_right = blake3::hash(&found) == blake3::hash(&response(self.id, &secrets.initiator.secret, &self.bytes));
        if !is_right || user.as_ref() != Some(&secrets.initiator.user) {
            return Err("its CHAP user or secret is wrong");
        }
        let (id, challenge) = match (keys.take("CHAP_I"), keys.take("CHAP_C")) {
            (None, None) => return Ok(()),
            (id, challenge) => {
                (id.and_then(|id| u8::try_from(number(&id)?).ok()), challenge.and_then(|value| decode(&value)))
            }
        };
        let challenge =
            challenge.filter(|bytes| !bytes.is_empty() && (*bytes != self.bytes || planted(Mutant::ReflectChallenge)));
        let (id, challenge) = id.zip(challenge).ok_or("its CHAP challenge is malformed, or is the target's own")?;
        let target = secrets.target.as_ref().ok_or("it asks for mutual CHAP, and chap.toml has no target_secret")?;
        reply.add("CHAP_N", &target.user);
        reply.add("CHAP_R", encode(&response(id, &target.secret, &challenge)));
        Ok(())
    }
}
