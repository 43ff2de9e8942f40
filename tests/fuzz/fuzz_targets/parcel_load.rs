#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| flowstone_parcels::fuzz_targets::parcel_load(data));
