use super::*;
use std::io::Read;

#[test]
fn a_json_line_is_one_object_with_a_field_for_each_part() {
    let fields = [
        ("call", Value::from("Read\"Item")),
        ("status", Value::from(503_u64)),
    ];
    let mut builder = Record::builder();
    let builder = builder
        .level(Level::Warn)
        .target("troupe::http")
        .key_values(&fields);
    let line = json_line(&builder.args(format_args!("two\nlines")).build());
    assert!(!line.to_string().contains('\n'));
    let time = line["time"].as_str().unwrap();
    assert!(time.parse::<jiff::Timestamp>().is_ok(), "{time}");
    let said = [
        &line["level"],
        &line["target"],
        &line["message"],
        &line["call"],
        &line["status"],
    ];
    assert_eq!(
        json!(said),
        json!(["warn", "troupe::http", "two\nlines", "Read\"Item", 503])
    );
}

const SITE: Site = Site {
    module: "troupe",
    line: 1,
    level: Level::Error,
};

#[test]
fn a_repeated_line_is_counted_and_hides_no_other() {
    let mut limiter = Limiter::default();
    assert_eq!(
        (0..500)
            .filter(|_| limiter.admit(SITE, None, "same".into()))
            .count(),
        EQUAL_LINES_MAX
    );
    assert!(limiter.admit(SITE, None, "other".into()));
    let suppressed = Suppressed {
        count: 500 - EQUAL_LINES_MAX as u64,
        last: "same".into(),
    };
    assert_eq!(limiter.end_window(), BTreeMap::from([(SITE, suppressed)]));
    assert!(limiter.admit(SITE, None, "same".into()));
    assert!(limiter.end_window().is_empty());
}

#[test]
fn the_lines_of_one_user_leave_room_for_another() {
    let mut limiter = Limiter::default();
    let [eve, ann] = ["eve", "ann"].map(|prefix| Some(Tenant::of_key([1; 12]).user("app", prefix)));
    assert_eq!(
        (0..500)
            .filter(|n| limiter.admit(SITE, eve, n.to_string()))
            .count(),
        USER_LINES_MAX
    );
    assert!(limiter.admit(SITE, ann, "0".into()));
}

#[test]
fn decoys_that_use_up_a_statement_do_not_hide_the_first_line_of_another_user() {
    let mut limiter = Limiter::default();
    let mut admit = |n: usize| {
        limiter.admit(
            SITE,
            Some(Tenant::of_key([1; 12]).user("app", &n.to_string())),
            n.to_string(),
        )
    };
    assert_eq!((0..200).filter(|n| admit(n % 40)).count(), SITE_LINES_MAX);
    assert_eq!([40, 40].map(&mut admit), [true, false]);
    assert_eq!(
        (41..2000).filter(|n| admit(*n)).count(),
        FIRST_LINES_MAX - SITE_LINES_MAX - 1
    );
}

#[test]
fn lines_that_differ_are_limited_for_their_statement_alone() {
    let mut limiter = Limiter::default();
    assert_eq!(
        (0..500)
            .filter(|n| limiter.admit(SITE, None, n.to_string()))
            .count(),
        SITE_LINES_MAX
    );
    assert!(limiter.admit(Site { line: 2, ..SITE }, None, "0".into()));
}

/// A file on a disk with some free bytes.
struct Disk(Arc<AtomicU64>, io::PipeWriter);

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let fitting = self.0.load(Ordering::Relaxed).min(bytes.len() as u64);
        self.0.fetch_sub(fitting, Ordering::Relaxed);
        if fitting == 0 {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            self.1.write(&bytes[..fitting as usize])
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn lines_that_meet_a_full_disk_are_written_whole_once_it_has_room() {
    let (mut reader, pipe) = io::pipe().unwrap();
    let free = Arc::new(AtomicU64::new(7));
    let mut writer = LogWriter::start(Disk(Arc::clone(&free), pipe), Arc::default()).unwrap();
    let lines: Vec<String> = (0..20).map(|number| format!("audit {number}\n")).collect();
    lines
        .iter()
        .for_each(|line| writer.write_all(line.as_bytes()).unwrap());
    free.fetch_add(1000, Ordering::Relaxed);
    drop(writer);
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    assert_eq!(text, lines.concat());
}

#[test]
fn an_output_that_hangs_holds_up_no_writer_and_later_gets_the_lines_that_were_not_counted_as_dropped()
 {
    const LINES: usize = 3 * QUEUED_LINES_MAX;
    let (mut reader, pipe) = io::pipe().unwrap();
    let dropped = Arc::new(AtomicU64::new(0));
    let mut writer = LogWriter::start(pipe, Arc::clone(&dropped)).unwrap();
    (0..LINES).for_each(|number| {
        writer
            .write_all(format!("{number:0999}\n").as_bytes())
            .unwrap();
    });
    drop(writer);
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    let numbers: Vec<usize> = text.lines().map(|line| line.parse().unwrap()).collect();
    assert!(numbers.is_sorted() && (QUEUED_LINES_MAX..LINES).contains(&numbers.len()));
    assert_eq!(
        numbers.len() as u64 + dropped.load(Ordering::Relaxed),
        LINES as u64
    );
}
