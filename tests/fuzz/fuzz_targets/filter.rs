//! The answers of milters and Rspamd, and the changes of a header.
#![no_main]

#[path = "../filters.rs"]
mod filters;

libfuzzer_sys::fuzz_target!(|data: &[u8]| filters::answer(data));
