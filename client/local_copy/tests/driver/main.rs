//! Tests `LocalCopy` and its driver with a real node, whose binary `TROUPE_TEST_BINARY` names. The
//! rules of syncing are tested by the scenarios in `tests/clients/python_js/local_copy`.

#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod phone;
mod prefix;
mod relay;

use std::sync::Arc;
use std::time::Duration;

use k2v_client::{Bucket, K2vClient};
use tempfile::TempDir;
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{Node, shared_node, unique};
use troupe_local_copy::{LocalCopy, Options, Scope};

use relay::Relay;

/// Only ends a test that hangs.
const TIMEOUT: Duration = Duration::from_mins(2);

/// A bucket of its own at the shared node, and a device that reaches the node through a relay.
struct World {
    node: Arc<Node>,
    server: Bucket,
    relay: Relay,
    directory: TempDir,
}

impl World {
    async fn new() -> Self {
        let node = shared_node();
        let name = unique("copy");
        let id = node.admin().create_bucket(&name);
        node.admin().allow(&id, &node.credentials, &[READ, WRITE]);
        Self {
            server: client(&node, &format!("http://{}", node.addr)).bucket(name),
            relay: Relay::to(node.addr).await,
            directory: TempDir::new().unwrap(),
            node,
        }
    }

    /// Returns the bucket as the device reaches it.
    fn bucket(&self) -> Bucket {
        client(&self.node, &self.relay.endpoint()).bucket(self.server.name())
    }

    /// Opens the device's local copy of the partition `p`.
    fn open(&self, options: Options) -> LocalCopy {
        self.open_with(&self.bucket(), options)
    }

    fn open_with(&self, bucket: &Bucket, options: Options) -> LocalCopy {
        let file = self.directory.path().join("copy.db");
        LocalCopy::open(bucket, Scope::Partition("p".into()), file, options).unwrap()
    }

    async fn stored(&self, sort_key: &str) -> Option<String> {
        let item = self.server.partition("p").get(sort_key).await.unwrap();
        item.value()
            .unwrap()
            .map(|value| String::from_utf8_lossy(value).into())
    }
}

fn client(node: &Node, endpoint: &str) -> K2vClient {
    let key = &node.credentials;
    K2vClient::new(&key.region, endpoint, &key.key_id, &key.secret).unwrap()
}

/// Waits until `test` holds after a change of `copy`.
async fn until(copy: &LocalCopy, test: impl Fn() -> bool) {
    let mut changes = copy.changes();
    let waiting = async {
        while !test() {
            changes.recv().await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.unwrap();
}
