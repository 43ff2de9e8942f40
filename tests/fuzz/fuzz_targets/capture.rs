#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| flowstone_pipes::fuzz_targets::capture(data));
