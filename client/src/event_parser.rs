//! Splits a `text/event-stream` into events, as the HTML standard's section on server-sent events describes.

use bytes::BytesMut;

/// One event. A server may send an id without any data.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RawEvent {
    pub(crate) name: String,
    pub(crate) data: Vec<u8>,
    pub(crate) id: Option<String>,
}

/// Takes chunks of any size, and returns complete events. Lines end in LF or CR LF.
#[derive(Debug, Default)]
pub(crate) struct EventParser {
    unparsed: BytesMut,
    /// How many bytes of `unparsed` are known to hold no line feed.
    searched: usize,
    event: RawEvent,
}

impl EventParser {
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.unparsed.extend_from_slice(chunk);
    }

    /// The bytes held for events that were not returned yet.
    pub(crate) fn held_bytes(&self) -> usize {
        self.unparsed.len() + self.event.data.len()
    }

    /// The next complete event, if there is one.
    pub(crate) fn pop(&mut self) -> Option<RawEvent> {
        while let Some(found) = self.unparsed[self.searched..].iter().position(|&byte| byte == b'\n') {
            let line = self.unparsed.split_to(std::mem::take(&mut self.searched) + found + 1);
            let line = &line[..line.len() - 1];
            match line.strip_suffix(b"\r").unwrap_or(line) {
                [] => return Some(std::mem::take(&mut self.event)),
                line => self.on_field(line),
            }
        }
        self.searched = self.unparsed.len();
        None
    }

    fn on_field(&mut self, line: &[u8]) {
        let mut parts = line.splitn(2, |&byte| byte == b':');
        let (field, value) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let value = value.strip_prefix(b" ").unwrap_or(value);
        match field {
            b"event" => self.event.name = String::from_utf8_lossy(value).into_owned(),
            b"id" => self.event.id = Some(String::from_utf8_lossy(value).into_owned()),
            b"data" => {
                self.event.data.extend_from_slice(value);
                self.event.data.push(b'\n');
            }
            // A comment, or a field without a meaning here.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_the_same_in_chunks_of_any_size() {
        let stream =
            b": hello\nevent: item\r\ndata: {\r\ndata:}\r\nid: a:1\r\n\r\nid:2\n\nevent: cut\ndata: x\n";
        for size in 1..=stream.len() {
            let (mut parser, mut events) = (EventParser::default(), Vec::new());
            for chunk in stream.chunks(size) {
                parser.push(chunk);
                events.extend(std::iter::from_fn(|| parser.pop()));
            }
            let item = RawEvent { name: "item".into(), data: b"{\n}\n".into(), id: Some("a:1".into()) };
            assert_eq!(events, [item, RawEvent { id: Some("2".into()), ..RawEvent::default() }]);
        }
    }
}
