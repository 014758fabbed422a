//! After the end of a run, the remaining sockets may still have events. None of these may reach the
//! machine, whose handles are no longer valid.

use chatroom_chat::{ChatServer, Config};
use chatroom_core::MASTERS;
use chatroom_driver::{Addresses, Change, Driver, NoObserver, Outcome, Progress, ReadMode};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

#[test]
fn events_after_a_crash_are_ignored() {
    let host = Ipv4Addr::LOCALHOST;
    let peer = TcpListener::bind((host, 0)).unwrap();
    let here = SocketAddr::from((host, 0));
    let addresses = Addresses {
        listeners: vec![here, here],
        remotes: [peer.local_addr().unwrap().into(), here.into()]
            .into_iter()
            .collect(),
        state: None,
    };
    let server = ChatServer::new(Config::new(1, 2)).unwrap();
    let mut driver = Driver::new(server, addresses, NoObserver, ReadMode::Ready).unwrap();
    driver.start().unwrap();
    let began = driver.take_changes().expect("a dial under way");
    let [Change::Write(dialled)] = began[..] else {
        panic!("{began:?}");
    };

    let mut master = TcpStream::connect(driver.address(MASTERS).unwrap()).unwrap();
    master.write_all(b"crash\n").unwrap();
    let begin = Instant::now();
    let mut connected = None;
    while driver.outcome().is_none() {
        assert!(begin.elapsed() < Duration::from_secs(30));
        if connected.is_none() {
            assert_ne!(driver.accept(MASTERS), Progress::Over);
            let mut changes = driver.take_changes().unwrap_or_default().into_iter();
            connected = changes.find(|change| matches!(change, Change::Opened(_)));
        } else if let Some(Change::Opened(conn)) = connected {
            let _ = driver.readable(conn);
        }
    }
    assert_eq!(driver.outcome(), Some(Outcome::Crash));

    driver.writable(dialled);
    driver.abandon(dialled);
    driver.expire();
    driver.stop();
    assert_eq!(driver.outcome(), Some(Outcome::Crash));
    assert_eq!(driver.take_changes(), None);
}
