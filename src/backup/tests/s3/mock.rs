//! A small S3 server on loopback, with one bucket and with faults on request.

use crate::Repository;
use crate::repository::s3::S3Settings;
use crate::repository::storage::Storage;
use object_store::aws::AmazonS3Builder;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The request gets no response until the client gives up.
    Silence,
    /// The connection ends in the middle of the response.
    Cut,
    /// The response takes this many seconds, but never pauses for more than a second.
    Trickle(usize),
    /// The response has this status and S3 error code.
    Error(u16, &'static str),
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) enum Versions {
    #[default]
    None,
    /// Uploads get a version id, but no old version is kept.
    OnlyNamed,
    Kept,
    /// Old versions are kept, and the key may not read them.
    Forbidden,
}

#[derive(Default)]
pub(super) struct State {
    objects: BTreeMap<String, Vec<u8>>,
    /// Each fault hits the next request whose first line contains the text.
    pub(super) faults: Vec<(&'static str, Fault)>,
    pub(super) versions: Versions,
}

pub(super) struct Mock {
    pub(super) port: u16,
    pub(super) state: Arc<Mutex<State>>,
}

impl Mock {
    pub(super) fn start(tls: Option<Arc<ServerConfig>>) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for mut socket in listener.incoming().take(1000).flatten() {
                let state = Arc::clone(&shared);
                let tls = tls.clone();
                thread::spawn(move || {
                    let mut first = [0];
                    socket.peek(&mut first)?;
                    match tls {
                        Some(tls) => serve(
                            StreamOwned::new(ServerConnection::new(tls).unwrap(), socket),
                            &state,
                        ),
                        None if first[0].is_ascii_uppercase() => serve(socket, &state),
                        None => {
                            socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")?;
                            io::copy(&mut socket, &mut io::sink()).map(drop)
                        }
                    }
                });
            }
        });
        Mock { port, state }
    }

    /// Opens the repository through `origin`, such as `http://127.0.0.1`. Uses no variable of the
    /// environment.
    pub(super) fn repository(&self, origin: &str, bundle: Option<&Path>) -> Repository {
        let builder = AmazonS3Builder::new()
            .with_endpoint(format!("{origin}:{}", self.port))
            .with_access_key_id("key")
            .with_secret_access_key("secret")
            // A proxy that is never used replaces the proxy of the environment.
            .with_proxy_url(format!("http://127.0.0.1:{}", self.port))
            .with_proxy_excludes("127.0.0.1");
        let store = S3Settings::new(builder, bundle)
            .unwrap()
            .connect("backups", &"".into());
        Repository::new(
            Storage::Objects(store.unwrap()),
            "s3://backups".parse().unwrap(),
            None,
            None,
        )
    }
}

fn serve(stream: impl Read + Write, state: &Mutex<State>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body)?;

        let line = head.lines().next().unwrap().replace("%2F", "/");
        let mut state = state.lock().unwrap();
        let fault = state
            .faults
            .extract_if(.., |(text, _)| line.contains(*text))
            .next();
        let fault = fault.map(|(_, fault)| fault);
        let (mut status, mut body) = match fault {
            Some(Fault::Error(status, code)) => {
                (status, format!("<Error><Code>{code}</Code></Error>").into())
            }
            _ => state.respond(&line, body),
        };
        let version = if state.versions == Versions::None {
            ""
        } else {
            "x-amz-version-id: 7\r\n"
        };
        drop(state);

        // The client resumes a broken download with a range.
        let mut range = String::new();
        if let Some(wanted) = head
            .lines()
            .find_map(|line| line.strip_prefix("range: bytes="))
        {
            let first: usize = wanted.split('-').next().unwrap().parse().unwrap();
            range = format!(
                "content-range: bytes {first}-{}/{}\r\n",
                body.len() - 1,
                body.len()
            );
            status = 206;
            body.drain(..first);
        }

        let mut response = format!(
            "HTTP/1.1 {status} X\r\ncontent-length: {}\r\netag: \"1\"\r\n{version}{range}\
             last-modified: Tue, 01 Jan 2030 00:00:00 GMT\r\n\r\n",
            body.len()
        )
        .into_bytes();
        if !line.starts_with("HEAD") {
            response.extend(body);
        }
        match fault {
            Some(Fault::Silence) => return io::copy(&mut stream, &mut io::sink()).map(drop),
            Some(Fault::Cut) => return stream.get_mut().write_all(&response[..response.len() - 5]),
            Some(Fault::Trickle(seconds)) => {
                let (first, rest) = response.split_at(response.len() - seconds);
                stream.get_mut().write_all(first)?;
                for byte in rest {
                    thread::sleep(Duration::from_secs(1));
                    stream.get_mut().write_all(&[*byte])?;
                }
            }
            _ => stream.get_mut().write_all(&response)?,
        }
        stream.get_mut().flush()?;
    }
}

impl State {
    fn respond(&mut self, line: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let (method, rest) = line.split_once(" /backups").unwrap();
        let target = rest.split(' ').next().unwrap().trim_start_matches('/');
        let (key, query) = target.split_once('?').unwrap_or((target, ""));
        match method {
            "PUT" => _ = self.objects.insert(key.to_owned(), body),
            "DELETE" => _ = self.objects.remove(key),
            _ if query.contains("list-type") => {
                let prefix = query.split('&').find_map(|it| it.strip_prefix("prefix="));
                return (200, self.listing(prefix.unwrap_or("")).into());
            }
            _ if query.contains("versionId") && self.versions == Versions::Kept => {}
            _ if query.contains("versionId") && self.versions == Versions::Forbidden => {
                return (403, Vec::new());
            }
            _ => {
                return self
                    .objects
                    .get(key)
                    .map_or((404, Vec::new()), |object| (200, object.clone()));
            }
        }
        (200, Vec::new())
    }

    fn listing(&self, prefix: &str) -> String {
        let entries = self.objects.iter().filter_map(|(key, object)| {
            Some(match key.strip_prefix(prefix)?.split_once('/') {
                Some((folder, _)) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
                None => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2030-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                ),
            })
        });
        let entries: String = BTreeSet::from_iter(entries).into_iter().collect();
        format!("<ListBucketResult>{entries}</ListBucketResult>")
    }
}
