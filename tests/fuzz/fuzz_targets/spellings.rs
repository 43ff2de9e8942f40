#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| flowstone_basics::units::fuzz_targets::spellings(data));
