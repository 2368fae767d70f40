//! The notifications that a node sends to systemd.

use std::os::unix::net::UnixDatagram;
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{Config, Connection, Home, Request};

fn receive(manager: &UnixDatagram) -> String {
    let mut buffer = [0; 256];
    let length = manager.recv(&mut buffer).expect("nothing comes");
    String::from_utf8_lossy(&buffer[..length])
        .trim_end()
        .to_owned()
}

#[test]
fn systemd_is_notified_of_readiness_liveness_and_stopping() {
    let home = Home::new();
    let place = home.path().join("manager");
    let manager = UnixDatagram::bind(&place).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let config = Config::new(1);
    let mut command = home
        .configure(&config)
        .command(&["server", "--single-node"]);
    command
        .env("NOTIFY_SOCKET", &place)
        .env("WATCHDOG_USEC", "2000000");
    let mut process = home.start(command);

    assert!(
        receive(&manager).starts_with("READY=1"),
        "{}",
        process.log()
    );
    let question = Request::new("GET", "/", "").with("host", &config.k2v.to_string());
    let answer = Connection::open(config.k2v)
        .and_then(|mut connection| connection.call(&question))
        .unwrap();
    assert_eq!(
        answer.status, 403,
        "it is up, and asks for a signature: {answer}"
    );
    for _ in 0..3 {
        assert_eq!(receive(&manager), "WATCHDOG=1", "{}", process.log());
    }
    process.terminate();
    let last = std::iter::repeat_with(|| receive(&manager))
        .find(|said| said != "WATCHDOG=1")
        .unwrap();
    assert!(last.starts_with("STOPPING=1"), "{last}");
    assert!(process.wait().success(), "{}", process.log());
}
