//! Writes the log on a thread of its own. Standard error may lead to the disk that hangs, or to a full pipe.

use super::limits::{QUEUED_LINES_MAX, WRITE_PATIENCE};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

/// Takes one line with each write. While the output keeps up, a write returns when its line is out, so that a crash
/// loses no line. Otherwise lines are queued, and then dropped.
pub(super) struct LogWriter {
    lines: Sender<Vec<u8>>,
    /// Receives a message for each line that is out.
    written: Receiver<()>,
    queued: usize,
    dropped: Arc<AtomicU64>,
}

impl LogWriter {
    /// Starts the thread. `dropped` counts the lines that found the queue full.
    pub(super) fn start(
        mut output: impl Write + Send + 'static,
        dropped: Arc<AtomicU64>,
    ) -> io::Result<LogWriter> {
        let ((lines, queue), (confirm, written)) = (channel::<Vec<u8>>(), channel());
        std::thread::Builder::new().name("log".to_owned()).spawn(move || {
            for line in queue {
                // There is no other place to report either error.
                let _ = output.write_all(&line);
                let _ = confirm.send(());
            }
        })?;
        Ok(LogWriter { lines, written, queued: 0, dropped })
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queued -= self.written.try_iter().count();
        if self.queued >= QUEUED_LINES_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return Ok(line.len());
        }
        self.lines.send(line.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        let is_out = self.queued == 0 && self.written.recv_timeout(WRITE_PATIENCE).is_ok();
        self.queued += usize::from(!is_out);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn an_output_that_hangs_holds_up_no_writer_and_later_gets_the_lines_that_were_not_counted_as_dropped() {
        const LINES: usize = 3 * QUEUED_LINES_MAX;
        let (mut reader, pipe) = io::pipe().unwrap();
        let dropped = Arc::new(AtomicU64::new(0));
        let mut writer = LogWriter::start(pipe, Arc::clone(&dropped)).unwrap();
        (0..LINES).for_each(|number| writer.write_all(format!("{number:0999}\n").as_bytes()).unwrap());
        drop(writer);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        let numbers: Vec<usize> = text.lines().map(|line| line.parse().unwrap()).collect();
        assert!(numbers.is_sorted() && (QUEUED_LINES_MAX..LINES).contains(&numbers.len()));
        assert_eq!(numbers.len() as u64 + dropped.load(Ordering::Relaxed), LINES as u64);
    }
}
