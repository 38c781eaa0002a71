//! A stage returns from the value store as it was parked.

use super::SchedulerBench;
use crate::scheduler::messages::parked_name;
use crate::scheduler::stage::Stage;
use crate::scheduler::{Scheduler, Step};

#[test]
fn a_parked_stage_can_be_resumed_whichever_optional_fields_it_has() {
    let bench = SchedulerBench::new(1, 2);
    let is_archived = |name: &str| name == parked_name("map0", 0);
    for is_handled in [false, true] {
        let mut stage = Stage::new(&bench.spec(1), 1);
        if is_handled {
            stage.mark_handled(&mut vec![]);
        }
        let (parked, mut scheduler) = (stage.parked("map0").unwrap(), Scheduler::default());
        assert!(scheduler.resume(&parked, &Step::new(bench.now, &bench.cluster, &is_archived)));
        assert_eq!(scheduler.stages["map0"].header, stage.header);
    }
}
