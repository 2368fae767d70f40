use super::model::{BUCKET, key};
use super::world::{IDENTITY, World, private_keys, recipient, slow};
use crate::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use crate::record::{Record, RecordValue, encode};
use crate::repository::layer::{Base, Layer};
use crate::repository::names::{
    Contents, Followed, Manifest, ManifestBody, Name, ObjectId, RunId, Scan,
};
use crate::{BackupError, BackupTime, PrivateKeys, Recipient, Repository, RepositoryLocation};
use proptest::prelude::*;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use troupe_base::ids::{ClusterId, NodeId, PartitionKey};
use troupe_control::{CorsRule, Limits, Permissions, Quotas};
use troupe_shard::{LogId, LogPosition};

fn repository(keys: Option<PrivateKeys>, recipient: Option<Recipient>) -> Repository {
    let repository = slow(&Arc::default(), keys, recipient);
    repository.cluster.set(Some(ClusterId([7; 32])));
    repository
}

#[test]
fn what_is_stored_has_fixed_bytes() {
    let (partition, sort_key) = key(1, 2);
    let bucket = "01".repeat(32);
    let values = vec![
        None,
        Some(RecordValue {
            bytes: vec![7],
            expires_ms: Some(9),
        }),
    ];
    assert_eq!(
        hex::encode(encode(&Record {
            partition: partition.clone(),
            sort_key,
            values
        })),
        "047030303105733030303202000101070109"
    );

    let scan = Scan {
        baseline: ObjectId::of(&()),
        day: 4,
        inherited: vec![(RunId(5), 6..7)],
        first_changes: 1,
        items: 2,
        bytes: 3,
    };
    let contents = Contents {
        is_whole: true,
        is_encrypted: false,
        has_secrets: true,
        shipper: None,
        buckets: [(BUCKET, scan)].into(),
    };
    assert_eq!(
        hex::encode(encode(&contents)),
        format!("0100010001{bucket}e3b0c44298fc1c149afbf4c8996fb9240401050607010203")
    );
    let positions = [(
        NodeId([1; 32]),
        LogPosition {
            log: LogId(4),
            offset: 5,
        },
    )]
    .into();
    let body = ManifestBody {
        recorded: 1,
        buckets: vec![Followed {
            changes: 2,
            bytes: 3,
            positions,
        }],
        current_history: Vec::new(),
    };
    assert_eq!(
        hex::encode(encode(&body)),
        format!("0101020301{bucket}040500")
    );

    let permissions = Permissions {
        read: true,
        write: false,
        owner: false,
    };
    let buckets = vec![BucketEntry {
        local_aliases: vec![("k".into(), "l".into())],
        grants: vec![GrantEntry {
            key: "k".into(),
            permissions,
            read_prefix: Some(partition),
            write_prefix: None,
        }],
        quotas: Quotas {
            bytes_max: Some(5),
            items_max: None,
        },
        cors_rules: vec![CorsRule {
            allowed_origins: vec!["*".into()],
            ..CorsRule::default()
        }],
        ..BucketEntry::new(BUCKET, "a".into())
    }];
    let keys = vec![KeyEntry {
        id: "k".into(),
        name: "n".into(),
        secret: Some("s".into()),
        expires_ms: None,
        may_create_buckets: true,
        is_imported: true,
        limits: Limits {
            stored_bytes: 6.try_into().ok(),
            ..Limits::default()
        },
    }];
    let golden = format!(
        "01{bucket} 010161 01016b016c 01016b01000001047030303100 010500 010001012a00000000 00 01016b016e010173000101 \
         00000106 00 00 00"
    );
    assert_eq!(
        hex::encode(encode(&Catalog {
            buckets,
            keys,
            ..Catalog::default()
        })),
        golden.replace(' ', "")
    );

    let manifest = Manifest {
        generation: 4,
        complete_until: BackupTime(9),
        time: BackupTime(3_600_001),
        run: RunId(10),
        ordinal: 1,
        contents: 2,
        changes: 3,
    };
    assert_eq!(
        Name::Manifest(manifest).to_string(),
        "manifests/4-1970-01-01T01/9-3600001-000000000000000a-1-2-3"
    );
}

#[tokio::test(start_paused = true)]
async fn a_delta_has_fixed_bytes_and_fits_only_a_base_of_the_right_length() {
    let world = World::new(1);
    world.claim().await.unwrap();
    let repository = &world.repository;
    let record = |item| {
        let (partition, sort_key) = key(1, item);
        Record {
            partition,
            sort_key,
            values: Vec::new(),
        }
    };
    let [base, delta] = [ObjectId::of(&()), ObjectId::of(&0)];
    let is_kept: Vec<bool> = (0..9).map(|item| item == 1 || item == 8).collect();
    let layer = Layer {
        bases: vec![Base::new(base, &is_kept)],
        records: vec![record(2)],
    };

    repository.put_layer(delta, &layer).await.unwrap();
    let golden =
        "000064656c7461 01 e3b0c44298fc1c149afbf4c8996fb924 09 020201 01 047030303105733030303200";
    assert_eq!(
        hex::encode(repository.content(Name::Items(delta)).await.unwrap()),
        golden.replace(' ', "")
    );

    for (length, expected) in [(9, Some([1, 2, 8].map(record).to_vec())), (10, None)] {
        let records: Vec<Record> = (0..length).map(record).collect();
        repository.put(Name::Items(base), &records).await.unwrap();
        assert_eq!(repository.chunk(delta).await.ok(), expected);
    }
}

#[test]
fn an_object_and_its_tag_have_fixed_bytes() {
    let object = hex::decode("74726f7570650507070707070707070707070707070707070707070707070707070707070707070028b52ffd2001090000767cf593a4277c0cb43b96ada9e0d04c9b2a92475f0f0df319ec63a6ac696ce5616547a7bdadd35505cfd29b8eca1022924f6b853574e6dee38d38b9cba5f20602").unwrap();
    assert_eq!(
        repository(Some(private_keys(IDENTITY)), None)
            .unpack(Name::Fork, &object)
            .unwrap(),
        b"v"
    );
}

#[test]
fn every_flipped_bit_every_truncation_and_another_name_are_damage_even_without_the_private_key() {
    let reader = repository(None, None);
    for recipient in [None, Some(recipient())] {
        let object = repository(None, recipient.clone())
            .pack(Name::Fork, b"content", recipient.as_ref())
            .unwrap();
        let is_damaged = |name, object: &[u8]| {
            matches!(reader.unpack(name, object), Err(BackupError::Damaged(_)))
        };
        assert!(
            !is_damaged(Name::Fork, &object) && is_damaged(Name::Catalog(RunId(0), 0), &object)
        );
        for bit in 0..object.len() * 8 {
            let mut flipped = object.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                is_damaged(Name::Fork, &flipped) && is_damaged(Name::Fork, &object[..bit / 8]),
                "{bit}"
            );
        }
    }
}

#[test]
fn an_object_that_expands_too_much_is_damaged_and_none_is_written() {
    let repository = repository(None, None);
    let zeros = vec![0; 1 << 20];
    let padded = repository.pack(Name::Fork, &zeros, None).unwrap();
    assert!(repository.unpack(Name::Fork, &padded).unwrap() == zeros);

    let mut bomb = padded[..1000].to_vec();
    let digest = Sha256::digest([b"fork\0", &bomb[..]].concat());
    bomb.extend([0; 32]);
    bomb.extend(Sha256::digest([&digest[..], &[0; 32]].concat()));
    assert!(matches!(
        repository.unpack(Name::Fork, &bomb),
        Err(BackupError::Damaged(_))
    ));
}

#[test]
fn a_later_grant_only_narrows_an_earlier_one() {
    let grant = |read, write, prefix: &str| GrantEntry {
        key: "k".into(),
        permissions: Permissions {
            read,
            write,
            owner: false,
        },
        read_prefix: (!prefix.is_empty()).then(|| PartitionKey::new(prefix).unwrap()),
        write_prefix: None,
    };
    for (earlier, later, left) in [
        (
            grant(true, true, ""),
            grant(true, false, "a/"),
            Some(grant(true, false, "a/")),
        ),
        (
            grant(true, false, "a/b/"),
            grant(true, true, "a/"),
            Some(grant(true, false, "a/b/")),
        ),
        (
            grant(true, false, "a/"),
            grant(true, false, "a/b/"),
            Some(grant(true, false, "a/b/")),
        ),
        (
            grant(true, false, "a/"),
            grant(true, false, ""),
            Some(grant(true, false, "a/")),
        ),
        (grant(true, false, "a/"), grant(true, true, "b/"), None),
        (
            grant(true, true, ""),
            GrantEntry {
                key: "other".into(),
                ..grant(true, true, "")
            },
            None,
        ),
    ] {
        let mut bucket = BucketEntry {
            grants: vec![earlier],
            ..BucketEntry::new(BUCKET, "a".into())
        };
        bucket.restrict_grants(&[later]);
        assert!(bucket.grants.pop() == left);
    }
}

#[test]
fn a_damaged_file_of_keys_and_a_mistyped_authentication_key_are_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for text in [String::new(), format!("{IDENTITY}\n{}", &IDENTITY[1..])] {
        std::fs::write(&file, text).unwrap();
        assert!(PrivateKeys::read(file.path()).is_err());
    }

    let auth_key = private_keys(IDENTITY).auth_keys().remove(0);
    for mistyped in [auth_key.replacen('9', "8", 1), auth_key[..64].to_owned()] {
        let refused = Recipient::new(recipient().as_str(), &mistyped);
        assert!(matches!(refused, Err(BackupError::AuthKey)));
    }
}

#[test]
fn a_mistyped_url_is_not_taken_for_a_folder() {
    for text in [
        "",
        "s3:/b/p",
        "s3:b",
        "s3//b",
        "S3://b",
        "https://host/b",
        "host:/backups",
        "s3://",
        "s3://host:3900/b",
        "s3://b/../p",
    ] {
        assert!(text.parse::<RepositoryLocation>().is_err(), "{text}");
    }
    for text in ["backups", "/srv/a:b", "s3://b/", "s3://b/p/q"] {
        assert_eq!(
            text.parse::<RepositoryLocation>().unwrap().to_string(),
            text
        );
    }
}

proptest! {
    #[test]
    fn names_and_objects_are_read_as_they_were_written(numbers: [u64; 6], content: Vec<u8>) {
        let [generation, time, run, ordinal, contents, changes] = numbers;
        let time = BackupTime(time >> 20);
        let run = RunId(run);
        let manifest = Manifest { generation, complete_until: BackupTime(time.0 / 2), time, run, ordinal, contents, changes };
        let commit_marker = Name::CommitMarker(manifest);
        let manifest = Name::Manifest(manifest);
        let items = Name::Items(ObjectId::of(&content));
        let repository = repository(None, None);
        for name in [manifest, commit_marker, items, Name::Changes(run, BUCKET, changes), Name::Catalog(run, contents), Name::Contents(run, contents)] {
            prop_assert_eq!(Name::parse(&name.to_string()), Some(name));
            prop_assert_eq!(&repository.unpack(name, &repository.pack(name, &content, None).unwrap()).unwrap(), &content);
        }
    }
}
