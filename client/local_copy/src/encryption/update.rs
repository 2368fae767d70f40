//! Reads the stored key ring, and changes it with a conditional write.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

use super::contents::{Contents, MEMBERS_MAX};
use super::secret::{Role, Secret};
use super::{KeyError, KeyRing};

/// The number of writes that an update tries. If exceeded, it fails with [`KeyError::Contended`].
const WRITES_MAX: u32 = 16;

/// What a [`RingUpdate`] does. Each change also adds the server's keys to the device's ring, and
/// writes back what the server has lost.
#[derive(Clone, PartialEq, Eq)]
pub enum Change {
    /// Changes nothing else. This is the only change that a member may make.
    Refresh,
    /// Stores a new ring, unless the server has one that the secret opens.
    Create,
    /// Adds a key for new values.
    Rotate,
    /// Replaces the recovery code with this result of [`KeyRing::new_secret`], ends all
    /// invitations, and adds a key. Store the new code first: the change may take effect although
    /// its response is lost.
    ChangeSecret(String),
    /// Creates a secret for the member with this name, unless the member has one.
    Invite(String),
    /// Ends the invitation of the member with this name, and adds a key.
    Remove(String),
}

/// One change of a stored key ring, as a sequence of requests.
///
/// Send each [`request`](Self::request) as the body of `POST /BUCKET/PARTITION?transact`, with
/// [`KeyRing::partition_key`], and pass the response to [`respond`](Self::respond). Every request is
/// safe to retry.
pub struct RingUpdate {
    ring: KeyRing,
    change: Change,
    new_secret: Option<Secret>,
    writes: u32,
    phase: Phase,
}

enum Phase {
    Reading,
    /// The device's ring gets `contents` only once the server has stored them.
    Writing {
        body: String,
        contents: Contents,
    },
    Done,
}

#[derive(Deserialize)]
struct Response {
    results: [StoredRing; 1],
}

#[derive(Deserialize)]
struct StoredRing {
    v: Vec<Option<String>>,
    etag: String,
}

impl RingUpdate {
    pub(super) fn new(ring: KeyRing, change: Change) -> Result<Self, KeyError> {
        if change != Change::Refresh {
            ring.check_owner()?;
        }
        let new_secret = match &change {
            Change::ChangeSecret(text) => match Secret::parse(text)? {
                (secret, Role::Owner) => Some(secret),
                (_, Role::Member) => return Err(KeyError::MistypedSecret),
            },
            _ => None,
        };
        Ok(Self {
            ring,
            change,
            new_secret,
            writes: 0,
            phase: Phase::Reading,
        })
    }

    /// Returns the body of the next request, or `None` once the update is complete.
    pub fn request(&self) -> Option<String> {
        match &self.phase {
            Phase::Reading => {
                let sort_key = self.ring.known().secret.sort_key(self.ring.role());
                Some(json!({"ops": [{"sk": sort_key, "get": true}]}).to_string())
            }
            Phase::Writing { body, .. } => Some(body.clone()),
            Phase::Done => None,
        }
    }

    /// Processes a response with the status 200 or 412. Other responses are errors of the caller.
    ///
    /// # Errors
    /// The reason why the update has failed. It then makes no further request.
    pub fn respond(&mut self, status: u16, body: &[u8]) -> Result<(), KeyError> {
        let size = self.ring.size();
        let result = self.advance(status, body);
        if self.ring.size() != size {
            self.ring.wake_hosts();
        }
        result
    }

    fn advance(&mut self, status: u16, body: &[u8]) -> Result<(), KeyError> {
        self.phase = match (std::mem::replace(&mut self.phase, Phase::Done), status) {
            (Phase::Reading, 200) => self.plan(body)?,
            (Phase::Writing { contents, .. }, 200) => {
                let mut known = self.ring.known();
                known.contents.merge(&contents);
                known.secret = self.new_secret.unwrap_or(known.secret);
                Phase::Done
            }
            (Phase::Writing { .. }, 412) => Phase::Reading,
            _ => return Err(KeyError::InvalidResponse),
        };
        Ok(())
    }

    /// Takes the keys from the response to a read, and decides what to write.
    fn plan(&mut self, response: &[u8]) -> Result<Phase, KeyError> {
        let (rings, etag) = parse(response).ok_or(KeyError::InvalidResponse)?;
        let stored = self.read(&rings)?;
        if self.ring.role() == Role::Member {
            return Ok(Phase::Done);
        }

        let (secret, mut contents) = {
            let known = self.ring.known();
            (known.secret, known.contents.clone())
        };
        // Each side of a repair may have keys that a member whom the other side has removed knows.
        // So a repair adds a key too.
        let needs_repair = contents != stored || rings.len() != 1;
        if self.apply(secret, &mut contents)? || needs_repair {
            contents.add_key();
        }
        if contents == stored {
            return Ok(Phase::Done);
        }

        self.writes += 1;
        if self.writes > WRITES_MAX {
            return Err(KeyError::Contended);
        }
        let condition = if rings.is_empty() { "absent" } else { &etag };
        let body = self.write(
            self.new_secret.unwrap_or(secret),
            &contents,
            &stored,
            condition,
        );
        Ok(Phase::Writing { body, contents })
    }

    /// Adds the keys of the server's `rings` to the device's ring, and returns what the server has
    /// under the current secret. Fails if the device may neither use nor replace the server's ring.
    fn read(&self, rings: &[Vec<u8>]) -> Result<Contents, KeyError> {
        // An earlier attempt may have changed the secret, although its response was lost.
        if let Some(secret) = self.new_secret
            && rings
                .iter()
                .any(|ring| self.ring.unseal_ring(secret, ring).is_some())
            && !self.ring.known().contents.revoked.contains(&secret)
        {
            self.ring.known().secret = secret;
        }

        let (stored, are_all_open) = self.ring.absorb(rings);
        let is_creation = self.change == Change::Create;
        if !are_all_open {
            return Err(if is_creation {
                KeyError::KeyRingExists
            } else {
                KeyError::WrongSecret
            });
        }
        let can_write_back =
            self.ring.role() == Role::Owner && !self.ring.known().contents.keys.is_empty();
        if rings.is_empty() && !is_creation && !can_write_back {
            return Err(KeyError::NoKeyRing);
        }
        Ok(stored)
    }

    /// Applies the change to `contents`, and returns whether it calls for a new key.
    fn apply(&self, secret: Secret, contents: &mut Contents) -> Result<bool, KeyError> {
        match &self.change {
            Change::Refresh | Change::Create => Ok(false),
            Change::Rotate => Ok(true),
            Change::ChangeSecret(_) if self.new_secret == Some(secret) => Ok(false),
            Change::ChangeSecret(_)
                if self
                    .new_secret
                    .is_some_and(|new| contents.revoked.contains(&new)) =>
            {
                Err(KeyError::WrongSecret)
            }
            Change::ChangeSecret(_) => {
                // Whoever has the old code also knows the secrets of all members.
                contents.revoked.extend(contents.members.keys());
                contents.revoked.insert(secret);
                Ok(true)
            }
            Change::Invite(member) if contents.invitation_of(member).is_some() => Ok(false),
            Change::Invite(_) if contents.current_members().count() >= MEMBERS_MAX => {
                Err(KeyError::TooManyMembers)
            }
            Change::Invite(member) => {
                contents.members.insert(Secret::random(), member.clone());
                Ok(false)
            }
            Change::Remove(member) => {
                let invitations = contents.members.iter().filter(|(_, name)| *name == member);
                let secrets: Vec<Secret> = invitations.map(|(secret, _)| *secret).collect();
                if secrets.is_empty() {
                    return Err(KeyError::UnknownMember(member.clone()));
                }
                contents.revoked.extend(secrets);
                Ok(true)
            }
        }
    }

    /// Returns the transaction that replaces `stored` with `contents`, for the owner and all members.
    fn write(
        &self,
        secret: Secret,
        contents: &Contents,
        stored: &Contents,
        condition: &str,
    ) -> String {
        let set = |secret: Secret, role: Role, contents: &Contents| -> Value {
            let ring = self.ring.seal_ring(secret, role, contents);
            json!({"sk": secret.sort_key(role), "set": BASE64_STANDARD.encode(ring)})
        };
        let mut ops = vec![set(secret, Role::Owner, contents)];
        ops[0]["if"] = condition.into();

        let keys = contents.for_members();
        ops.extend(
            contents
                .current_members()
                .map(|(secret, _)| set(secret, Role::Member, &keys)),
        );
        let removed = stored
            .current_members()
            .filter(|(secret, _)| contents.revoked.contains(secret));
        ops.extend(
            removed.map(|(secret, _)| json!({"sk": secret.sort_key(Role::Member), "delete": true})),
        );
        json!({"ops": ops}).to_string()
    }
}

/// Returns the values and the ETag in the response to a read.
fn parse(response: &[u8]) -> Option<(Vec<Vec<u8>>, String)> {
    let Response { results: [stored] } = serde_json::from_slice(response).ok()?;
    let rings = stored
        .v
        .iter()
        .flatten()
        .map(|value| BASE64_STANDARD.decode(value).ok());
    Some((rings.collect::<Option<_>>()?, stored.etag))
}
