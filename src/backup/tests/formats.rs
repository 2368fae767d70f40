use super::model::{BUCKET, key};
use super::world::RECIPIENT;
use crate::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use crate::record::{Record, RecordValue, encode};
use crate::repository::names::{Contents, Manifest, Name, ObjectId, RunId, Scan};
use crate::repository::{pack, unpack};
use crate::{BackupError, BackupTime, RepositoryLocation};
use proptest::prelude::*;
use troupe_control::{CorsRule, Limits, Permissions, Quotas, Revocation};

#[test]
fn what_is_stored_has_fixed_bytes() {
    let (partition, sort_key) = key(1, 2);
    let bucket = "01".repeat(32);
    let values = vec![None, Some(RecordValue { bytes: vec![7], expires_ms: Some(9) })];
    assert_eq!(
        hex::encode(encode(&Record { partition: partition.clone(), sort_key, values })),
        "047030303105733030303202000101070109"
    );

    let scan = Scan { base: ObjectId::of(&()), first_changes: 1, items: 2, bytes: 3 };
    let contents =
        Contents { is_whole: true, is_encrypted: false, has_secrets: true, buckets: [(BUCKET, scan)].into() };
    assert_eq!(
        hex::encode(encode(&contents)),
        format!("01000101{bucket}e3b0c44298fc1c149afbf4c8996fb924010203")
    );

    let permissions = Permissions { read: true, write: false, owner: false };
    let buckets = vec![BucketEntry {
        local_aliases: vec![("k".into(), "l".into())],
        grants: vec![GrantEntry {
            key: "k".into(),
            permissions,
            read_prefix: Some(partition),
            write_prefix: None,
        }],
        quotas: Quotas { bytes_max: Some(5), items_max: None },
        cors_rules: vec![CorsRule { allowed_origins: vec!["*".into()], ..CorsRule::default() }],
        ..BucketEntry::new(BUCKET, "a".into())
    }];
    let keys = vec![KeyEntry {
        id: "k".into(),
        name: "n".into(),
        secret: Some("s".into()),
        expires_ms: None,
        may_create_buckets: true,
        is_imported: true,
        limits: Limits { stored_bytes: 6.try_into().ok(), ..Limits::default() },
        revocations: vec![Revocation {
            prefix: None,
            bucket: BUCKET,
            aliases: [].into(),
            up_to_ms: 8,
            displaced_ms: None,
        }],
    }];
    let golden = format!(
        "01{bucket} 010161 01016b016c 01016b01000001047030303100 010500 010001012a00000000 00 01016b016e010173000101 \
         00000106 0100{bucket}000800"
    );
    assert_eq!(hex::encode(encode(&Catalog { buckets, keys })), golden.replace(' ', ""));

    let manifest =
        Manifest { time: BackupTime(3_600_001), run: RunId(10), position: 1, contents: 2, changes: 3 };
    assert_eq!(
        Name::Manifest(manifest).to_string(),
        "manifests/1970-01-01T01/3600001-000000000000000a-1-2-3"
    );
    let object = hex::decode("74726f757065040028b52ffd200109000076c1621397e32d998a84313c20cf0816a64bccdd0dc28941d8d133fbf95599412c").unwrap();
    assert_eq!(unpack(Name::Repository, &object, None).unwrap(), b"v");
    let with_seconds = hex::decode("74726f757065020028b52ffd200109000076db0e186c31cb308dc00bd3721c6f010d368d12238dd84fd394dab2d3141728b2").unwrap();
    assert!(matches!(unpack(Name::Repository, &with_seconds, None), Err(BackupError::OtherFormat(_))));
}

#[test]
fn every_flipped_bit_every_truncation_and_another_name_are_damage_even_without_the_private_key() {
    for recipient in [None, Some(RECIPIENT.parse().unwrap())] {
        let object = pack(Name::Repository, b"content", recipient.as_ref()).unwrap();
        let is_damaged =
            |name, object: &[u8]| matches!(unpack(name, object, None), Err(BackupError::Damaged(_)));
        assert!(!is_damaged(Name::Repository, &object) && is_damaged(Name::Changes(RunId(0), 0), &object));
        for bit in 0..object.len() * 8 {
            let mut flipped = object.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                is_damaged(Name::Repository, &flipped) && is_damaged(Name::Repository, &object[..bit / 8]),
                "{bit}"
            );
        }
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
        assert_eq!(text.parse::<RepositoryLocation>().unwrap().to_string(), text);
    }
}

proptest! {
    #[test]
    fn names_and_objects_are_read_as_they_were_written(numbers: [u64; 5], content: Vec<u8>) {
        let [time, run, position, contents, changes] = numbers;
        let time = BackupTime(time >> 20);
        let run = RunId(run);
        let manifest = Manifest { time, run, position, contents, changes };
        let receipt = Name::Receipt(manifest);
        let manifest = Name::Manifest(manifest);
        let items = Name::Items(ObjectId::of(&content));
        for name in [manifest, receipt, items, Name::Changes(run, changes), Name::Catalog(run, contents), Name::Contents(run, contents)] {
            prop_assert_eq!(Name::parse(&name.to_string()), Some(name));
            prop_assert_eq!(&unpack(name, &pack(name, &content, None).unwrap(), None).unwrap(), &content);
        }
    }
}
