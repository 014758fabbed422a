//! The behaviour required of every runtime, tested with real sockets and processes: one suite, run
//! on each runtime.
//!
//! Every server is recorded, and after each case all recordings are replayed, which shows that no
//! runtime makes protocol decisions. Cases wait for conditions, each for at most 30 s, so they also
//! pass on a busy machine. Environment variables:
//!
//! - `CHATROOM_STRICT=1` also asserts the time bounds, which are otherwise only measured and
//!   printed (`--nocapture` shows them). Use it on an idle machine, with `--test-threads=1`.
//! - `CHATROOM_LONG=1` runs the longer form of the cases that have one.
//! - `CHATROOM_TEST_BINARY=PATH` tests another binary instead of this build's.
//! - `CHATROOM_TEST_LAST_RELEASE=PATH` is the last release's binary, for grids that mix it with
//!   this build. The default is the one that `.ci/last-release` built.
//! - `CHATROOM_TEST_PROCESS=PATH` tests any server, started as `PATH ID N PORT`, on 127.0.0.1 and
//!   one case at a time. It gets no options and is not recorded, and each condition must hold
//!   within 5 s. Each case exists once per runtime, so select `on_std`.

mod cases;
mod grid;

use grid::Kind;
use grid::permit::{Permit, Weight};
use grid::server::repeat_if_stalled;

/// Runs one case on one runtime.
fn run(weight: Weight, kind: Kind, case: fn(Kind)) {
    let weight = grid::other_process().map_or(weight, |_| Weight::Heavy);
    let _permit = Permit::acquire(weight);
    case(kind);
}

/// Declares a test of each case on each runtime. A function after a case's name runs that case.
macro_rules! on_each_runtime {
    ($($weight:ident $module:ident::$case:ident $(, $runner:ident)?;)*) => {
        $(fn $case(kind: Kind) {
            run(Weight::$weight, kind, |kind| {
                let case = || cases::$module::$case(kind);
                $(let case = || $runner(case);)?
                case();
            });
        })*
        mod on_std {
            $(#[test] fn $case() { crate::$case(crate::Kind::Std); })*
        }
        mod on_smol {
            $(#[test] fn $case() { crate::$case(crate::Kind::Smol); })*
        }
    };
}

on_each_runtime! {
    Light input::invalid_lines_close_only_their_link;
    Light input::each_invalid_command_gets_an_error;
    Light input::peers_may_reset_at_any_byte;
    Light input::masters_may_reset_at_any_byte;
    Light peers::a_peer_that_never_reads_is_dropped;
    Light peers::idle_connections_are_evicted_for_active_ones;
    Light peers::a_second_link_replaces_an_ended_or_silent_one, repeat_if_stalled;
    Light peers::a_second_link_does_not_replace_an_active_one, repeat_if_stalled;
    Light peers::connections_survive_a_lack_of_descriptors;
    Light restarts::killed_servers_are_detected_and_restart_empty;
    Light restarts::paused_servers_are_detected_and_rejoin;
    Light restarts::a_paused_server_misses_no_message;
    Light restarts::a_resumed_server_reports_no_phantom_sessions, repeat_if_stalled;
    Light restarts::a_paused_server_suspects_no_live_peer, repeat_if_stalled;
    Light restarts::a_pause_of_the_whole_grid_breaks_no_session, repeat_if_stalled;
    Light restarts::a_restart_before_detection_is_accepted;
    Light restarts::shutdown_under_load_loses_no_accepted_message, repeat_if_stalled;
    Light restarts::a_taken_port_ends_only_the_new_process;
    Heavy restarts::the_grid_reconnects_after_twenty_kills;
    Heavy restarts::sixteen_servers_restarted_at_once_reconnect;
    Light masters::masters_may_disconnect_at_any_time;
    Light masters::order_is_kept_for_each_concurrent_master;
    Light masters::a_slow_master_blocks_nobody_and_gets_every_reply;
    Light masters::a_half_closed_master_gets_its_replies;
    Light masters::a_watcher_gets_every_event_in_order;
    Light masters::each_get_extends_the_previous_one_under_load;
    Light clients::commands_of_short_connections_are_processed;
    Light clients::commands_of_concurrent_short_connections_are_processed;
    Light clients::commands_to_a_paused_server_are_processed;
    Light clients::commands_before_a_reset_are_processed;
    Light clients::messages_of_short_links_are_processed;
    Light clients::messages_to_a_paused_server_are_processed;
    Light clients::reconnects_to_a_paused_server_are_processed_in_order;
    Light clients::messages_before_a_reset_are_processed;
    Light full::a_server_with_a_full_log_announces_gaps;
    Light readers::readers_of_100_kb_per_second_keep_their_sessions, repeat_if_stalled;
    Light readers::readers_of_1_mb_per_second_keep_their_sessions, repeat_if_stalled;
    Light readers::readers_of_3_mb_per_second_keep_their_sessions, repeat_if_stalled;
    Light readers::readers_of_6_mb_per_second_keep_their_sessions, repeat_if_stalled;
    Heavy readers::readers_of_50_mb_per_second_keep_their_sessions, repeat_if_stalled;
    Heavy readers::peers_that_ping_but_never_read_are_dropped, repeat_if_stalled;
    Light readers::the_longest_text_fits_any_valid_limits;
    Light readers::masters_that_never_read_use_little_memory;
    Light readers::unfinished_lines_use_little_memory;
    Light hostile::http_requests_are_refused_and_not_executed;
    Light hostile::idle_masters_are_evicted_with_an_error;
    Light hostile::a_peer_impersonated_10_times_per_second_stays_up, repeat_if_stalled;
    Light hostile::a_peer_impersonated_100_times_per_second_stays_up, repeat_if_stalled;
    Heavy hostile::clients_are_served_under_1000_connections_per_second;
    Heavy hostile::clients_are_served_under_5000_connections_per_second;
    Heavy hostile::a_grid_connects_with_1_accept_per_second;
    Heavy hostile::a_grid_connects_with_2_accepts_per_second;
    Heavy hostile::a_grid_connects_with_5_accepts_per_second;
    Heavy bursts::ten_thousand_broadcasts_in_one_write_arrive_in_order;
    Heavy bursts::killing_a_receiver_in_a_burst_affects_no_other;
    Heavy bursts::a_paused_receiver_blocks_nobody_and_catches_up;
    Heavy bursts::a_receiver_beyond_max_lag_is_dropped_and_reconnects;
    Light mixed::both_runtimes_interoperate;
    Light mixed::no_message_is_lost_between_this_and_the_last_release;
    Light mixed::a_rolling_upgrade_loses_no_message, repeat_if_stalled;
    Light mixed::a_foreign_server_with_the_lowest_id_works;
    Light mixed::a_foreign_server_with_the_middle_id_works;
    Light mixed::a_foreign_server_with_the_highest_id_works;
    Light mixed::a_foreign_server_may_send_before_its_first_ping;
}
