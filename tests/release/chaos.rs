//! Random faults with a new seed in each run. A failure prints it.

use mxfleet_base::system::random::random_u64;

use crate::support::chaos;

#[test]
fn no_guarantee_is_violated_in_five_minutes_of_new_faults() {
    chaos::run(&["--seed", &random_u64().to_string(), "--minutes", "5", "--rate", "30"]);
}
