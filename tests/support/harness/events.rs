//! A client of server-sent events that keeps a copy of what it watches, as an application would.

use crate::{Client, Connection, Request, Response, wait_until};
use flate2::write::GzDecoder;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// The values of each item that has one, by partition key and sort key.
pub type Contents = BTreeMap<(String, String), Value>;

/// One open stream, and what the client knows from it and from the streams before it.
pub struct Subscriber {
    reader: BufReader<TcpStream>,
    /// The decoder of a compressed stream.
    gzip: Option<GzDecoder<Vec<u8>>>,
    unparsed: Vec<u8>,
    pub head: Response,
    pub copy: Contents,
    pub last_id: Option<String>,
    /// The events of this stream so far: `reset *`, `reset pk`, `item pk/sk`, `partition pk`,
    /// `ready`, `error code`.
    pub events: Vec<String>,
    /// The reason of each reset of this stream.
    pub reasons: Vec<String>,
    /// Whether a reset has said that the event id is from another bucket or cluster.
    pub is_foreign: bool,
    /// The length of the lines that were read.
    pub bytes: usize,
}

impl Client {
    /// An unsigned watch with these further parameters.
    pub fn watch_request(&self, query: &[(&str, &str)]) -> Request {
        self.request("GET", None, &[&[("watch", "")], query].concat())
    }

    pub fn watch(&self, query: &[(&str, &str)]) -> Subscriber {
        self.follow(self.watch_request(query))
    }

    /// Signs a watch, and repeats it while it [is unapplied](Response::is_unapplied).
    pub fn follow(&self, request: Request) -> Subscriber {
        let signed = self.sign(request);
        let subscriber = wait_until("the watch is answered", || {
            let subscriber =
                Subscriber::send(Connection::open(self.addr).unwrap(), &signed).unwrap();
            if subscriber.head.is_unapplied() {
                Err(subscriber.head.to_string())
            } else {
                Ok(subscriber)
            }
        });
        assert_eq!(subscriber.head.status, 200, "{}", subscriber.head);
        subscriber
    }

    /// What reads return of the whole bucket.
    pub fn contents(&self) -> Contents {
        let index = self.index(&[]).expect(200).json();
        let partitions = index["partitionKeys"].as_array().unwrap().iter();
        let queries: Vec<Value> = partitions
            .map(|row| json!({ "partitionKey": row["pk"] }))
            .collect();
        let mut contents = Contents::new();
        for page in self
            .search(&Value::Array(queries))
            .expect(200)
            .json()
            .as_array()
            .unwrap()
        {
            for item in page["items"].as_array().unwrap() {
                contents.insert(
                    (text(&page["partitionKey"]), text(&item["sk"])),
                    item["v"].clone(),
                );
            }
        }
        contents
    }
}

impl Subscriber {
    pub fn open(connection: Connection, signed: &Request) -> Subscriber {
        Subscriber::try_open(connection, signed).expect("the watch is accepted")
    }

    /// `None` if the request is refused.
    pub fn try_open(connection: Connection, signed: &Request) -> Option<Subscriber> {
        Subscriber::send(connection, signed)
            .ok()
            .filter(|subscriber| subscriber.head.status == 200)
    }

    fn send(mut connection: Connection, signed: &Request) -> io::Result<Subscriber> {
        connection.send(&signed.to_bytes()).unwrap();
        let mut reader = connection.into_reader();
        let head = Response::read(&mut reader, true)?;
        let is_compressed = head.header("content-encoding") == Some("gzip");
        let unparsed = Vec::new();
        let events = Vec::new();
        Ok(Subscriber {
            reader,
            gzip: is_compressed.then(|| GzDecoder::new(Vec::new())),
            unparsed,
            head,
            copy: Contents::new(),
            last_id: None,
            events,
            reasons: Vec::new(),
            is_foreign: false,
            bytes: 0,
        })
    }

    /// Disconnects, runs `meanwhile`, and resumes through `client`.
    pub fn resume(
        self,
        client: &Client,
        query: &[(&str, &str)],
        meanwhile: impl FnOnce(),
    ) -> Subscriber {
        let Subscriber {
            reader,
            copy,
            last_id,
            ..
        } = self;
        drop(reader);
        meanwhile();
        let request = client
            .watch_request(query)
            .with("last-event-id", last_id.as_deref().unwrap());
        Subscriber {
            copy,
            last_id,
            ..client.follow(request)
        }
    }

    /// Reads up to this event, and returns the events of that stretch.
    #[track_caller]
    pub fn until(&mut self, event: &str) -> Vec<String> {
        let first = self.events.len();
        while self.events[first..].last().is_none_or(|last| last != event) {
            assert!(
                self.next_event().is_some(),
                "the stream ended without {event}: {:?}",
                self.events
            );
        }
        self.events[first..].to_vec()
    }

    /// Reads until the copy equals `contents`.
    #[track_caller]
    pub fn until_equal(&mut self, contents: &Contents) {
        while self.copy != *contents {
            assert!(
                self.next_event().is_some(),
                "{:?} instead of {contents:?}: {:?}",
                self.copy,
                self.events
            );
        }
    }

    /// Applies the next event and returns its data; `None` at the end of the stream, or after two
    /// minutes of comments.
    pub fn next_event(&mut self) -> Option<Value> {
        let mut name = String::new();
        let mut data = None;
        let mut id = None;
        let mut comments = 0;
        while comments < 8 {
            let line = self.line()?;
            self.bytes += line.len() + 1;
            match line.split_once(": ") {
                Some(("event", value)) => value.clone_into(&mut name),
                Some(("data", value)) => data = Some(serde_json::from_str::<Value>(value).unwrap()),
                Some(("id", value)) => id = Some(value.to_owned()),
                Some(("", _)) => comments += 1,
                _ => {
                    assert_eq!(line, "");
                    self.last_id = id.take().or(self.last_id.take());
                    if let Some(data) = data.take() {
                        self.apply(&name, &data);
                        return Some(data);
                    }
                }
            }
        }
        None
    }

    fn apply(&mut self, name: &str, data: &Value) {
        let event = match name {
            "item" => {
                let key = (text(&data["pk"]), text(&data["sk"]));
                let event = format!("item {}/{}", key.0, key.1);
                if data["v"] == json!([null]) {
                    self.copy.remove(&key);
                } else {
                    self.copy.insert(key, data["v"].clone());
                }
                event
            }
            "reset" => {
                self.reasons.push(text(&data["reason"]));
                self.is_foreign |= data["foreign"] == true;
                self.copy
                    .retain(|(pk, _), _| data["pk"].as_str().is_some_and(|dropped| dropped != pk));
                format!("reset {}", data["pk"].as_str().unwrap_or("*"))
            }
            "partition" => format!("partition {}", text(&data["pk"])),
            "error" => format!("error {}", text(&data["code"])),
            _ => name.to_owned(),
        };
        self.events.push(event);
    }

    fn line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.unparsed) {
                let rest = self.unparsed.split_off(end + 1);
                self.unparsed.pop();
                return Some(
                    String::from_utf8(std::mem::replace(&mut self.unparsed, rest)).unwrap(),
                );
            }
            let mut size = String::new();
            self.reader.read_line(&mut size).ok()?;
            let size = usize::from_str_radix(size.trim(), 16)
                .ok()
                .filter(|size| *size > 0)?;
            let mut chunk = vec![0; size + 2];
            self.reader.read_exact(&mut chunk).ok()?;
            chunk.truncate(size);
            if let Some(gzip) = &mut self.gzip {
                gzip.write_all(&chunk).and_then(|()| gzip.flush()).unwrap();
                chunk = std::mem::take(gzip.get_mut());
            }
            self.unparsed.extend(chunk);
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().expect("a string").to_owned()
}
