#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| flowstone_sql::fuzz_targets::sql_record(data));
