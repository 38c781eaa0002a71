//! `standin upgrade`, while an operator rolls a program by hand.

use crate::{Evening, text};

fn restart(evening: &mut Evening, at: usize, program: u64) {
    evening.process(at).kill();
    evening.machines[at].seat.program = program;
    evening.start(at);
}

#[test]
fn an_operator_follows_a_roll_and_a_rollback_and_finalizes() {
    let mut evening = Evening::begin(3);
    (0..3).for_each(|at| evening.start(at));
    evening.until_well(3);
    evening.until_said(&["upgrade"], "there is nothing to finalize");

    restart(&mut evening, 2, 7);
    evening.until_said(&["status"], "see `standin upgrade`");
    evening.until("the old members block the upgrade", || {
        let (status, said) = evening.try_to(&["upgrade"]);
        status == Some(4) && said.contains("worker-1 runs program 0, not 7")
    });
    evening.until("finalizing is refused", || {
        let (status, said) = evening.try_to(&["upgrade", "finalize"]);
        status == Some(1) && said.contains("worker-2 runs program 0, not 7")
    });
    evening.until("a viewer may not finalize", || {
        text(&evening.run_as("bob", &["upgrade", "finalize"]).stderr).contains("--role operator")
    });

    restart(&mut evening, 2, 0);
    evening.until_said(&["upgrade"], "timers of program 7 that the members cannot read are kept");
    evening.until_said(&["upgrade", "finalize", "--json"], r#"{"finalized":true}"#);
    evening.until_said(&["upgrade", "--json"], r#"{"step":"settled""#);
}
