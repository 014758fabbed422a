//! Dials while many peers are missing: their total rate, and the pauses for each peer.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{ms, us};
use chatroom_chat::*;
use chatroom_core::{CloseReason, SUSPICION};
use chatroom_machine::*;

/// Fails the dial of peer 0 and returns the pause until the next one. The other dials stay pending
/// until they time out.
fn pause(s: &mut Solo) -> Duration {
    s.dial_fails(0);
    let from = s.now;
    while !s.dials.contains_key(&0) {
        let next = s.server.poll_timeout().expect("it will dial again").at;
        s.advance_to(next);
    }
    s.now.since(from)
}

/// Refuses every dial at once for `span` and returns their number.
fn refused_for(s: &mut Solo, span: Duration) -> u64 {
    let until = s.now + span;
    let before = s.server.counters().dials;
    loop {
        while let Some((&peer, _)) = s.dials.first_key_value() {
            s.dial_fails(peer);
        }
        match s.server.poll_timeout().filter(|next| next.at <= until) {
            Some(next) => {
                s.now = s.now.max(next.at);
                s.tick();
            }
            None => break,
        }
    }
    s.now = until;
    s.server.counters().dials - before
}

#[test]
fn longest_pause_grows_with_missing_peers() {
    // 2.5 ms for each missing peer; for up to 32, the longest pause for a single peer is longer.
    check_longest_pauses(&[
        (1, 80_000),
        (31, 80_000),
        (32, 80_000),
        (33, 82_500),
        (64, 160_000),
    ]);
}

#[test]
#[ignore = "slow: hundreds of peers"]
fn longest_pause_grows_up_to_its_limit() {
    check_longest_pauses(&[
        (360, 900_000),
        (999, 2_497_500),
        (1000, 2_500_000),
        (1001, 2_500_000),
        (1023, 2_500_000),
    ]);
}

/// Checks the longest pause, in microseconds, for each number of missing peers.
fn check_longest_pauses(cases: &[(u32, u64)]) {
    for &(missing, most) in cases {
        let mut least = Duration::from_millis(9999);
        let mut longest = Duration::ZERO;
        for seed in 0..8 {
            let mut config = Config::new(missing, missing + 1);
            config.seed = seed;
            let mut s = Solo::with(config);
            for _ in 0..14 {
                let pause = pause(&mut s);
                if pause.times(2) >= us(most) {
                    least = least.min(pause);
                    longest = longest.max(pause);
                }
            }
        }
        assert!(
            longest <= us(most) && longest.times(10) > us(most).times(9),
            "{missing}: {longest}"
        );
        assert!(least >= us(most / 2), "{missing}: {least}");
    }
}

#[test]
fn first_pause_grows_with_missing_peers() {
    // A sixteenth of the longest pause, but at least the first pause for a single peer.
    for (missing, most) in [(1, 10_000), (64, 10_000), (65, 10_156), (1000, 156_250)] {
        let mut longest = Duration::ZERO;
        for seed in 0..40 {
            let mut config = Config::new(missing, missing + 1);
            config.seed = seed;
            longest = longest.max(pause(&mut Solo::with(config)));
        }
        assert!(
            longest <= us(most) && longest.times(100) > us(most).times(97),
            "{missing}: {longest}"
        );
    }
}

#[test]
fn dials_are_bounded_with_a_thousand_missing_peers() {
    let mut s = Solo::start(1000, 1001);
    refused_for(&mut s, ms(5000));
    assert!(s.server.counters().dials <= 6000);
}

#[test]
fn dial_rate_stays_below_450_per_second() {
    for missing in [16, 23, 24, 25, 32, 33, 128, 1023] {
        let mut s = Solo::start(missing, missing + 1);
        refused_for(&mut s, ms(5000));
        let dials = refused_for(&mut s, ms(10_000));
        assert!(
            dials <= 10 * 450,
            "{dials} dials of {missing} peers in 10 s"
        );
        let least = 10_000_000 / Duration::from_millis(2500).as_micros() * u64::from(missing);
        assert!(dials >= least, "{dials} dials of {missing} peers in 10 s");
    }
}

#[test]
fn returning_peers_are_dialled_sooner_than_new_ones() {
    const KNOWN: u32 = 500;
    let mut s = Solo::start(1023, 1024);
    let conn = s.connected(KNOWN);
    s.bytes(conn, format!("ping {KNOWN}\n").as_bytes());
    refused_for(&mut s, SUSPICION);
    assert_eq!(s.reason(conn), Some(CloseReason::Silent));
    let [first, later] = [ms(3000), ms(40_000)].map(|time| {
        let longest = longest_pauses(&mut s, time);
        longest[KNOWN as usize]
    });
    assert!(first <= ms(960) && first > ms(800), "{first}");
    assert!(later <= ms(2500) && later > ms(2200), "{later}");
    let longest = longest_pauses(&mut s, ms(20_000));
    let least = longest.iter().min();
    let most = longest.iter().max();
    assert!(least > Some(&ms(2200)) && most <= Some(&ms(2500)));
}

/// Returns the longest pause between two dials of each peer for some time, in which all are
/// refused.
fn longest_pauses(s: &mut Solo, time: Duration) -> Vec<Duration> {
    let mut last = [None; 1023];
    let mut longest = vec![Duration::ZERO; 1023];
    let until = s.now + time;
    while s.now < until {
        let next = s.server.poll_timeout().expect("it dials").at;
        s.now = s.now.max(next);
        s.tick();
        while let Some((&peer, _)) = s.dials.first_key_value() {
            s.dial_fails(peer);
            let of = peer as usize;
            if let Some(before) = last[of].replace(s.now) {
                longest[of] = longest[of].max(s.now.since(before));
            }
        }
    }
    longest
}
