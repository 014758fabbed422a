#![no_main]
//! See `cli/http/src/fuzz.rs`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _responses = chatroom_http::fuzz::http_requests(data);
});
