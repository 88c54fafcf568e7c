//! The answers of milters and Rspamd, and the changes of a header.
#![no_main]

use fuzz_checks::filters;

libfuzzer_sys::fuzz_target!(|data: &[u8]| filters::answer(data));
