//! The secret that opens a key ring, and its text: a recovery code or an invitation.
//!
//! The text has 28 characters of Crockford's base32, which encode 128 random bits and their CRC-12.
//! The CRC detects every wrong character, and every swap of neighbours.

use serde::{Deserialize, Serialize};

use super::KeyError;
use super::cipher::{Bytes, Cipher, KeyId, derive};

/// The sort key of the ring that the recovery code opens.
pub(crate) const OWNER_SORT_KEY: &str = "ring";

const ALPHABET: &str = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const CHARACTERS: usize = 28;
const INVITATION_PREFIX: &str = "invite-";
/// The polynomial of CRC-12/DECT, with its leading term.
const POLYNOMIAL: u16 = 0x180F;
const CRC_BITS: usize = 12;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Secret(Bytes<16>);

/// What the holder of a secret may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Has the recovery code, and writes the ring.
    Owner,
    /// Has an invitation, and only reads its own copy of the ring.
    Member,
}

impl Secret {
    pub(super) fn random() -> Self {
        Self(Bytes::random())
    }

    /// Parses a recovery code or an invitation. Ignores case, spaces and hyphens, and reads `O` as
    /// 0, and `I` and `L` as 1.
    pub(super) fn parse(text: &str) -> Result<(Self, Role), KeyError> {
        let (code, role) = match text.trim().strip_prefix(INVITATION_PREFIX) {
            Some(code) => (code, Role::Member),
            None => (text, Role::Owner),
        };

        let mut bits = Vec::new();
        for character in code.chars().filter(|c| *c != '-' && !c.is_whitespace()) {
            let character = match character.to_ascii_uppercase() {
                'O' => '0',
                'I' | 'L' => '1',
                other => other,
            };
            let digit = ALPHABET.find(character).ok_or(KeyError::MistypedSecret)?;
            bits.extend(bits_of(digit as u128, 5));
        }
        if bits.len() != CHARACTERS * 5 || remainder(&bits) != 0 {
            return Err(KeyError::MistypedSecret);
        }
        Ok((Self(Bytes(number_of(&bits[..128]).to_be_bytes())), role))
    }

    pub(super) fn text(self, role: Role) -> String {
        let mut bits: Vec<bool> = bits_of(u128::from_be_bytes(self.0.0), 128).collect();
        let crc = remainder(&[&bits[..], &[false; CRC_BITS]].concat());
        bits.extend(bits_of(crc.into(), CRC_BITS));

        let character = |digit| char::from(ALPHABET.as_bytes()[number_of(digit) as usize]);
        let groups = bits
            .chunks(4 * 5)
            .map(|group| group.chunks(5).map(character).collect());
        let groups: Vec<String> = groups.collect();
        match role {
            Role::Owner => groups.join("-"),
            Role::Member => format!("{INVITATION_PREFIX}{}", groups.concat()),
        }
    }

    /// Returns the key id of the rings that this secret has sealed.
    pub(super) fn id(self) -> KeyId {
        let derived = derive(&self.0.0, &["troupe secret id"]);
        Bytes(std::array::from_fn(|at| derived[at]))
    }

    /// Returns the sort key of the item with the ring for the holder of this secret.
    pub(super) fn sort_key(self, role: Role) -> String {
        match role {
            Role::Owner => OWNER_SORT_KEY.to_owned(),
            Role::Member => format!("member/{}", String::from(self.id())),
        }
    }

    pub(super) fn cipher(self, context: &str, partition_key: &str) -> Cipher {
        Cipher::new(self.id(), &self.0.0, context, partition_key)
    }
}

/// Returns the lowest `count` bits of `number`, most significant first.
fn bits_of(number: u128, count: usize) -> impl Iterator<Item = bool> {
    (0..count).rev().map(move |at| number >> at & 1 == 1)
}

fn number_of(bits: &[bool]) -> u128 {
    bits.iter()
        .fold(0, |number, &bit| number << 1 | u128::from(bit))
}

/// Returns the remainder of dividing `bits` by [`POLYNOMIAL`].
fn remainder(bits: &[bool]) -> u16 {
    bits.iter().fold(0, |rest, &bit| {
        let rest = rest << 1 | u16::from(bit);
        if rest >> CRC_BITS == 0 {
            rest
        } else {
            rest ^ POLYNOMIAL
        }
    })
}
