//! A connection to a NATS server that sends one request at a time and reads its response.

use crate::response;
use memchr::memmem;
use serde_json::json;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Stands in a ready-made request for the inbox of the connection that will send it.
pub(crate) const ANY_INBOX: &str = "_INBOX.????";

/// A connection, and the subject to which its answers are sent.
pub(crate) struct Inbox {
    stream: TcpStream,
    subject: String,
    /// The request that is being sent.
    request: Vec<u8>,
}

impl Inbox {
    /// `number` tells the connections of a load apart, and has at most four digits.
    pub(crate) async fn open(mut stream: TcpStream, number: usize) -> io::Result<Inbox> {
        let subject = format!("_INBOX.{number:04}");
        let options = json!({"verbose": false, "headers": true, "no_responders": true});
        let greeting = format!("CONNECT {options}\r\nSUB {subject} 1\r\n");
        stream.write_all(greeting.as_bytes()).await?;
        Ok(Inbox {
            stream,
            subject,
            request: Vec::new(),
        })
    }

    /// Reads the answer into `buffer`. Returns the length of its head, and whether it is a success.
    pub(crate) async fn call(
        &mut self,
        request: &[u8],
        buffer: &mut Vec<u8>,
    ) -> io::Result<(usize, bool)> {
        let place = memmem::find(request, ANY_INBOX.as_bytes()).expect("a request has an inbox");
        request.clone_into(&mut self.request);
        self.request[place..][..ANY_INBOX.len()].copy_from_slice(self.subject.as_bytes());
        self.stream.write_all(&self.request).await?;

        while self.stream.read_buf(buffer).await? > 0 {
            if let Some(response) = response::nats(buffer) {
                return Ok((response.head.len(), response.is_success));
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
