//! Replies of other servers.
#![no_main]

use fuzz_checks::bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::reply(data));
