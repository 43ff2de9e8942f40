#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| flowstone_broker_net::peer::fuzz_targets::peer_frames(data));
