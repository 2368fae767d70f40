#![no_main]
libfuzzer_sys::fuzz_target!(|input: &[u8]| troupe_fuzz_targets::control_rows(input));
