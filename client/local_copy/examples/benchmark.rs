//! Measures the CPU time of a local copy, beside plain SQLite with the same durability.
//!
//!     cargo run --release -p troupe-local-copy --example benchmark -- partition|prefix|encryption ITEMS
//!
//! It needs the variables that `troupe dev` prints, and leaves its items in the bucket. For
//! `prefix`, the variable `RESTART` may have a shell command that restarts the nodes.

use std::hint::black_box;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use k2v_client::{BatchInsert, Bucket, K2vClient};
use rusqlite::Connection;
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use troupe_local_copy::{CallbackError, Edit, IndexKey, KeyRing, LocalCopy, Options, Range, Scope};

type Result<T = ()> = std::result::Result<T, CallbackError>;

/// The number of items in a request, in a commit of plain SQLite, and in a page of a listing.
const PAGE: usize = 1000;
const PARTITIONS: usize = 200;
const VALUE_BYTES: usize = 250;
const REPEATS: usize = 1000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, mode, count] = &arguments[..] else {
        return Err("usage: benchmark partition|prefix|encryption ITEMS".into());
    };
    let directory = tempfile::tempdir()?;
    let run = Run {
        bucket: Bucket::from_env()?,
        prefix: format!("benchmark/{:x}/", rand::random::<u32>()),
        directory: directory.path(),
        count: count.parse()?,
    };
    match mode.as_str() {
        "partition" => run.partition().await,
        "prefix" => run.prefix().await,
        "encryption" => run.encryption().await,
        _ => Err("the mode is partition, prefix or encryption".into()),
    }
}

struct Run<'a> {
    bucket: Bucket,
    prefix: String,
    directory: &'a Path,
    count: usize,
}

impl Run<'_> {
    async fn partition(&self) -> Result {
        let key = format!("{}one", self.prefix);
        let scope = Scope::Partition(key.clone());
        self.fill(|_| key.clone()).await?;
        let sync = self.first_sync(&scope, "copy", Options::default()).await?;

        let began = Instant::now();
        let copy = self.open(&self.bucket, &scope, "copy", Options::default())?;
        println!("open: {:?} elapsed", began.elapsed());
        let items = copy.partition(&key);
        let keys = Vec::from_iter((0..20 * REPEATS).map(|n| sort_key(n * 7919 % self.count)));
        let get =
            cpu_time(async { keys.iter().try_for_each(|key| consume(items.get(key)?)) }).await?;
        let pages = || (0..self.count).step_by(PAGE).map(sort_key);
        let page = |start| consume(items.entries(&Range::all().start(start).limit(PAGE))?);
        let listing = cpu_time(async { pages().try_for_each(page) }).await?;
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        status
            .lines()
            .filter(|line| line.starts_with("VmHWM"))
            .for_each(|line| println!("{line}"));

        let mut plain = Connection::open(self.directory.join("plain"))?;
        compare(
            "first sync",
            self.count,
            sync,
            cpu_time(self.download(&key, &mut plain)).await?,
        );
        let mut select = plain.prepare("select value from items where key = ?")?;
        let one = |key| consume(select.query_one([key], |row| row.get::<_, Vec<u8>>(0))?);
        compare(
            "get",
            keys.len(),
            get,
            cpu_time(async { keys.iter().try_for_each(one) }).await?,
        );
        let mut select = plain.prepare(&format!(
            "select key, value from items where key >= ? order by key limit {PAGE}"
        ))?;
        let page = |start| {
            let rows = select.query_map([start], |row| <(String, Vec<u8>)>::try_from(row))?;
            consume(rows.collect::<rusqlite::Result<Vec<_>>>()?)
        };
        compare(
            "listing",
            self.count,
            listing,
            cpu_time(async { pages().try_for_each(page) }).await?,
        );
        Ok(())
    }

    async fn prefix(&self) -> Result {
        let one = format!("{}one", self.prefix);
        let prefix = format!("{}many/", self.prefix);
        let scope = Scope::Prefix(prefix.clone());
        self.fill(|_| one.clone()).await?;
        self.fill(|n| format!("{prefix}{}", n % PARTITIONS)).await?;
        let indexed = Options::default().index("byTag", 1, |key, value| {
            let tag = std::str::from_utf8(&value[..1])?;
            Ok(vec![IndexKey(vec![
                tag.into(),
                key.sort_key.as_str().into(),
            ])])
        });
        let single = self
            .first_sync(&Scope::Partition(one), "one", Options::default())
            .await?;
        let many = self.first_sync(&scope, "many", Options::default()).await?;
        compare("first sync, beside one partition", self.count, many, single);

        let bucket = self.counting_bucket().await?;
        let copy = self.open(&bucket, &scope, "indexed", indexed.clone())?;
        copy.sync(Duration::MAX).await?;
        copy.index("byTag").count(&Range::all())?;
        copy.close().await?;
        let first_bytes = TRANSFERRED.swap(0, Ordering::Relaxed);

        let copy = self.open(&bucket, &scope, "indexed", indexed)?;
        let page = |tag: usize| {
            let range = Range::all()
                .prefix(IndexKey(vec![(tag % 10).to_string().into()]))
                .reverse()
                .limit(50);
            assert_eq!(copy.index("byTag").entries(&range, None)?.len(), 50);
            Ok(())
        };
        println!("first page of 50: {:?}", cpu_time(async { page(0) }).await?);
        let pages = cpu_time(async { (0..REPEATS).try_for_each(page) }).await?;
        println!("page of 50: {:?}", pages / REPEATS as u32);

        if let Ok(command) = std::env::var("RESTART") {
            std::process::Command::new("sh")
                .args(["-c", &command])
                .status()?;
        }
        self.bucket
            .partition(format!("{prefix}7"))
            .set(sort_key(7), value(8))
            .await?;
        copy.sync(Duration::MAX).await?;
        println!(
            "resume after one change: {} of {first_bytes} bytes",
            TRANSFERRED.load(Ordering::Relaxed)
        );
        Ok(())
    }

    async fn encryption(&self) -> Result {
        let ring = KeyRing::new(&self.bucket, &self.prefix, &KeyRing::new_secret(), None)?;
        ring.create().await?;
        let mut times = Vec::new();
        for (name, options) in [
            ("encrypted", Options::default().encryption(&ring)),
            ("plain", Options::default()),
        ] {
            let scope = Scope::Partition(format!("{}{name}", self.prefix));
            let writer = self.open(
                &self.bucket,
                &scope,
                &format!("{name}-writer"),
                options.clone(),
            )?;
            let edits = (0..self.count).map(|n| Edit::set(sort_key(n), value(n)));
            writer
                .partition(scope.key())
                .set_many(edits.collect::<std::result::Result<Vec<_>, _>>()?)?;
            writer.sync(Duration::MAX).await?;
            times.push(self.first_sync(&scope, name, options).await?);
        }
        compare(
            "first sync, beside no encryption",
            self.count,
            times[0],
            times[1],
        );
        Ok(())
    }

    fn open(
        &self,
        bucket: &Bucket,
        scope: &Scope,
        file: &str,
        mut options: Options,
    ) -> Result<LocalCopy> {
        options.background = false;
        Ok(LocalCopy::open(
            bucket,
            scope.clone(),
            self.directory.join(file),
            options,
        )?)
    }

    async fn first_sync(&self, scope: &Scope, file: &str, options: Options) -> Result<Duration> {
        let copy = self.open(&self.bucket, scope, file, options)?;
        let time = cpu_time(async { Ok(copy.sync(Duration::MAX).await?) }).await?;
        copy.close().await?;
        Ok(time)
    }

    async fn fill(&self, partition_of: impl Fn(usize) -> String) -> Result {
        for first in (0..self.count).step_by(PAGE) {
            let numbers = first..self.count.min(first + PAGE);
            let items = numbers.map(|n| BatchInsert::new(partition_of(n), sort_key(n), value(n)));
            self.bucket.insert_batch(&Vec::from_iter(items)).await?;
        }
        Ok(())
    }

    async fn download(&self, partition_key: &str, plain: &mut Connection) -> Result {
        plain.execute_batch(
            "pragma synchronous = extra; pragma secure_delete = on;
             create table items (key text primary key, token text, etag text, value blob)",
        )?;
        let mut pages = self.bucket.items(partition_key).etags().try_chunks(PAGE);
        while let Some(page) = pages.try_next().await? {
            let transaction = plain.transaction()?;
            let mut insert = transaction.prepare_cached("insert into items values (?, ?, ?, ?)")?;
            for entry in page {
                let item = &entry.item;
                let value = item.value()?.map(|value| &value[..]);
                insert.execute((
                    &entry.sort_key,
                    item.token.as_str(),
                    item.etag()?.as_str(),
                    value,
                ))?;
            }
            drop(insert);
            transaction.commit()?;
        }
        Ok(())
    }

    /// Returns the bucket behind a relay that adds the bytes of both directions to [`TRANSFERRED`].
    async fn counting_bucket(&self) -> Result<Bucket> {
        let variable = std::env::var;
        let node = variable("K2V_ENDPOINT")?.replace("http://", "");
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        tokio::spawn(async move {
            while let Ok((device, _)) = listener.accept().await
                && let Ok(node) = TcpStream::connect(&node).await
            {
                let [(from_device, to_device), (from_node, to_node)] =
                    [device, node].map(TcpStream::into_split);
                tokio::spawn(carry(from_device, to_node));
                tokio::spawn(carry(from_node, to_device));
            }
        });
        let key = variable("AWS_ACCESS_KEY_ID")?;
        let client = K2vClient::new(
            variable("AWS_REGION")?,
            endpoint,
            key,
            variable("AWS_SECRET_ACCESS_KEY")?,
        )?;
        Ok(client.bucket(self.bucket.name()))
    }
}

static TRANSFERRED: AtomicU64 = AtomicU64::new(0);

async fn carry(mut from: impl AsyncReadExt + Unpin, mut to: impl AsyncWriteExt + Unpin) -> Result {
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = from.read(&mut buffer).await? {
        TRANSFERRED.fetch_add(length as u64, Ordering::Relaxed);
        to.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

fn sort_key(number: usize) -> String {
    format!("note/{number:07}")
}

/// Returns a text that begins with the last digit of `number`, which serves as its tag.
fn value(number: usize) -> String {
    let random = std::iter::repeat_with(|| rand::random_range('a'..='z'));
    (number % 10).to_string() + &String::from_iter(random.take(VALUE_BYTES - 1))
}

/// Returns the CPU time that all threads of the process use during `work`.
async fn cpu_time(work: impl Future<Output = Result>) -> Result<Duration> {
    let now = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    let before = now()?;
    work.await?;
    Ok(now()? - before)
}

fn compare(what: &str, count: usize, ours: Duration, yardstick: Duration) {
    let [ours, yardstick] = [ours, yardstick].map(|time| time.as_secs_f64() * 1e6 / count as f64);
    println!(
        "{what}: {ours:.2} µs against {yardstick:.2} µs per item ({:.2} times)",
        ours / yardstick
    );
}

/// Keeps the compiler from optimising away the work that has produced `value`.
fn consume<T>(value: T) -> Result {
    black_box(value);
    Ok(())
}
