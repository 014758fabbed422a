#![no_main]
//! See `cli/run/src/http/fuzz.rs`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _responses = chatroom_run::http::fuzz::http_requests(data);
});
