//! Invalid input of every kind on both ports, while the grid keeps running.

use crate::grid::pump::Pump;
use crate::grid::raw_client::RawClient;
use crate::grid::{Kind, RecordedGrid, all, link_port, long_timeouts, master_port, until};

/// The longest message that a server takes from a peer by default, in bytes.
const LONGEST: usize = 16 << 20;

/// A grid of four in which the test plays server 3.
fn grid_without_3(kind: Kind) -> RecordedGrid {
    let mut grid = RecordedGrid::new(&all(kind, 4), long_timeouts());
    for id in 0..3 {
        grid.start(id);
    }
    grid.wait_alive(&[0, 1, 2]);
    grid
}

pub(crate) fn invalid_lines_close_only_their_link(kind: Kind) {
    let grid = grid_without_3(kind);
    let pump = Pump::start(&grid, &[0, 1, 2]);
    let long = [b"msg 3 ".to_vec(), vec![b'x'; 70_000], b"\n".to_vec()].concat();
    let endless = vec![b'y'; 200_000];
    let broken: [&[u8]; 16] = [
        b"ping\n",
        b"ping \n",
        b"ping 3 \n",
        b"ping 3\r\n",
        b"ping 03\n",
        b"ping +3\n",
        b"ping -1\n",
        b"ping 4\n",
        b"ping 99999999999999999999\n",
        b"msg\n",
        b"msg 3\n",
        b"msg 3 \n",
        b"msg x text\n",
        b"msg 4 text\n",
        b"ping \xff\n",
        b"msg 3 \xc3\n",
    ];
    let unidentified: [&[u8]; 6] = [
        &long,
        &endless,
        b"\n",
        b"hello\n",
        b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\n",
    ];
    for id in 0..3 {
        let own = format!("ping {id}\n").into_bytes();
        let other = format!("ping {}\n", (id + 1) % 3).into_bytes();
        for line in broken.iter().chain(&unidentified).chain([&own[..]].iter()) {
            let mut client = RawClient::new(grid.host, link_port(id));
            client.send(line);
            client.assert_closed();
        }
        for line in broken.iter().chain([&own[..], &other[..]].iter()) {
            let mut peer = RawClient::new(grid.host, link_port(id));
            peer.send(b"ping 3\n");
            assert_eq!(peer.read_line(), format!("ping {id}"));
            // Messages of unknown kinds are skipped, since a later protocol may have them, so this
            // is no fault.
            peer.send(b"\nlater 3 words\nGET / HTTP/1.1\r\n");
            peer.send(line);
            peer.assert_closed();
        }
    }
    // A peer that has identified itself may send longer lines, but there is still a limit.
    let mut peer = RawClient::new(grid.host, link_port(0));
    peer.send(b"ping 3\n");
    peer.send(&vec![b'y'; LONGEST + 100]);
    peer.assert_closed();
    grid.wait_alive(&[0, 1, 2]);
    pump.stop_and_check(&grid);
}

pub(crate) fn each_invalid_command_gets_an_error(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
    let pump = Pump::start(&grid, &[0, 1, 2]);
    let long = [b"broadcast ".to_vec(), vec![b'x'; 65_537]].concat();
    let longer = vec![b'y'; 300_000];
    let wrong: [&[u8]; 16] = [
        b"",
        b"   \t",
        b"GET",
        b"get now",
        b"alive?",
        b"alive 1",
        b"watch it",
        b"crash now",
        b"broadcast",
        b"broadcast ",
        b"ping 1",
        b"msg 1 text",
        b"broadcast \xff\xfe",
        b"\x00\x01\x02",
        &long,
        &longer,
    ];
    for id in 0..3 {
        let mut master = grid.master(id);
        for line in wrong {
            master.write(line).unwrap();
            master.write(b"\n").unwrap();
            let reply = master.read_line().expect("a reply");
            assert!(reply.starts_with("error "), "{reply}");
            assert_eq!(master.alive(), [0, 1, 2]);
        }
    }
    pump.stop_and_check(&grid);
}

pub(crate) fn peers_may_reset_at_any_byte(kind: Kind) {
    let grid = grid_without_3(kind);
    let pump = Pump::start(&grid, &[0, 1, 2]);
    let input = b"ping 3\nmsg 3 once\nlater 3\nmsg 3 twice\nping 3\n";
    for id in 0..3 {
        for end in 0..=input.len() {
            let mut peer = RawClient::new(grid.host, link_port(id));
            peer.send(&input[..end]);
            peer.reset();
        }
    }
    grid.wait_alive(&[0, 1, 2]);
    pump.stop_and_check(&grid);
}

pub(crate) fn masters_may_reset_at_any_byte(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
    let pump = Pump::start(&grid, &[0, 1, 2]);
    let input = b"get\nbroadcast once\nwatch\nalive\nwhat\nbroadcast twice\nget\n";
    for id in 0..3 {
        for end in 0..=input.len() {
            let mut master = RawClient::new(grid.host, master_port(id));
            master.send(&input[..end]);
            master.reset();
        }
    }
    // The reset connections occupy no connection slots: clients are still served.
    until("masters are served", || grid.master(0).alive() == [0, 1, 2]);
    pump.stop_and_check(&grid);
}
