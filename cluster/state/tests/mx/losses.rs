//! Hosts are declared lost, and return.

use super::*;
use crate::tests::LossCommand;

#[test]
fn only_the_latest_loss_of_a_host_can_end() {
    let mut bench = Bench::new(0, 0);
    let declare = || Command::Loss(LossCommand::Declare { name: host(2) });
    let ends = |epoch| Command::Loss(LossCommand::Return { name: host(2), epoch });
    assert_eq!(bench.must(declare()), 1);
    let first = bench.state.losses().epoch(2).unwrap();
    assert_eq!(bench.must(declare()), 0, "it is lost already");
    assert_eq!(bench.must(ends(first)), 1);
    assert_eq!(bench.must(declare()), 1);
    let second = bench.state.losses().epoch(2).unwrap();
    assert!(second > first);
    assert_eq!(bench.must(ends(first)), 0, "a late answer to the first loss");
    assert_eq!(bench.state.restored().losses().epoch(2), Some(second));
    assert!(bench.why(Command::Loss(LossCommand::Declare { name: host(9) })).contains("no host"));
}

#[test]
fn a_removed_host_is_lost_until_a_new_host_has_its_disk() {
    let mut bench = Bench::new(0, 0);
    let declare = |n| Command::Loss(LossCommand::Declare { name: host(n) });
    let succeed = |n| Command::Loss(LossCommand::Succeed { name: host(n), removed: 2 });
    assert!(bench.why(succeed(4)).contains("was not removed"));
    bench.must(declare(2));
    let epoch = bench.state.loss_epoch(2).unwrap();
    bench.must(remove_host(2, true));
    bench.must(remove_host(3, true));
    bench.must(declare(1));
    assert_eq!(bench.state.loss_epoch(2), Some(epoch));
    assert!(bench.state.loss_epoch(3) > Some(epoch), "it was lost when it was removed");
    assert!(
        bench
            .why(Command::Loss(LossCommand::Succeed { name: host(1), removed: 2 }))
            .contains("joined")
    );
    assert_eq!((bench.must(succeed(4)), bench.must(succeed(4))), (1, 1));
    for state in [&bench.state, &bench.state.restored()] {
        assert_eq!((state.loss_epoch(2), state.losses().successor(2)), (None, 4));
    }
}
