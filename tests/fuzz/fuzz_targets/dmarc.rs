//! DMARC records and From fields.
#![no_main]

#[path = "../strangers.rs"]
#[allow(dead_code, reason = "each target runs one of them")]
mod strangers;

libfuzzer_sys::fuzz_target!(|data: &[u8]| strangers::dmarc(data));
