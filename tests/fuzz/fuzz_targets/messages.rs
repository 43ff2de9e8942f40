#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    flowstone_protocol::fuzz_targets::messages(data);
    flowstone_api::fuzz_targets::status_details(data);
});
