use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use siphasher::sip::SipHasher24;
use std::fmt;
use std::hash::Hasher;
use std::sync::Arc;
use subtle::ConstantTimeEq;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{PartitionHash, WriterId};

/// The cluster's key for *sealing* (authenticating) causality tokens and seen markers. Clients can
/// only pass back what this cluster issued, so their input never advances a clock or adds invented
/// writer ids to an item.
///
/// The sealed format is `mac u64, (writer u64, time u64)*`, big-endian with ascending writer ids,
/// sent as base64url without padding. The MAC is SipHash-2-4 (Aumasson, Bernstein: "SipHash: a fast
/// short-input PRF", INDOCRYPT 2012). An attacker can test a guess only by sending it to the
/// server, so a forgery takes about 2^63 requests. An HMAC is not used because a listing seals a
/// token for every item, and the HMAC took a third of the listing's cost.
///
/// The pairs of a seen marker are also encrypted, because its sequence numbers reveal the times of
/// writes to other partitions. The MAC serves as the nonce (SIV: Rogaway, Shrimpton, "Deterministic
/// Authenticated-Encryption", EUROCRYPT 2006).
///
/// From format version 13 on, a seen marker is *portable*: `issuer's mac u64, sealed marker`. The
/// inner part is sealed with a key that every backup contains (see [`MarkerKeys::portable`]), so a
/// restored cluster can read it. The issuer's MAC covers the inner part, and needs the secret key,
/// so the holder of a backup cannot forge a marker for the issuing cluster. The length of a marker
/// tells the two formats apart.
#[derive(Clone)]
pub struct TokenKey(Arc<DerivedKeys>);

/// The `SipHash` keys for causality tokens and for seen markers. The first key of each list seals
/// new tokens or markers. The remaining keys belong to the same cluster, and are only used for
/// verification.
#[derive(Clone, Default)]
struct DerivedKeys {
    tokens: Vec<SipKey>,
    markers: MarkerKeys,
    /// The key for the inner part of new seen markers, or `None` if they are not portable yet.
    portable: Option<SipKey>,
}

/// The part of a [`TokenKey`] that verifies and decrypts seen markers and event ids. The keys are
/// secret unless they come from [`MarkerKeys::portable`]. They cannot create or verify causality
/// tokens.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MarkerKeys(Vec<SipKey>);

type SipKey = [u8; 16];

/// Domain separator, so that a token is never accepted as a marker or the reverse.
#[derive(Clone, Copy)]
enum SealPurpose {
    Token,
    Marker,
    /// Seals the inner part of a portable seen marker.
    Portable,
    /// Generates the key stream that encrypts a seen marker.
    KeyStream,
    /// Proves which cluster has issued a portable seen marker.
    Issuer,
    /// Derives the tag of a partition.
    Tag,
}

/// The item or partition that a causality token or seen marker is valid for.
///
/// The MAC covers `partition hash [16]`, for an item also `length u64 ‖ sort key`, and then the
/// body. The length makes the boundary between the sort key and the body unambiguous. Binding to
/// the bucket and partition key instead of their hash would add nothing, because partitions with
/// the same hash share their rows.
#[derive(Clone, Copy)]
pub(super) struct Binding<'a> {
    pub(super) partition: PartitionHash,
    /// The item's sort key, or `None` if the text is valid for the whole partition.
    pub(super) sort_key: Option<&'a str>,
}

/// The reason why a sealed causality token or seen marker fails verification.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SealError {
    TooLong,
    Alphabet,
    Length,
    Mac,
}

const MAC_BYTES: usize = 8;
const PAIR_BYTES: usize = 16;

impl TokenKey {
    /// Derives the keys for tokens and markers from the cluster's `key`, which the control plane
    /// stores.
    pub fn new(key: &[u8; 32]) -> TokenKey {
        TokenKey(Arc::default()).opening(std::iter::once(key))
    }

    /// Adds the keys in `others`, so that tokens and markers sealed with them are accepted too. The
    /// key used for sealing does not change.
    #[must_use]
    pub fn opening<'k>(mut self, others: impl Iterator<Item = &'k [u8; 32]>) -> TokenKey {
        let derived = Arc::make_mut(&mut self.0);
        for key in others {
            let digest: [u8; 32] = Sha256::digest(key).into();
            let (halves, _) = digest.as_chunks();
            derived.tokens.push(halves[0]);
            derived.markers.0.push(halves[1]);
        }
        self
    }

    /// Selects the format of new seen markers for the cluster's `active` format version. Markers of
    /// both formats are always accepted.
    #[must_use]
    pub fn in_format(mut self, active: FormatVersion) -> TokenKey {
        let derived = Arc::make_mut(&mut self.0);
        derived.portable = has_portable_markers(active).then(|| portable(&derived.markers.0[0]));
        self
    }

    pub fn marker_keys(&self) -> &MarkerKeys {
        &self.0.markers
    }

    /// Returns the tag that a client sees for the `state` of `partition`. The tag is a MAC, so it
    /// reveals only whether two states are equal, and a writer cannot aim at an earlier tag.
    pub fn partition_tag(&self, partition: PartitionHash, state: &[u8]) -> u64 {
        let key = SipHasher24::new_with_key(&self.0.tokens[0]);
        let binding = Binding {
            partition,
            sort_key: None,
        };
        u64::from_be_bytes(mac(&key, SealPurpose::Tag, binding, state))
    }

    pub(super) fn seal_token_pairs(
        &self,
        binding: Binding<'_>,
        pairs: &[(WriterId, u64)],
    ) -> String {
        URL_SAFE_NO_PAD.encode(seal(&self.0.tokens[0], SealPurpose::Token, binding, pairs))
    }

    pub(super) fn open_token_pairs(
        &self,
        binding: Binding<'_>,
        bytes_max: usize,
        text: &str,
    ) -> Result<Vec<(WriterId, u64)>, SealError> {
        open(
            &self.0.tokens,
            SealPurpose::Token,
            binding,
            &mut decode(text, bytes_max)?,
        )
    }

    pub(super) fn seal_marker_pairs(
        &self,
        binding: Binding<'_>,
        pairs: &[(WriterId, u64)],
    ) -> String {
        let secret = &self.0.markers.0[0];
        let Some(portable) = &self.0.portable else {
            return URL_SAFE_NO_PAD.encode(seal(secret, SealPurpose::Marker, binding, pairs));
        };

        let inner = seal(portable, SealPurpose::Portable, binding, pairs);
        URL_SAFE_NO_PAD.encode([&issuer_mac(secret, binding, &inner), &inner[..]].concat())
    }
}

impl MarkerKeys {
    /// Derives the keys that read portable seen markers, for a backup without secrets. The derived
    /// keys cannot create a marker that this cluster accepts.
    #[must_use]
    pub fn portable(&self) -> MarkerKeys {
        MarkerKeys(self.0.iter().map(portable).collect())
    }

    pub(super) fn open_pairs(
        &self,
        binding: Binding<'_>,
        bytes_max: usize,
        text: &str,
    ) -> Result<Vec<(WriterId, u64)>, SealError> {
        let mut bytes = decode(text, bytes_max)?;
        if bytes.is_empty() || !bytes.len().is_multiple_of(PAIR_BYTES) {
            return open(&self.0, SealPurpose::Marker, binding, &mut bytes);
        }

        // If none of these keys has issued the marker, they may be the portable keys of a backup.
        let (mac, inner) = bytes.split_at_mut(MAC_BYTES);
        let is_issuer = |key: &&SipKey| bool::from(issuer_mac(key, binding, inner)[..].ct_eq(mac));
        match self.0.iter().find(is_issuer) {
            Some(secret) => open(&[portable(secret)], SealPurpose::Portable, binding, inner),
            None => open(&self.0, SealPurpose::Portable, binding, inner),
        }
    }
}

/// Returns whether seen markers are portable in the format `version`.
fn has_portable_markers(version: FormatVersion) -> bool {
    version >= FormatVersion::V0_2
}

/// Derives the key for the inner part of portable markers from a `secret` marker key.
fn portable(secret: &SipKey) -> SipKey {
    let digest = Sha256::new_with_prefix("portable")
        .chain_update(secret)
        .finalize();
    std::array::from_fn(|at| digest[at])
}

fn issuer_mac(secret: &SipKey, binding: Binding<'_>, inner: &[u8]) -> [u8; MAC_BYTES] {
    mac(
        &SipHasher24::new_with_key(secret),
        SealPurpose::Issuer,
        binding,
        inner,
    )
}

fn seal(
    key: &SipKey,
    purpose: SealPurpose,
    binding: Binding<'_>,
    pairs: &[(WriterId, u64)],
) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(MAC_BYTES + pairs.len() * PAIR_BYTES);
    bytes.extend_from_slice(&[0; MAC_BYTES]);
    for (writer, time) in pairs {
        bytes.extend_from_slice(&writer.0.to_be_bytes());
        bytes.extend_from_slice(&time.to_be_bytes());
    }

    let key = &SipHasher24::new_with_key(key);
    let mac = mac(key, purpose, binding, &bytes[MAC_BYTES..]);
    bytes[..MAC_BYTES].copy_from_slice(&mac);
    apply_key_stream(key, purpose, binding, mac, &mut bytes[MAC_BYTES..]);
    bytes
}

fn decode(text: &str, bytes_max: usize) -> Result<Vec<u8>, SealError> {
    if text.len() > bytes_max.div_ceil(3) * 4 {
        return Err(SealError::TooLong);
    }
    URL_SAFE_NO_PAD
        .decode(text)
        .map_err(|_| SealError::Alphabet)
}

fn open(
    keys: &[SipKey],
    purpose: SealPurpose,
    binding: Binding<'_>,
    bytes: &mut [u8],
) -> Result<Vec<(WriterId, u64)>, SealError> {
    let (&mut mac, body) = bytes
        .split_first_chunk_mut::<MAC_BYTES>()
        .ok_or(SealError::Length)?;
    if !body.len().is_multiple_of(PAIR_BYTES) {
        return Err(SealError::Length);
    }

    for key in keys {
        let key = &SipHasher24::new_with_key(key);
        apply_key_stream(key, purpose, binding, mac, body);
        let is_authentic = bool::from(self::mac(key, purpose, binding, body).ct_eq(&mac));
        if is_authentic {
            let (pairs, _) = body.as_chunks::<PAIR_BYTES>();
            return Ok(pairs.iter().map(read_pair).collect());
        }
        // Undo the decryption, so that the next key can be tried.
        apply_key_stream(key, purpose, binding, mac, body);
    }
    Err(SealError::Mac)
}

fn mac(
    key: &SipHasher24,
    purpose: SealPurpose,
    binding: Binding<'_>,
    body: &[u8],
) -> [u8; MAC_BYTES] {
    let mut mac = *key;
    mac.write(match purpose {
        SealPurpose::Token => b"t",
        SealPurpose::Marker => b"m",
        SealPurpose::Portable => b"p",
        SealPurpose::KeyStream => b"s",
        SealPurpose::Issuer => b"i",
        SealPurpose::Tag => b"g",
    });

    mac.write(&binding.partition.0);
    if let Some(sort_key) = binding.sort_key {
        mac.write(&(sort_key.len() as u64).to_be_bytes());
        mac.write(sort_key.as_bytes());
    }
    mac.write(body);
    mac.finish().to_be_bytes()
}

/// Encrypts or decrypts `body` in place if it is a seen marker. A causality token is left
/// unchanged. Word `i` of the key stream is the MAC of `nonce ‖ i u64`.
fn apply_key_stream(
    key: &SipHasher24,
    purpose: SealPurpose,
    binding: Binding<'_>,
    nonce: [u8; MAC_BYTES],
    body: &mut [u8],
) {
    let (SealPurpose::Marker | SealPurpose::Portable) = purpose else {
        return;
    };
    for (word, number) in body.chunks_mut(MAC_BYTES).zip(0_u64..) {
        let stream = mac(
            key,
            SealPurpose::KeyStream,
            binding,
            [nonce, number.to_be_bytes()].as_flattened(),
        );
        word.iter_mut()
            .zip(stream)
            .for_each(|(byte, mask)| *byte ^= mask);
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(secret)")
    }
}

impl fmt::Debug for MarkerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MarkerKeys(secret)")
    }
}

fn read_pair(pair: &[u8; PAIR_BYTES]) -> (WriterId, u64) {
    let mut writer = [0; 8];
    let mut time = [0; 8];
    writer.copy_from_slice(&pair[..8]);
    time.copy_from_slice(&pair[8..]);
    (
        WriterId(u64::from_be_bytes(writer)),
        u64::from_be_bytes(time),
    )
}
