//! Tests of the storage rules, on a machine that stores a record.

use chatroom_machine::*;

static VOLUMES: [Volume; 1] = [Volume {
    name: "log",
    kind: VolumeKind::Log,
}];
const LOG: VolumeId = VolumeId(0);

/// Stores one record in `volume` when it starts. With `lax` it accepts every report.
struct Keeper {
    volume: VolumeId,
    lax: bool,
    unsaved: Vec<Vec<u8>>,
    actions: Vec<Action<Never>>,
}

#[derive(Debug)]
enum Never {}

impl std::fmt::Display for Never {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {}
    }
}

impl Event for Never {
    fn level(&self) -> Level {
        match *self {}
    }
}

impl Machine for Keeper {
    type Event = Never;

    fn volumes(&self) -> &'static [Volume] {
        &VOLUMES
    }

    fn handle_start(&mut self, _: Instant) {
        self.unsaved.push(b"record".to_vec());
        self.actions.push(Action::Store(self.volume));
    }

    fn handle_accepted(&mut self, _: Instant, _: ListenerId, _: Incoming) -> Result<Conn, Refused> {
        Err(Refused)
    }

    fn handle_accept_failed(&mut self, _: Instant, _: ListenerId) {}

    fn handle_dialled(&mut self, _: Instant, _: Conn, _: Dialled) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_bytes(&mut self, _: Instant, _: Conn, _: &[u8]) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_sent(&mut self, _: Instant, _: Conn, _: usize) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_disconnected(&mut self, _: Instant, _: Conn, _: Disconnect) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_stored(&mut self, _: Instant, _: VolumeId, count: usize) -> Result<(), ApiMisuse> {
        if count > self.unsaved.len() && !self.lax {
            return Err(ApiMisuse::TooMuch);
        }
        self.unsaved.drain(..count.min(self.unsaved.len()));
        Ok(())
    }

    fn handle_timeout(&mut self, _: Instant) {}

    fn handle_shutdown(&mut self, _: Instant) {}

    fn poll(&mut self) -> Option<Action<Never>> {
        self.actions.pop()
    }

    fn pending(&self, _: Conn, _: usize) -> &[u8] {
        &[]
    }

    fn unsaved(&self, _: VolumeId, skip: usize) -> Option<&[u8]> {
        self.unsaved.get(skip).map(Vec::as_slice)
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        (!self.actions.is_empty()).then_some(Timeout {
            at: Instant::ZERO,
            reason: "undrained",
            suspects_at: None,
        })
    }
}

fn rules(volume: u8, lax: bool, drive: impl FnOnce(&mut Checked<Keeper>)) -> Vec<&'static str> {
    let keeper = Keeper {
        volume: VolumeId(volume),
        lax,
        unsaved: Vec::new(),
        actions: Vec::new(),
    };
    let mut machine = Checked::new(keeper, Checks::thorough());
    drive(&mut machine);
    let breaches = machine.breaches().iter();
    breaches.map(|breach| breach.rule.name()).collect()
}

fn start(machine: &mut Checked<Keeper>) {
    machine.handle_recovery_done(Instant::ZERO, LOG, 0);
    machine.handle_start(Instant::ZERO);
    while machine.poll().is_some() {}
}

#[test]
fn valid_storage_calls_break_no_rule() {
    let broken = rules(0, false, |machine| {
        machine.handle_recovered(Instant::ZERO, LOG, 0, b"earlier");
        start(machine);
        assert_eq!(machine.unsaved(LOG, 0), Some(&b"record"[..]));
        assert_eq!(machine.handle_stored(Instant::ZERO, LOG, 1), Ok(()));
        assert_eq!(machine.unsaved(LOG, 0), None);
    });
    assert_eq!(broken, [""; 0]);
}

#[test]
fn invalid_storage_calls_are_reported() {
    assert_eq!(rules(1, false, start), ["dead-handle"]);
    let too_much = |machine: &mut Checked<Keeper>| {
        start(machine);
        let _ = machine.handle_stored(Instant::ZERO, LOG, 2);
    };
    assert_eq!(rules(0, false, too_much), ["sent-too-much"]);
    let taken = ["sent-too-much", "invalid-call-accepted"];
    assert_eq!(rules(0, true, too_much), taken);
    let late = |machine: &mut Checked<Keeper>| {
        start(machine);
        machine.handle_recovered(Instant::ZERO, LOG, 0, b"late");
    };
    assert_eq!(rules(0, false, late), ["call-in-wrong-state"]);
}
