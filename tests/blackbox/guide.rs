//! Tests that the configuration in Garage's K2V guide works unchanged.

use std::net::TcpStream;
use std::process::Stdio;
use troupe_harness::{Cli, Client, Credentials, Home, KEY, check_error, free_address};

/// The configuration, verbatim from the guide.
const GUIDE: &str = r#"
metadata_dir = "/var/lib/garage/meta"
data_dir = "/var/lib/garage/data"
db_engine = "lmdb"

replication_factor = 3
rpc_secret = "your-rpc-secret"

# S3 API configuration
[s3_api]
api_bind_addr = "[::]:3900"
s3_region = "garage"

# K2V API configuration
[k2v_api]
api_bind_addr = "[::]:3902"
"#;

#[test]
fn the_file_of_the_guide_starts_a_node_that_names_what_it_ignores() {
    let home = Home::new();
    let addr = free_address();
    let mut command = Cli::new(home.write("garage.toml", GUIDE)).command(&["server"]);
    // The file stays unchanged. Its directory and ports are overridden, as they may not exist on
    // this machine.
    command
        .env("TROUPE_METADATA_DIR", home.path().join("meta"))
        .env("TROUPE_K2V_API__API_BIND_ADDR", addr.to_string())
        .env("TROUPE_RPC_BIND_ADDR", free_address().to_string())
        .stdout(Stdio::null());
    let mut process = home.start(command);
    process.wait_for(|| TcpStream::connect(addr).is_ok());
    let log = process.log();
    assert!(
        log.contains("data_dir") && log.contains("s3_api.api_bind_addr"),
        "{log}"
    );
    assert!(!log.contains("your-rpc-secret"), "{log}");
    let client = Client::new(addr, Credentials::of(KEY), "my-bucket");
    check_error(&client.get("partition1", "sort-key1"), 403, "AccessDenied");
}
