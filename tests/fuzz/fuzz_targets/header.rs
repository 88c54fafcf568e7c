//! Headers and the removal of forged fields.
#![no_main]

use fuzz_checks::bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::header(data));
