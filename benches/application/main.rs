//! The Rust application for the client benchmark. Its first argument is its number of threads, and
//! `benches/gateway/clients/mod.rs` describes the other arguments.
//!
//! It is a separate package so that it is compiled like a user's application: with cargo's default
//! release settings, and without the features that the server enables in shared dependencies.

use k2v_client::Bucket;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

const VALUE: [u8; 256] = [b'v'; 256];

type CallResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

enum Client {
    Troupe(Bucket),
    Redis(MultiplexedConnection),
}

/// What the callers of one command share.
struct Run {
    client: Arc<Client>,
    is_get: bool,
    partitions: usize,
    items: usize,
    end: Instant,
    calls: AtomicUsize,
}

/// Answers commands until its input ends.
fn main() -> CallResult<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [threads, client, partitions, items] = &arguments[..] else {
        return Err("the arguments are THREADS CLIENT PARTITIONS ITEMS".into());
    };
    let runtime = runtime(threads.parse()?)?;
    let client = Arc::new(runtime.block_on(Client::connect(client))?);

    for line in std::io::stdin().lines() {
        let line = line?;
        let [call, at_once, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("`{line}` is no command").into());
        };
        let run = Arc::new(Run {
            client: Arc::clone(&client),
            is_get: call == "get",
            partitions: partitions.parse()?,
            items: items.parse()?,
            end: Instant::now() + Duration::from_secs_f64(seconds.parse()?),
            calls: AtomicUsize::new(0),
        });

        // Each caller is a task, as each request of a web server is.
        let mut callers = JoinSet::new();
        for _ in 0..at_once.parse::<usize>()? {
            callers.spawn_on(Arc::clone(&run).call_until_end(), runtime.handle());
        }
        for result in runtime.block_on(callers.join_all()) {
            result?;
        }
        println!("{}", run.calls.load(Ordering::Relaxed));
    }
    Ok(())
}

fn runtime(threads: usize) -> std::io::Result<Runtime> {
    if threads == 1 {
        return Builder::new_current_thread().enable_all().build();
    }
    Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
}

impl Run {
    async fn call_until_end(self: Arc<Self>) -> CallResult<()> {
        while Instant::now() < self.end {
            let item = self.calls.fetch_add(1, Ordering::Relaxed) % self.items;
            let partition = format!("p{}", item % self.partitions);
            let sort = format!("k{item}");
            if self.is_get {
                self.client.get(partition, sort).await?;
            } else {
                self.client.set(partition, sort).await?;
            }
        }
        Ok(())
    }
}

impl Client {
    async fn connect(name: &str) -> CallResult<Client> {
        if name == "troupe" {
            return Ok(Client::Troupe(Bucket::from_env()?));
        }

        // A flush on a busy machine outlasts the default timeouts.
        let time_limit = Some(Duration::from_secs(60));
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(time_limit)
            .set_response_timeout(time_limit);
        let client = redis::Client::open(std::env::var("REDIS_URL")?)?;
        let connection = client.get_multiplexed_async_connection_with_config(&config);
        Ok(Client::Redis(connection.await?))
    }

    async fn get(&self, partition: String, sort: String) -> CallResult<()> {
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

    async fn set(&self, partition: String, sort: String) -> CallResult<()> {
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
