//! Combines many writes into few requests, and tracks which items were acknowledged or rejected.

use std::collections::VecDeque;

use bytes::Bytes;
use k2v_client::{BatchInsert, Bucket, Error, Expiry, Value};

use crate::limits::{REQUEST_BYTES_MAX, REQUEST_WRITES_MAX};
use crate::refusal::is_refusal;

/// The writes for one item. They are sent in the same request, unless that request is too large for
/// the server.
#[derive(Debug)]
pub struct Change {
    /// A number that the caller chooses to identify this change, such as a line number of the
    /// input.
    pub number: u64,
    /// One write for each value of the item.
    pub writes: Vec<BatchInsert>,
}

/// An item that the server refused to write or to read, with the server's error.
#[derive(Debug)]
pub struct Refusal {
    /// The `number` of the [`Change`] that was rejected.
    pub number: u64,
    /// The partition key.
    pub pk: String,
    /// The sort key.
    pub sk: String,
    /// The error with which the item was rejected.
    pub error: Error,
}

/// The error that stopped a [`Writer`].
#[derive(Debug)]
pub enum WriteFailure {
    /// The server rejected an item, and the writer was created with [`OnRefusal::Stop`].
    Refused(Box<Refusal>),
    /// A request failed for a reason that is not specific to one item.
    Failed(Error),
}

impl WriteFailure {
    pub(crate) fn into_error(self) -> Error {
        match self {
            Self::Refused(refusal) => refusal.error,
            Self::Failed(error) => error,
        }
    }
}

/// What a [`Writer`] does when the server rejects an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRefusal {
    /// Stop, and return [`WriteFailure::Refused`].
    Stop,
    /// Add the rejected item to [`Writer::refused`], and continue with the next item.
    Continue,
}

/// Buffers writes to one bucket, and sends them in batch requests.
#[derive(Debug)]
pub struct Writer {
    bucket: Bucket,
    on_refusal: OnRefusal,
    /// The changes that the server has neither acknowledged nor rejected yet, in the order in which
    /// they were pushed.
    waiting: VecDeque<Change>,
    waiting_writes: usize,
    waiting_bytes: usize,
    /// How many items the server has acknowledged.
    pub acknowledged: u64,
    /// The items that the server has rejected, collected with [`OnRefusal::Continue`]. The caller
    /// may drain this list.
    pub refused: Vec<Refusal>,
}

impl Writer {
    /// Creates a writer for `bucket`. Changes are sent in the order in which they are pushed.
    pub fn new(bucket: Bucket, on_refusal: OnRefusal) -> Self {
        Self {
            bucket,
            on_refusal,
            waiting: VecDeque::new(),
            waiting_writes: 0,
            waiting_bytes: 0,
            acknowledged: 0,
            refused: Vec::new(),
        }
    }

    /// Adds a change to the buffer. If the change does not fit in one request with the buffered
    /// changes, first sends the buffered changes.
    pub async fn push(&mut self, change: Change) -> Result<(), WriteFailure> {
        let bytes: usize = change
            .writes
            .iter()
            .filter_map(|write| write.value.data())
            .map(Bytes::len)
            .sum();
        let is_full = self.waiting_writes + change.writes.len() > REQUEST_WRITES_MAX
            || self.waiting_bytes + bytes > REQUEST_BYTES_MAX;
        if is_full {
            self.flush().await?;
        }
        self.waiting_writes += change.writes.len();
        self.waiting_bytes += bytes;
        self.waiting.push_back(change);
        Ok(())
    }

    /// Sends all buffered changes.
    ///
    /// If the server rejects a request, the request is split in half repeatedly until the offending
    /// item is found. This is safe because servers validate a whole batch before they apply any of
    /// it.
    pub async fn flush(&mut self) -> Result<(), WriteFailure> {
        let mut size = self.waiting.len();
        while !self.waiting.is_empty() {
            size = size.clamp(1, self.waiting.len());
            let writes: Vec<_> = self
                .waiting
                .iter()
                .take(size)
                .flat_map(|change| change.writes.iter().cloned())
                .collect();
            match self.send(&writes).await {
                Ok(()) => {
                    self.waiting.drain(..size);
                    self.acknowledged += size as u64;
                    size *= 2;
                }
                Err(error) if !is_refusal(&error) => return Err(WriteFailure::Failed(error)),
                Err(_) if size > 1 => size /= 2,
                Err(error) => self.send_separately(error).await?,
            }
        }

        self.waiting_writes = 0;
        self.waiting_bytes = 0;
        Ok(())
    }

    /// Sends `writes` in one request.
    ///
    /// A single value without a condition is sent as raw bytes with `InsertItem`. In a batch,
    /// base64 would make the value a third larger, so it could exceed the server's request size
    /// limit although it is within the value size limit.
    async fn send(&self, writes: &[BatchInsert]) -> Result<(), Error> {
        let [
            BatchInsert {
                partition_key,
                sort_key,
                token,
                value: Value::Data(data),
                condition: None,
                expiry,
                ..
            },
        ] = writes
        else {
            return self.bucket.insert_batch(writes).await;
        };

        match expiry {
            None => {
                self.bucket
                    .insert_item(partition_key, sort_key, data, token.as_ref())
                    .await
            }
            Some(Expiry::At(time)) => {
                let partition = self.bucket.partition(partition_key);
                let mut write = partition.insert(sort_key, data).expires_at(*time);
                if let Some(token) = token {
                    write = write.token(token);
                }
                write.await.map(drop)
            }
            _ => self.bucket.insert_batch(writes).await,
        }
    }

    /// Handles the first buffered change after the server has rejected it with `error`.
    ///
    /// If the item has several values and the error is `TooLarge`, retries with one request per
    /// value, because only their total size may be the problem. Otherwise, or if a value is
    /// rejected again, passes the item to [`Self::refuse`].
    async fn send_separately(&mut self, mut error: Error) -> Result<(), WriteFailure> {
        let Some(change) = self.waiting.front() else {
            return Ok(());
        };

        if change.writes.len() > 1 && matches!(error, Error::TooLarge(_)) {
            let mut refused = None;
            for write in &change.writes {
                match self.send(std::slice::from_ref(write)).await {
                    Ok(()) => {}
                    Err(error) if is_refusal(&error) => refused = Some(error),
                    Err(error) => return Err(WriteFailure::Failed(error)),
                }
            }
            match refused {
                None => {
                    self.waiting.pop_front();
                    self.acknowledged += 1;
                    return Ok(());
                }
                Some(refusal) => error = refusal,
            }
        }

        let Some(Change { number, writes }) = self.waiting.pop_front() else {
            return Ok(());
        };
        let Some(write) = writes.into_iter().next() else {
            return Ok(());
        };
        self.refuse(Refusal {
            number,
            pk: write.partition_key,
            sk: write.sort_key,
            error,
        })
    }

    /// Handles a rejected item: adds it to `refused` with [`OnRefusal::Continue`], or returns it as
    /// an error with [`OnRefusal::Stop`].
    pub fn refuse(&mut self, refusal: Refusal) -> Result<(), WriteFailure> {
        match self.on_refusal {
            OnRefusal::Stop => Err(WriteFailure::Refused(Box::new(refusal))),
            OnRefusal::Continue => {
                self.refused.push(refusal);
                Ok(())
            }
        }
    }

    /// Returns the `number` of each change that was pushed but has been neither acknowledged nor
    /// rejected. The list is empty after a successful flush.
    pub fn unacknowledged(&self) -> Vec<u64> {
        self.waiting.iter().map(|change| change.number).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k2v_client::{InvalidArgument, K2vClient};
    use std::time::UNIX_EPOCH;

    #[tokio::test]
    async fn a_single_write_keeps_its_condition_whatever_its_expiry() {
        let client = K2vClient::new("garage", "http://127.0.0.1:1", "GK1", "secret").unwrap();
        let writer = Writer::new(client.bucket("app"), OnRefusal::Stop);

        for expiry in [None, Some(Expiry::At(UNIX_EPOCH)), Some(Expiry::Never)] {
            // The client refuses an empty ETag before it sends anything.
            let mut write = BatchInsert::new("pk", "sk", b"value").if_match(&"".into());
            write.expiry = expiry;
            let sent = writer.send(&[write]).await;
            assert!(
                matches!(sent, Err(Error::InvalidArgument(InvalidArgument::ETag))),
                "{sent:?}"
            );
        }
    }
}
