//! Calls from other nodes and their effect on the replicated state.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    mxfleet_cluster::fuzzing::call(data);
    mxfleet_cluster::fuzzing::requests(data);
});
