use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Change, KeyError, KeyRing, RingUpdate};

/// The partition of a key ring: each item's value in base64, and its ETag.
#[derive(Clone, Default)]
struct Server(BTreeMap<String, (String, String)>);

impl Server {
    fn respond(&mut self, request: &str) -> (u16, Vec<u8>) {
        let request: Value = serde_json::from_str(request).expect("a request is JSON");
        let ops = list(&request["ops"]);
        let item = self.0.get(text(&ops[0]["sk"]));
        let etag = item.map_or("absent", |(_, etag)| etag);
        if ops[0]["get"] == true {
            let values = Vec::from_iter(item.map(|(value, _)| value));
            return (
                200,
                json!({"results": [{"v": values, "etag": etag}]})
                    .to_string()
                    .into(),
            );
        }
        if ops[0]["if"] != etag {
            return (412, Vec::new());
        }

        for op in ops {
            let sort_key = text(&op["sk"]).to_owned();
            // Random nonces make each value unique, so a value can serve as its own ETag.
            match op["set"].as_str() {
                Some(value) => self
                    .0
                    .insert(sort_key, (value.to_owned(), value.to_owned())),
                None => self.0.remove(&sort_key),
            };
        }
        (200, Vec::new())
    }

    /// Carries one request, and returns whether there was one.
    fn step(&mut self, update: &mut RingUpdate) -> Result<bool, KeyError> {
        let Some(request) = update.request() else {
            return Ok(false);
        };
        let (status, response) = self.respond(&request);
        update.respond(status, &response).map(|()| true)
    }

    fn run(&mut self, ring: &KeyRing, change: Change) -> Result<(), KeyError> {
        let mut update = ring.update(change)?;
        while self.step(&mut update)? {}
        Ok(())
    }

    fn open(&mut self, secret: &str) -> Result<KeyRing, KeyError> {
        let ring = ring_with(secret)?;
        self.run(&ring, Change::Refresh).map(|()| ring)
    }

    fn create(&mut self) -> Result<KeyRing, KeyError> {
        let ring = ring_with(&KeyRing::new_secret())?;
        self.run(&ring, Change::Create).map(|()| ring)
    }

    fn invite(&mut self, owner: &KeyRing, member: &str) -> Result<KeyRing, KeyError> {
        self.run(owner, Change::Invite(member.to_owned()))?;
        self.open(&owner.invitation(member)?)
    }
}

fn ring_with(secret: &str) -> Result<KeyRing, KeyError> {
    KeyRing::new("app", "u/änn/", secret, None)
}

fn can_read(reader: &KeyRing, writer: &KeyRing) -> bool {
    let value = writer.seal("p", "s", b"tea").expect("the writer has a key");
    reader.unseal("p", "s", &value).is_ok()
}

fn vectors() -> Value {
    serde_json::from_str(include_str!("../../../../tests/vectors/encryption.json"))
        .expect("the vectors are JSON")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn bytes(value: &Value) -> Vec<u8> {
    hex::decode(text(value)).expect("hex")
}

#[test]
fn the_owner_and_a_member_read_the_shared_vectors() -> Result<(), KeyError> {
    let vectors = vectors();
    for holder in list(&vectors["holders"]) {
        let stored = (
            BASE64_STANDARD.encode(bytes(&holder["ring"])),
            "etag".to_owned(),
        );
        let mut server = Server([(text(&holder["sortKey"]).to_owned(), stored)].into());
        let ring = server.open(text(&holder["secret"]))?;
        let unseal = |case: &Value| {
            ring.unseal(
                text(&case["partitionKey"]),
                text(&case["sortKey"]),
                &bytes(&case["value"]),
            )
        };

        assert_eq!(ring.secret(), holder["secret"]);
        assert_eq!(
            ring.seal("p", "s", b"")?[1..9],
            bytes(&vectors["newestKeyId"])
        );
        for case in list(&vectors["values"]) {
            assert_eq!(unseal(case)?, bytes(&case["plaintext"]));
        }
        for case in list(&vectors["unreadable"]) {
            assert_eq!(unseal(case), Err(KeyError::Unreadable), "{}", case["why"]);
        }
        for (name, hash) in vectors["names"].as_object().expect("a map") {
            assert_eq!(ring.name(name)?, *hash);
        }
        if holder["sortKey"] == "ring" {
            assert_eq!(json!(ring.members()?), vectors["members"]);
            assert_eq!(ring.invitation("bob")?, vectors["holders"][1]["secret"]);
        }
    }

    for spelling in list(&vectors["spellings"]) {
        assert_eq!(
            ring_with(text(spelling))?.secret(),
            vectors["holders"][0]["secret"]
        );
    }
    for mistake in list(&vectors["mistyped"]) {
        assert_eq!(
            ring_with(text(mistake)).err(),
            Some(KeyError::MistypedSecret),
            "{mistake}"
        );
    }
    Ok(())
}

#[test]
fn every_wrong_character_and_swap_is_told_apart_from_a_wrong_code() -> Result<(), KeyError> {
    let mut server = Server::default();
    assert_eq!(
        server.open(&KeyRing::new_secret()).err(),
        Some(KeyError::NoKeyRing)
    );
    let code: Vec<char> = server.create()?.secret().replace('-', "").chars().collect();
    assert_eq!(
        server.open(&KeyRing::new_secret()).err(),
        Some(KeyError::WrongSecret)
    );

    for at in 0..code.len() {
        let mut swapped = code.clone();
        swapped.swap(at, at.saturating_sub(1));
        let replaced = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
            .chars()
            .map(|c| [&code[..at], &[c], &code[at + 1..]].concat());
        for typed in replaced.chain([swapped]).filter(|typed| *typed != code) {
            assert_eq!(
                server.open(&String::from_iter(typed)).err(),
                Some(KeyError::MistypedSecret)
            );
        }
    }
    Ok(())
}

#[test]
fn no_flipped_bit_goes_unnoticed() -> Result<(), KeyError> {
    let ring = Server::default().create()?;
    let value = ring.seal("p", "s", b"tea")?;
    assert_eq!(value.len(), 3 + super::OVERHEAD_BYTES);
    assert_ne!(value, ring.seal("p", "s", b"tea")?);

    for bit in 0..value.len() * 8 {
        let mut damaged = value.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(ring.unseal("p", "s", &damaged).is_err());
    }
    Ok(())
}

#[test]
fn of_two_simultaneous_creations_one_fails_and_keeps_no_key() -> Result<(), KeyError> {
    let mut server = Server::default();
    let loser = ring_with(&KeyRing::new_secret())?;
    let mut creation = loser.update(Change::Create)?;
    server.step(&mut creation)?;
    let winner = server.create()?;

    server.step(&mut creation)?;
    assert_eq!(server.step(&mut creation), Err(KeyError::KeyRingExists));
    assert_eq!(loser.seal("p", "s", b""), Err(KeyError::NoKeyRing));
    assert!(can_read(&server.open(&winner.secret())?, &winner));
    Ok(())
}

#[test]
fn a_creation_or_new_secret_whose_response_was_lost_can_be_repeated() -> Result<(), KeyError> {
    let mut server = Server::default();
    let ring = ring_with(&KeyRing::new_secret())?;
    let new_code = KeyRing::new_secret();

    for change in [Change::Create, Change::ChangeSecret(new_code.clone())] {
        let mut update = ring.update(change.clone())?;
        server.step(&mut update)?;
        server.respond(&update.request().expect("a write follows the read"));
        server.run(&ring, change)?;
        assert!(can_read(&ring, &server.open(&ring.secret())?));
    }
    assert_eq!(ring.secret(), new_code);
    Ok(())
}

#[test]
fn a_rollback_to_a_stolen_code_gives_the_thief_no_later_key() -> Result<(), KeyError> {
    let mut server = Server::default();
    let owner = server.create()?;
    let member = server.invite(&owner, "bob")?;
    let thief = server.open(&owner.secret())?;
    let snapshot = server.clone();
    server.run(&owner, Change::ChangeSecret(KeyRing::new_secret()))?;
    assert_eq!(
        server.run(&thief, Change::Rotate),
        Err(KeyError::WrongSecret)
    );
    assert_eq!(
        server.run(&member, Change::Refresh),
        Err(KeyError::NoKeyRing)
    );

    server = snapshot;
    let accomplice = server.invite(&thief, "eve")?;
    for _ in 0..5 {
        server.run(&thief, Change::Rotate)?;
    }
    server.run(&owner, Change::Refresh)?;
    server.run(&accomplice, Change::Refresh)?;

    assert!(!can_read(&thief, &owner) && !can_read(&accomplice, &owner));
    assert!(
        can_read(&server.open(&owner.secret())?, &thief),
        "a key was dropped"
    );
    assert_eq!(owner.members()?, [""; 0]);
    assert_eq!(
        server.run(&owner, Change::ChangeSecret(thief.secret())),
        Err(KeyError::WrongSecret)
    );
    Ok(())
}

#[test]
fn members_manage_nothing_and_their_number_is_bounded() -> Result<(), KeyError> {
    let mut server = Server::default();
    let owner = server.create()?;
    let bob = server.invite(&owner, "bob")?;
    assert_eq!(server.invite(&owner, "bob")?.secret(), bob.secret());
    assert_eq!(server.run(&bob, Change::Rotate), Err(KeyError::NotOwner));
    assert!(bob.known().contents.members.is_empty());
    assert_eq!(
        server.run(&owner, Change::Remove("Bob".into())),
        Err(KeyError::UnknownMember("Bob".into()))
    );

    let others = (1..super::contents::MEMBERS_MAX)
        .map(|number| (super::secret::Secret::random(), number.to_string()));
    owner.known().contents.members.extend(others);
    assert_eq!(
        server.invite(&owner, "cem").err(),
        Some(KeyError::TooManyMembers)
    );
    Ok(())
}

#[derive(Clone, Debug)]
enum Action {
    /// An owner's device carries one request of its update, or begins the update with this number.
    Proceed {
        device: usize,
        change: usize,
    },
    /// The device's request arrives, but the device gives up before the response.
    LoseResponse {
        device: usize,
    },
    Snapshot,
    RollBack,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let action = prop_oneof![
        12 => (0..3usize, 0..8usize).prop_map(|(device, change)| Action::Proceed { device, change }),
        1 => (0..3usize).prop_map(|device| Action::LoseResponse { device }),
        1 => Just(Action::Snapshot),
        1 => Just(Action::RollBack),
    ];
    prop::collection::vec(action, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn concurrent_changes_and_rollbacks_lose_no_key_and_no_removal(actions in actions()) {
        const NAMES: [&str; 3] = ["bob", "cem", "dia"];
        let mut server = Server::default();
        let mut snapshot = server.clone();
        let code = server.create()?.secret();
        let devices = [server.open(&code)?, server.open(&code)?, server.open(&code)?];
        let name = devices[0].name("milk")?;
        let members = NAMES.map(|name| server.invite(&devices[0], name).expect("the server works"));
        let mut updates: [Option<(RingUpdate, usize)>; 3] = Default::default();
        let mut values = Vec::new();
        let mut removed = Vec::new();

        for action in actions {
            match action {
                Action::Proceed { device, change } => {
                    let begun = match NAMES.get(change) {
                        Some(name) => Change::Remove((*name).to_owned()),
                        None if change < 6 => Change::Rotate,
                        None => Change::Refresh,
                    };
                    let (mut update, change) = updates[device].take().unwrap_or((devices[device].update(begun)?, change));
                    match server.step(&mut update) {
                        Ok(true) => updates[device] = Some((update, change)),
                        Ok(false) => removed.extend(members.get(change)),
                        // A rollback has lost the invitation, and this device has never seen it.
                        Err(error) => prop_assert!(matches!(error, KeyError::UnknownMember(_))),
                    }
                    values.push(devices[device].seal("p", "s", b"tea")?);
                }
                Action::LoseResponse { device } => {
                    if let Some(request) = updates[device].take().and_then(|(update, _)| update.request()) {
                        server.respond(&request);
                    }
                }
                Action::Snapshot => snapshot = server.clone(),
                Action::RollBack => server = snapshot.clone(),
            }
            // A removed member keeps trying to get keys.
            for member in &members {
                server.run(member, Change::Refresh).ok();
            }
        }

        for device in &devices {
            server.run(device, Change::Refresh)?;
        }
        let new_device = server.open(&code)?;
        prop_assert_eq!(new_device.name("milk")?, name);
        for value in values {
            prop_assert_eq!(new_device.unseal("p", "s", &value)?, b"tea");
        }
        for member in removed {
            server.run(member, Change::Refresh).ok();
            prop_assert!(!can_read(member, &new_device));
        }
        for name in new_device.members()? {
            prop_assert!(can_read(&server.open(&new_device.invitation(&name)?)?, &new_device));
        }
    }
}
