//! The application in Rust. It has one thread, like those in the other languages.

use crate::server::PATIENCE;
use crate::workload::{Key, VALUE};
use futures_util::future::join_all;
use k2v_client::Bucket;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd};
use std::cell::Cell;
use std::error::Error;
use std::process::Command;
use std::time::{Duration, Instant};
use troupe_harness::unconfigured;

type Outcome<T> = Result<T, Box<dyn Error>>;

enum Client {
    Troupe(Bucket),
    Redis(MultiplexedConnection),
}

/// Starts this program again as the application.
pub(super) fn command() -> Command {
    let mut command = unconfigured(&std::env::current_exe().expect("this program has a path"));
    command.arg("--application");
    command
}

/// Answers commands until its input ends.
pub(crate) fn serve(arguments: &[String]) -> Outcome<()> {
    let runtime = crate::load::runtime();
    let client = runtime.block_on(Client::connect(&arguments[0]))?;
    let partitions = arguments[1].parse()?;
    let items: usize = arguments[2].parse()?;

    for line in std::io::stdin().lines() {
        let line = line?;
        let [call, at_once, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("`{line}` is no command").into());
        };
        let end = Instant::now() + Duration::from_secs_f64(seconds.parse()?);
        let count = Cell::new(0);
        let callers = (0..at_once.parse::<usize>()?).map(async |_| {
            while Instant::now() < end {
                let key = super::key(count.replace(count.get() + 1) % items, partitions);
                let outcome = match call {
                    "get" => client.get(key).await,
                    _ => client.set(key).await,
                };
                outcome.expect("the call succeeds");
            }
        });
        // The callers are one task, whose budget would interrupt them.
        runtime.block_on(tokio::task::unconstrained(join_all(callers)));
        println!("{}", count.get());
    }
    Ok(())
}

impl Client {
    async fn connect(name: &str) -> Outcome<Client> {
        if name == "troupe" {
            return Ok(Client::Troupe(Bucket::from_env()?));
        }

        // A flush on a busy machine outlasts the default timeouts.
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        let client = redis::Client::open(std::env::var("REDIS_URL")?)?;
        let connection = client.get_multiplexed_async_connection_with_config(&config);
        Ok(Client::Redis(connection.await?))
    }

    async fn get(&self, Key { partition, sort }: Key) -> Outcome<()> {
        match self {
            Client::Troupe(bucket) => {
                let item = bucket.partition(partition).get(sort).await?;
                assert_eq!(item.value()?.map(|value| &value[..]), Some(&VALUE[..]));
            }
            Client::Redis(connection) => {
                let get = Cmd::get(format!("{partition}/{sort}"));
                let value: Vec<u8> = get.query_async(&mut connection.clone()).await?;
                assert_eq!(value, VALUE);
            }
        }
        Ok(())
    }

    async fn set(&self, Key { partition, sort }: Key) -> Outcome<()> {
        match self {
            Client::Troupe(bucket) => {
                bucket.partition(partition).set(sort, VALUE).await?;
            }
            Client::Redis(connection) => {
                let set = Cmd::set(format!("{partition}/{sort}"), &VALUE[..]);
                set.exec_async(&mut connection.clone()).await?;
            }
        }
        Ok(())
    }
}
