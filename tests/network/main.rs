//! Network faults: delay, loss in one direction, silence without a close, and resets, on each
//! runtime.
//!
//! Every link goes through a proxy in the test, which forwards bytes and needs no privileges. The
//! kernel makes the cut in one direction once more, in a network namespace that drops the packets
//! of that direction. If the machine allows no namespaces, the test says so on standard error.
//! `tests/network/emulator.py` covers hosts with separate addresses, and packets that are delayed
//! or lost. `CHATROOM_STRICT=1` asserts the time bounds.

#[path = "../conformance/grid/mod.rs"]
#[allow(dead_code, reason = "the other suites use the rest of it")]
mod grid;

use grid::permit::{Permit, Weight};
use grid::pump::{Pump, complete, is_ascending, numbers};
use grid::server::{BINARY, INSIDE, in_namespaces, link_port, repeat_if_stalled, skipped};
use grid::{Kind, RecordedGrid, all, long_timeouts, strict, until, within};
use rustix::net::sockopt::set_socket_linger;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// How often the proxy checks its flags.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

macro_rules! on_each_runtime {
    ($($case:ident;)*) => {
        mod on_std {
            $(#[test] fn $case() { crate::run(crate::$case, crate::Kind::Std); })*
        }
        mod on_smol {
            $(#[test] fn $case() { crate::run(crate::$case, crate::Kind::Smol); })*
        }
    };
}

on_each_runtime! {
    a_one_way_cut_is_detected_and_heals;
    a_full_cut_is_detected_and_heals;
    a_reset_link_reconnects_and_affects_no_other;
    delay_preserves_order_and_messages;
    a_one_way_cut_by_the_kernel_is_detected_and_heals;
    shutdown_over_a_slow_network_delivers_what_it_can;
    a_replicated_store_is_linearizable_on_a_bad_network;
    no_message_is_lost_with_packet_loss;
    no_message_is_lost_with_low_bandwidth;
    hosts_reconnect_after_a_one_way_cut;
    no_message_is_lost_on_a_flapping_link;
}

fn run(case: fn(Kind), kind: Kind) {
    let _permit = Permit::acquire(Weight::Light);
    case(kind);
}

/// One direction of the links between two servers.
#[derive(Default)]
struct Direction {
    /// While set, nothing passes, not even the end of the stream.
    cut: AtomicBool,
    /// The delay of every chunk, in milliseconds.
    delay: AtomicU64,
}

impl Direction {
    /// Waits until the direction is no longer cut. Returns false if the links were reset meanwhile.
    fn wait_open(&self, reset: &AtomicBool) -> bool {
        while self.cut.load(Relaxed) && !reset.load(Relaxed) {
            sleep(CHECK_INTERVAL);
        }
        !reset.load(Relaxed)
    }
}

/// The links between two servers: from the dialler to the other, and back.
#[derive(Default)]
struct Pair {
    there: Direction,
    back: Direction,
    /// One flag for each connection, which resets it.
    resets: Mutex<Vec<Arc<AtomicBool>>>,
}

impl Pair {
    fn set_cut(&self, there: bool, back: bool) {
        self.there.cut.store(there, Relaxed);
        self.back.cut.store(back, Relaxed);
    }

    fn reset(&self) {
        for reset in self.resets.lock().unwrap().drain(..) {
            reset.store(true, Relaxed);
        }
    }
}

/// Three servers whose links all go through a proxy.
struct ProxiedGrid {
    grid: RecordedGrid,
    /// By dialler and dialled server.
    pairs: BTreeMap<(usize, usize), Arc<Pair>>,
}

/// Each server has a different base port, so that the proxy can listen where that server dials.
fn base(id: usize) -> u16 {
    4000 + 100 * id as u16
}

impl ProxiedGrid {
    fn new(kind: Kind, options: &str) -> Self {
        let mut grid = RecordedGrid::new(&all(kind, 3), options);
        let mut pairs = BTreeMap::new();
        for id in grid.ids() {
            grid.set_options(id, &format!("--base-port {}", base(id)));
            for other in 0..id {
                let pair = Arc::new(Pair::default());
                let listener = TcpListener::bind((grid.host, base(id) + other as u16)).unwrap();
                let to = base(other) + other as u16;
                let host = grid.host;
                let shared = Arc::clone(&pair);
                thread::spawn(move || proxy(&listener, host, to, &shared));
                pairs.insert((id, other), pair);
            }
        }
        grid.start_all();
        grid.wait_connected();
        Self { grid, pairs }
    }
}

/// Accepts connections of the dialler, and connects each to the other server.
fn proxy(listener: &TcpListener, host: Ipv4Addr, to: u16, pair: &Arc<Pair>) {
    for near in listener.incoming() {
        let near = near.unwrap();
        // The other server does not run: the dialler sees its connection end.
        let Ok(far) = TcpStream::connect((host, to)) else {
            continue;
        };
        let reset = Arc::new(AtomicBool::new(false));
        pair.resets.lock().unwrap().push(Arc::clone(&reset));
        let near = Arc::new(near);
        let far = Arc::new(far);
        for socket in [&near, &far] {
            socket.set_read_timeout(Some(CHECK_INTERVAL)).unwrap();
            socket.set_nodelay(true).unwrap();
        }
        let directions = [(true, &near, &far), (false, &far, &near)];
        for (there, from, to) in directions {
            let from = Arc::clone(from);
            let to = Arc::clone(to);
            let pair = Arc::clone(pair);
            let reset = Arc::clone(&reset);
            thread::spawn(move || {
                let direction = if there { &pair.there } else { &pair.back };
                if forward(&from, &to, direction, &reset).is_err() {
                    reset.store(true, Relaxed);
                }
                if reset.load(Relaxed) {
                    // Takes effect when both threads have dropped the socket.
                    for socket in [&from, &to] {
                        let _ = set_socket_linger(socket, Some(Duration::ZERO));
                    }
                }
            });
        }
    }
}

/// Forwards bytes in one direction until the stream ends or is reset.
fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    direction: &Direction,
    reset: &AtomicBool,
) -> std::io::Result<()> {
    let mut buffer = [0; 16 * 1024];
    while direction.wait_open(reset) {
        let count = match from.read(&mut buffer) {
            Ok(count) => count,
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => continue,
            Err(e) => return Err(e),
        };
        sleep(Duration::from_millis(direction.delay.load(Relaxed)));
        if !direction.wait_open(reset) {
            break;
        }
        if count == 0 {
            return to.shutdown(Shutdown::Write);
        }
        to.write_all(&buffer[..count])?;
    }
    Ok(())
}

/// Waits until 1 and 2 have noticed the cut, as far as they can, while 0 is connected to both.
fn wait_detected(grid: &RecordedGrid, first_detects: bool) -> Duration {
    let mut masters = [0, 1, 2].map(|id| grid.master(id));
    until("both sides detect the cut", || {
        let [middle, first, second] = masters.each_mut().map(|master| master.alive());
        middle == [0, 1, 2] && second == [0, 2] && (!first_detects || first == [0, 1])
    })
}

/// Cuts each direction between 1 and 2 with `cut`, and restores it with `restore`.
fn cut_and_restore(grid: &RecordedGrid, cut: impl Fn(bool), restore: impl Fn(bool)) {
    // With the dialler's direction cut, neither receives anything, since a server answers only what
    // it receives. With the other one cut, server 1 receives every dial, and takes server 2 for
    // alive.
    for there in [true, false] {
        cut(there);
        // The side that still receives keeps its peer until the other side gives up, and for as
        // long again.
        within("a cut is detected", wait_detected(grid, there), 2 * SECOND);
        grid.check_delivery(0, &[1, 2]);
        grid.check_delivery(1, &[0]);
        grid.check_delivery(2, &[0]);
        restore(there);
        within("a restored link is up", grid.wait_connected(), SECOND);
        grid.check_delivery(1, &[0, 2]);
        grid.check_delivery(2, &[0, 1]);
    }
}

fn a_one_way_cut_is_detected_and_heals(kind: Kind) {
    let net = ProxiedGrid::new(kind, "");
    let pair = &net.pairs[&(2, 1)];
    let cut = |there| pair.set_cut(there, !there);
    cut_and_restore(&net.grid, cut, |_| pair.set_cut(false, false));
}

fn a_full_cut_is_detected_and_heals(kind: Kind) {
    let net = ProxiedGrid::new(kind, "");
    let pair = &net.pairs[&(2, 1)];
    pair.set_cut(true, true);
    within("a cut is detected", wait_detected(&net.grid, true), SECOND);
    pair.set_cut(false, false);
    within("a restored link is up", net.grid.wait_connected(), SECOND);
    net.grid.check_delivery(1, &[0, 2]);
    net.grid.check_delivery(2, &[0, 1]);
}

fn a_reset_link_reconnects_and_affects_no_other(kind: Kind) {
    let net = ProxiedGrid::new(kind, long_timeouts());
    let grid = &net.grid;
    let watch = grid.watch(1);
    let pump = Pump::start(grid, &[0, 1, 2]);
    for round in 1..=5 {
        net.pairs[&(2, 1)].reset();
        until("the reset is detected", || {
            watch.events("down 2").len() >= round
        });
        within("a reset link is up", grid.wait_connected(), SECOND);
    }
    let counts = pump.stop();
    complete(grid, 0, &counts);
    for (id, other) in [(1, 2), (2, 1)] {
        complete(grid, id, &[counts[0], counts[id]]);
        grid.check_delivery(other, &[id]);
        let of_other = numbers(&grid.master(id).get(), other);
        // There are gaps only where a session broke.
        let gaps = of_other.windows(2).filter(|w| w[1] != w[0] + 1).count();
        assert!(is_ascending(&of_other) && gaps <= 5, "{of_other:?}");
    }
}

fn delay_preserves_order_and_messages(kind: Kind) {
    let net = ProxiedGrid::new(kind, long_timeouts());
    for pair in net.pairs.values() {
        pair.there.delay.store(60, Relaxed);
        pair.back.delay.store(20, Relaxed);
    }
    let pump = Pump::start(&net.grid, &[0, 1, 2]);
    sleep(Duration::from_millis(500));
    pump.stop_and_check(&net.grid);
    net.grid.wait_connected();
}

fn a_one_way_cut_by_the_kernel_is_detected_and_heals(kind: Kind) {
    let name = "a_one_way_cut_by_the_kernel_is_detected_and_heals";
    let name = format!("on_{}::{name}", kind.runtime());
    // The rule for local addresses has the highest priority by default, so it moves down.
    let setup =
        "ip link set lo up; ip rule add pref 1 lookup local; ip rule del pref 0 lookup local";
    let probe = "ip rule add pref 0 ipproto tcp dport 1 blackhole";
    // Only 2 dials 1, so this port occurs only in the packets between the two.
    let rule = |verb: &str, there: bool| {
        let port = if there { "dport" } else { "sport" };
        let number = link_port(1);
        let rule = format!("rule {verb} pref 0 ipproto tcp {port} {number} blackhole");
        let done = Command::new("ip").args(rule.split(' ')).status();
        assert!(done.unwrap().success(), "{rule}");
    };
    in_namespaces(&name, "-rn", setup, probe, || {
        let grid = RecordedGrid::connected(&all(kind, 3), "");
        cut_and_restore(&grid, |way| rule("add", way), |way| rule("del", way));
    });
}

/// The exit status of a script whose emulated network the machine does not allow.
const NO_NETWORK: i32 = 77;

/// Runs a script of `tests/network` on `kind`. Returns whether the machine allows its network.
fn on_emulated_network(script: &str, options: &[&str], kind: Kind) -> bool {
    let runtime = kind.runtime();
    let ran = Command::new("python3")
        .arg(format!(
            "{}/tests/network/{script}",
            env!("CARGO_MANIFEST_DIR")
        ))
        .args(["--binary", BINARY])
        .args(["--runtime", runtime])
        .args(options)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&ran.stdout);
    let stderr = String::from_utf8_lossy(&ran.stderr);
    let options = options.join(" ");
    if ran.status.code() == Some(NO_NETWORK) || stderr.starts_with("unshare: ") {
        skipped(&format!("{script} {options} ({runtime}): {stdout}{stderr}"));
        return false;
    }
    eprintln!("{options}: {stdout}");
    assert!(ran.status.success(), "{options}: {stdout}{stderr}");
    true
}

/// Runs a scenario of `hosts.py`, which has three hosts with separate addresses.
fn run_on_hosts(scenario: &str, kind: Kind) {
    // Everything takes longer on a busy machine.
    let second = if strict() { "1.05" } else { "15" };
    repeat_if_stalled(|| on_emulated_network("hosts.py", &[scenario, "--second", second], kind));
}

fn no_message_is_lost_with_packet_loss(kind: Kind) {
    run_on_hosts("lossy", kind);
}

fn no_message_is_lost_with_low_bandwidth(kind: Kind) {
    run_on_hosts("narrow", kind);
}

fn hosts_reconnect_after_a_one_way_cut(kind: Kind) {
    run_on_hosts("one-way", kind);
}

fn no_message_is_lost_on_a_flapping_link(kind: Kind) {
    run_on_hosts("flapping", kind);
}

/// Runs concurrent clients, and checks their history with the soak test's checker.
fn a_replicated_store_is_linearizable_on_a_bad_network(kind: Kind) {
    if std::env::var_os(INSIDE).is_some_and(|role| role == "clients") {
        let addresses = [1, 2, 3].map(|host| ([10, 83, 0, host], 10_000).into());
        let report = chatroom_soak::store::judge(&addresses, 6, Duration::from_secs(17), 1);
        eprintln!("{report}");
        assert!(
            report.violations.is_empty() && report.judged > 0,
            "{report}"
        );
        return;
    }
    let runtime = kind.runtime();
    let test = std::env::current_exe().unwrap();
    let name = "a_replicated_store_is_linearizable_on_a_bad_network";
    let clients = format!(
        "{} on_{runtime}::{name} --exact --nocapture",
        test.display()
    );
    repeat_if_stalled(|| on_emulated_network("hosts.py", &["store", "--clients", &clients], kind));
}

fn shutdown_over_a_slow_network_delivers_what_it_can(kind: Kind) {
    let narrow = ["--rate", "1000000", "--texts", "100", "--require-all"];
    let slow = ["--delay", "100", "--require-all"];
    // A busy machine may be slower than the emulated network.
    let last = if strict() { 0 } else { 1 };
    for network in [
        &slow[..slow.len() - last],
        &narrow[..narrow.len() - last],
        &narrow[..2],
    ] {
        if !repeat_if_stalled(|| on_emulated_network("shutdown.py", network, kind)) {
            return;
        }
    }
}
