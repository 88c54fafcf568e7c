//! A damaged segment file.
#![no_main]

use fuzz_checks::bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::segment(data));
