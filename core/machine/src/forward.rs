//! Forwards the calls that a wrapper does not override to the inner machine.

/// Implements the named methods of [`Machine`](crate::Machine) by calling them on another machine.
///
/// ```
/// use chatroom_machine::{Action, Instant, Machine, forward};
///
/// /// Counts the timeouts of a machine.
/// struct Counted<M>(M, u64);
///
/// impl<M: Machine> Machine for Counted<M> {
///     type Event = M::Event;
///
///     forward!(self, self.0 => volumes, handle_recovered, handle_recovery_done, refusal, handle_start,
///         handle_accepted, handle_accept_failed, handle_dialled, handle_rights, handle_bytes, handle_sent,
///         handle_disconnected, handle_stored, handle_remotes, handle_shutdown, poll, pending, unsaved,
///         poll_timeout, suspects, input_room, check_invariants, handle_free_space, take_abandoned,
///         client_listener, urgent_input);
///
///     fn handle_timeout(&mut self, now: Instant) {
///         self.1 += 1;
///         self.0.handle_timeout(now);
///     }
/// }
/// ```
#[macro_export]
macro_rules! forward {
    ($self:ident, $to:expr => $($method:ident),+ $(,)?) => {
        $($crate::forward!(@$method $self, $to);)+
    };
    (@volumes $self:ident, $to:expr) => {
        fn volumes(&$self) -> &'static [$crate::Volume] { $to.volumes() }
    };
    (@refusal $self:ident, $to:expr) => {
        fn refusal(&$self) -> Option<&str> { $to.refusal() }
    };
    (@pending $self:ident, $to:expr) => {
        fn pending(&$self, conn: $crate::Conn, skip: usize) -> &[u8] { $to.pending(conn, skip) }
    };
    (@unsaved $self:ident, $to:expr) => {
        fn unsaved(&$self, volume: $crate::VolumeId, skip: usize) -> Option<&[u8]> {
            $to.unsaved(volume, skip)
        }
    };
    (@poll_timeout $self:ident, $to:expr) => {
        fn poll_timeout(&$self) -> Option<$crate::Timeout> { $to.poll_timeout() }
    };
    (@suspects $self:ident, $to:expr) => {
        fn suspects(&$self, report: &mut dyn FnMut($crate::Conn)) -> bool { $to.suspects(report) }
    };
    (@input_room $self:ident, $to:expr) => {
        fn input_room(&$self, conn: $crate::Conn) -> usize { $to.input_room(conn) }
    };
    (@client_listener $self:ident, $to:expr) => {
        fn client_listener(&$self) -> Option<$crate::ListenerId> { $to.client_listener() }
    };
    (@urgent_input $self:ident, $to:expr) => {
        fn urgent_input(&$self, conn: $crate::Conn, bytes: &[u8]) -> Option<usize> {
            $to.urgent_input(conn, bytes)
        }
    };
    (@check_invariants $self:ident, $to:expr) => {
        fn check_invariants(&$self) { $to.check_invariants() }
    };
    (@poll $self:ident, $to:expr) => {
        fn poll(&mut $self) -> Option<$crate::Action<Self::Event>> { $to.poll() }
    };
    (@handle_accepted $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_accepted(listener: $crate::ListenerId,
            remote: $crate::Incoming) -> Result<$crate::Conn, $crate::Refused>);
    };
    (@handle_accept_failed $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_accept_failed(listener: $crate::ListenerId) -> ());
    };
    (@handle_dialled $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_dialled(conn: $crate::Conn,
            outcome: $crate::Dialled) -> Result<(), $crate::ApiMisuse>);
    };
    (@handle_rights $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_rights(conn: $crate::Conn,
            rights: $crate::Rights) -> Result<(), $crate::Refused>);
    };
    (@handle_bytes $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_bytes(conn: $crate::Conn,
            bytes: &[u8]) -> Result<(), $crate::ApiMisuse>);
    };
    (@handle_sent $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_sent(conn: $crate::Conn,
            count: usize) -> Result<(), $crate::ApiMisuse>);
    };
    (@handle_disconnected $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_disconnected(conn: $crate::Conn,
            disconnect: $crate::Disconnect) -> Result<(), $crate::ApiMisuse>);
    };
    (@handle_stored $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_stored(volume: $crate::VolumeId,
            count: usize) -> Result<(), $crate::ApiMisuse>);
    };
    (@handle_remotes $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_remotes(count: u32) -> Result<(), $crate::Refused>);
    };
    (@handle_free_space $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_free_space(bytes: u64) -> ());
    };
    (@take_abandoned $self:ident, $to:expr) => {
        fn take_abandoned(&mut $self) -> $crate::Abandoned { $to.take_abandoned() }
    };
    (@take_dropped $self:ident, $to:expr) => {
        fn take_dropped(&mut $self) -> $crate::Dropped { $to.take_dropped() }
    };
    (@handle_recovered $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_recovered(volume: $crate::VolumeId, number: u64,
            record: &[u8]) -> ());
    };
    (@handle_recovery_done $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, handle_recovery_done(volume: $crate::VolumeId,
            next: u64) -> ());
    };
    (@call $self:ident, $to:expr, $method:ident($($name:ident: $type:ty),*) -> $answer:ty) => {
        fn $method(&mut $self, now: $crate::Instant, $($name: $type),*) -> $answer {
            $to.$method(now, $($name),*)
        }
    };
    // handle_start, handle_timeout and handle_shutdown have no further parameters.
    (@$method:ident $self:ident, $to:expr) => {
        $crate::forward!(@call $self, $to, $method() -> ());
    };
}
