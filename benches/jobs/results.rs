//! Converts the records of a run into samples.

use benches::measures::jobs;
use benches::{Measure, Samples};

use crate::work::{COUNT, Record, Work};

fn measure_of(work: Work) -> Measure {
    match work {
        Work::Tiny => jobs::TINY,
        Work::Rounds => jobs::ROUNDS,
        Work::Shuffle => jobs::SHUFFLE,
        Work::Slow => jobs::SLOW,
        Work::LoseWorker => jobs::LOSE_WORKER,
        Work::LoseLeader => jobs::LOSE_LEADER,
        Work::Long => jobs::LONG,
        Work::PauseWorker => jobs::PAUSE_WORKER,
        Work::RecoverWorker => jobs::RECOVER_WORKER,
        Work::RecoverLeader => jobs::RECOVER_LEADER,
    }
}

/// Adds the records of one run. A job with a fault counts with its increase over the preceding one without.
pub fn add(samples: &mut Samples, contender: &str, records: impl IntoIterator<Item = (Work, Record)>) {
    let mut without_loss = None;
    for (work, Record { mut seconds, result }) in records {
        match work {
            Work::Slow | Work::Long => without_loss = Some(seconds),
            Work::LoseWorker | Work::LoseLeader | Work::PauseWorker => {
                seconds -= without_loss.expect("the job runs without a loss first");
            }
            Work::RecoverWorker | Work::RecoverLeader => {
                let state = if work.kills_leader() { jobs::LEADER_STATE } else { jobs::WORKER_STATE };
                samples.add(state.key, contender, f64::from(result == Some(COUNT)));
            }
            Work::Tiny | Work::Rounds | Work::Shuffle => {}
        }
        // The report that an actor is gone is not an answer, so it has no recovery time.
        if result.is_some() {
            samples.add(measure_of(work).key, contender, seconds);
        }
    }
}

#[cfg(test)]
mod tests {
    use benches::Part;

    use super::*;

    #[test]
    fn a_loss_counts_as_added_time_and_a_lost_actor_has_no_recovery_time() {
        let records = [
            (Work::Slow, 4.0, Some(1)),
            (Work::LoseWorker, 5.5, Some(1)),
            (Work::Long, 9.0, Some(1)),
            (Work::PauseWorker, 11.5, Some(1)),
            (Work::RecoverWorker, 1.0, Some(COUNT)),
            (Work::RecoverWorker, 2.0, Some(0)),
            (Work::RecoverWorker, 3.0, None),
        ];
        let mut samples = Samples::new(Part::Jobs, 1, &[]);
        add(&mut samples, "Ray", records.map(|(work, seconds, result)| (work, Record { seconds, result })));
        let values = |measure| samples.get(measure, "Ray").unwrap().0.clone();
        assert_eq!(values(jobs::LOSE_WORKER), [1.5]);
        assert_eq!(values(jobs::PAUSE_WORKER), [2.5]);
        assert_eq!(values(jobs::RECOVER_WORKER), [1.0, 2.0]);
        assert_eq!(values(jobs::WORKER_STATE), [1.0, 0.0, 0.0]);
    }
}
