//! Snapshots from other nodes.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mxfleet_cluster::fuzzing::snapshot(data));
