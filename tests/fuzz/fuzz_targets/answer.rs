//! Responses of name servers.
#![no_main]

use fuzz_checks::strangers;

libfuzzer_sys::fuzz_target!(|data: &[u8]| strangers::answer(data));
