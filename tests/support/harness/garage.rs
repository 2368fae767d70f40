//! Starts and controls a real Garage server, as a black box.

use crate::percent::query_of;
use crate::{
    Cli, Client, Connection, Credentials, Home, Process, RPC_SECRET, Request, free_address, run,
    unconfigured, wait_until,
};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::Command;

/// One node with a layout, and without keys or buckets.
pub struct Garage {
    pub process: Process,
    pub s3_addr: SocketAddr,
    pub k2v_addr: SocketAddr,
    pub admin_addr: SocketAddr,
    pub home: Home,
}

impl Garage {
    pub const TOKEN: &str = "the-admin-token-of-garage";

    /// Panics unless the program `garage` is on the path. Its tests are
    /// `#[ignore = "needs garage"]`.
    pub fn start() -> Garage {
        let home = Home::new();
        let [rpc, s3_addr, k2v_addr, admin_addr] = [(); 4].map(|()| free_address());
        let folder = home.path().display();
        let token = Garage::TOKEN;
        let config = format!(
            "metadata_dir = '{folder}/meta'\ndata_dir = '{folder}/data'\nreplication_factor = 1\n\
             rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{RPC_SECRET}'\n\
             [s3_api]\ns3_region = 'garage'\napi_bind_addr = '{s3_addr}'\n\
             [k2v_api]\napi_bind_addr = '{k2v_addr}'\n\
             [admin]\napi_bind_addr = '{admin_addr}'\nadmin_token = '{token}'\n"
        );
        home.write("garage.toml", &config);
        let garage = Garage {
            process: home.start(binary(&home, "server")),
            s3_addr,
            k2v_addr,
            admin_addr,
            home,
        };
        garage.run("status");
        garage.run(&format!(
            "layout assign -z a -c 1G {}",
            &garage.run("node id -q")[..16]
        ));
        garage.run("layout apply --version 1");
        garage
    }

    /// Repeats a command of Garage until it succeeds.
    pub fn run(&self, line: &str) -> String {
        wait_until(line, || match run(binary(&self.home, line)) {
            ran if ran.is_success() => Ok(ran.text()),
            ran => Err(format!("{ran:?}")),
        })
    }

    /// A call of the admin API that must succeed: a POST if it has a body.
    #[track_caller]
    pub fn admin(&self, call: &str, query: &[(&str, &str)], body: Option<&Value>) -> Value {
        let request = Request::new(
            body.map_or("GET", |_| "POST"),
            &format!("/v2/{call}"),
            &query_of(query),
        )
        .with("host", "garage")
        .with("authorization", &format!("Bearer {}", Garage::TOKEN))
        .with_body(body.map_or_default(Value::to_string));
        let answer = Connection::open_at(self.admin_addr)
            .unwrap()
            .call(&request)
            .unwrap()
            .expect(200);
        serde_json::from_slice(&answer.body).unwrap_or_default()
    }

    /// Returns the id.
    pub fn create_bucket(&self, name: &str) -> String {
        self.admin("CreateBucket", &[], Some(&json!({ "globalAlias": name })))["id"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    pub fn create_key(&self, name: &str) -> Credentials {
        let key = self.admin("CreateKey", &[], Some(&json!({ "name": name })));
        Credentials::new(
            key["accessKeyId"].as_str().unwrap(),
            key["secretAccessKey"].as_str().unwrap(),
        )
    }

    pub fn allow(&self, bucket_id: &str, key: &Credentials, permissions: &[&str]) {
        self.admin(
            "AllowBucketKey",
            &[],
            Some(&grant(bucket_id, key, permissions)),
        );
    }

    pub fn deny(&self, bucket_id: &str, key: &Credentials, permissions: &[&str]) {
        self.admin(
            "DenyBucketKey",
            &[],
            Some(&grant(bucket_id, key, permissions)),
        );
    }

    /// A client of Garage's K2V API.
    pub fn client(&self, key: &Credentials, bucket: &str) -> Client {
        Client::new(self.k2v_addr, key.clone(), bucket)
    }

    /// `troupe garage import OPTIONS` into the Troupe with this K2V port.
    pub fn import(&self, cli: &Cli, k2v_addr: SocketAddr, options: &str) -> Command {
        let ports = format!(
            "--garage-k2v http://{} --k2v http://{k2v_addr}",
            self.k2v_addr
        );
        let mut command = self.command(cli, &format!("import {ports} {options}"));
        command.env("XDG_STATE_HOME", self.home.path());
        command
    }

    /// `troupe garage LINE`, with this Garage's admin port and token.
    pub fn command(&self, cli: &Cli, line: &str) -> Command {
        let mut command = cli.command(&["garage"]);
        command
            .args(line.split_whitespace())
            .arg(format!("--garage-admin=http://{}", self.admin_addr));
        command.env("TROUPE_GARAGE__ADMIN_TOKEN", Garage::TOKEN);
        command
    }
}

fn grant(bucket_id: &str, key: &Credentials, permissions: &[&str]) -> Value {
    let flags: Value = permissions.iter().map(|name| (*name, true)).collect();
    json!({ "bucketId": bucket_id, "accessKeyId": key.key_id, "permissions": flags })
}

fn binary(home: &Home, line: &str) -> Command {
    let mut command = unconfigured("garage".as_ref());
    command
        .arg("-c")
        .arg(home.path().join("garage.toml"))
        .args(line.split(' '));
    command
}
