//! A backup repository for tests, with helpers that run `troupe backup` commands on it.

use rand::RngExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use troupe_harness::{BUCKET, Cli, Client, Cluster, Home, base64, run, unique, wait_until};

pub(super) const RECIPIENT: &str = "age1vtqq9lm7s7s72un8c632p9zev6zkl6vdan53ttavsfjjxu5qw5mqvpj2gf";
pub(super) const IDENTITY: &str =
    "AGE-SECRET-KEY-1UMK4CE9KMA8G4X8GA7ZT7QUJ6T4C9KZWWJFTFQYXMSNVFCESPEYQCTKYGJ";

pub(super) const AUTH_KEY: &str =
    "93a575a589accf85580b13b658d3e738ef09bf4606649ccb83ebe08077342ff2e6b1931a";

/// The sorted values of each item, each with its time of expiry.
pub(super) type Items = BTreeMap<(String, String), Vec<String>>;

pub(super) struct Repository {
    pub(super) home: Home,
    pub(super) location: String,
    pub(super) environment: BTreeMap<&'static str, String>,
}

impl Repository {
    pub(super) fn folder() -> Repository {
        let home = Home::new();
        Repository {
            location: home.path().join("backups").display().to_string(),
            home,
            environment: BTreeMap::new(),
        }
    }

    /// The variables by which nodes ship to it.
    pub(super) fn settings(&self) -> Vec<(&str, &str)> {
        let own = [
            ("TROUPE_BACKUP__REPOSITORY", self.location.as_str()),
            ("TROUPE_BACKUP__INTERVAL", "1s"),
        ];
        self.environment
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .chain(own)
            .collect()
    }

    /// `troupe backup LINE REPOSITORY`, with JSON output.
    pub(super) fn command(&self, cli: &Cli, line: &str) -> Command {
        let mut command = cli.command(&["-o", "json", "backup"]);
        command
            .args(line.split_whitespace())
            .arg(&self.location)
            .envs(&self.environment);
        command
    }

    #[track_caller]
    pub(super) fn run(&self, cli: &Cli, line: &str) -> Value {
        let ran = run(self.command(cli, line));
        assert!(ran.is_success(), "{line}: {ran:?}");
        ran.json()
    }

    #[track_caller]
    pub(super) fn refuses(&self, cli: &Cli, line: &str, reason: &str) {
        let ran = run(self.command(cli, line));
        assert!(
            !ran.is_success() && ran.err.contains(reason) && !ran.err.contains("panicked"),
            "{line}: {ran:?}"
        );
    }

    /// The default bucket as a backup has it, restored into a new bucket through the node `at`.
    pub(super) fn restored(&self, cluster: &Cluster, at: usize, options: &str) -> Items {
        let name = unique("copy");
        self.run(
            &cluster.members[at].cli,
            &format!("restore --bucket {BUCKET} --into {name} --yes {options}"),
        );
        cluster.admin(at).allow(
            &cluster.admin(at).bucket_id(&name),
            &cluster.credentials,
            &["read"],
        );
        items(&cluster.client(at).in_bucket(&name))
    }

    /// Waits until the newest backup equals the default bucket, and returns its time.
    pub(super) fn wait_until_shipped(&self, cli: &Cli) -> String {
        wait_until("the changes are shipped", || {
            let ran = run(self.command(
                cli,
                &format!("restore --bucket {BUCKET} --mode exact --dry-run"),
            ));
            if ran.is_success() && written(&ran.json()) == [0; 3] {
                Ok(text(&ran.json()["time"]))
            } else {
                Err(format!("{ran:?}"))
            }
        })
    }
}

/// The items that a restore adds, changes and deletes in its first bucket.
pub(super) fn written(report: &Value) -> [u64; 3] {
    ["added", "changed", "deleted"].map(|count| report["buckets"][0][count].as_u64().unwrap())
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

pub(super) fn items(client: &Client) -> Items {
    let index = client.index(&[]).expect(200).json();
    let mut items = Items::new();
    for rows in index["partitionKeys"].as_array().unwrap().chunks(100) {
        let queries = rows
            .iter()
            .map(|row| json!({ "partitionKey": row["pk"] }))
            .collect();
        for page in client
            .search(&queries)
            .expect(200)
            .json()
            .as_array()
            .unwrap()
        {
            for item in page["items"].as_array().unwrap() {
                let values = item["v"].as_array().unwrap().iter().enumerate();
                let mut values: Vec<String> = values
                    .map(|(at, value)| format!("{value} {}", item["expires"][at]))
                    .collect();
                values.sort();
                items.insert((text(&page["partitionKey"]), text(&item["sk"])), values);
            }
        }
    }
    items
}

/// Stores values that do not compress, in the partitions `PREFIX0`, `PREFIX1`, and so on.
pub(super) fn fill(
    client: &Client,
    prefix: &str,
    partitions: usize,
    items: usize,
    value_bytes: usize,
) {
    let item = |at: usize| {
        let mut value = vec![0_u8; value_bytes];
        rand::rng().fill(&mut value[..]);
        json!({ "pk": format!("{prefix}{}", at / items), "sk": format!("{}", at % items), "v": base64(value) })
    };
    for first in (0..partitions * items).step_by(500) {
        client
            .insert_batch(&(first..partitions * items).take(500).map(item).collect())
            .expect(204);
    }
}
