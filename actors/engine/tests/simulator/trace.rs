//! Records the trace of the run on this thread, including the nodes' log lines and panic messages.

use std::cell::RefCell;
use std::fmt::Display;
use std::sync::Once;

#[derive(Default)]
struct Trace {
    now_ms: u64,
    /// Whose turn it is.
    node: Option<usize>,
    is_printed: bool,
    lines: Vec<String>,
    panic: Option<String>,
}

thread_local! {
    static TRACE: RefCell<Trace> = RefCell::default();
}

/// A printed trace also shows the nodes' logs.
pub(crate) fn begin(is_printed: bool) {
    static HOOKS: Once = Once::new();
    HOOKS.call_once(|| {
        log::set_logger(&NodeLog).expect("there is no other logger");
        log::set_max_level(log::LevelFilter::Info);

        // Tokio catches the panic of a task, and would let the run go on.
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            TRACE.with_borrow_mut(|trace| _ = trace.panic.get_or_insert(panic.to_string()));
            report(panic);
        }));
    });
    TRACE.set(Trace {
        is_printed,
        ..Trace::default()
    });
}

pub(crate) fn set_time(now_ms: u64) {
    TRACE.with_borrow_mut(|trace| trace.now_ms = now_ms);
}

pub(crate) fn set_node(node: Option<usize>) {
    TRACE.with_borrow_mut(|trace| trace.node = node);
}

pub(crate) fn note(what: impl Display) {
    let line = show(what);
    TRACE.with_borrow_mut(|trace| trace.lines.push(line));
}

pub(crate) fn take_panic() -> Option<String> {
    TRACE.with_borrow_mut(|trace| trace.panic.take())
}

pub(crate) fn end() -> Vec<String> {
    TRACE.take().lines
}

fn show(what: impl Display) -> String {
    TRACE.with_borrow(|trace| {
        let place = trace.node.map_or_default(|node| format!("node {node}: "));
        let line = format!("{:9.3} s  {place}{what}", trace.now_ms as f64 / 1000.0);
        if trace.is_printed {
            println!("{line}");
        }
        line
    })
}

/// Log lines are not kept, because they may name a temporary folder.
struct NodeLog;

impl log::Log for NodeLog {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        show(format_args!("{} {}", record.level(), record.args()));
    }

    fn flush(&self) {}
}
