//! Random faults in a real fleet under load: `tests/chaos` injects them and checks the guarantees.

use crate::support::chaos;

#[test]
fn no_guarantee_is_violated_in_a_minute_of_random_faults() {
    chaos::run(&["--seed", "7", "--minutes", "1"]);
}
