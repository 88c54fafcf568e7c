//! All stored and received data of the cluster's codec.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mxfleet_cluster::fuzzing::decode(data));
