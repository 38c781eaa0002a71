//! What an operator may count on when a round's faults are over and all machines run: names that actors wait for can
//! be forgotten; a machine under a fresh name gets in, creates actors, and is told in time that it has left.

use super::fleet::ALL_CONTACTS;
use super::round::PATIENCE;
use super::stage::Stage;
use super::words::Want;
use crate::plan::Farewell;
use crate::sim::{Violation, promises};

impl Stage {
    /// Takes the names of machines that are gone out of the table, if anybody waits for one of them.
    pub async fn forget_the_gone(&mut self) -> Result<(), Violation> {
        let gone = std::mem::take(&mut self.operator.gone);
        if std::mem::take(&mut self.operator.has_orphans) {
            for node in gone {
                let forgotten = self.until_done(0, || Want::Forget(node.clone())).await;
                forgotten.map_err(|why| Violation::new(promises::FORGETS, format!("{node}: {why}")))?;
            }
        }
        Ok(())
    }

    /// Lets a machine come that nobody knows, and go again.
    pub async fn check_with_a_newcomer(&mut self, round: u64) -> Result<(), Violation> {
        let name = format!("new-{round}");
        let at = self.fleet.add(&name).map_err(|why| Violation::new(promises::LETS_IN, why))?;
        self.fleet
            .start(at, false, ALL_CONTACTS)
            .await
            .map_err(|why| Violation::new(promises::LETS_IN, why))?;
        let deadline_ms = PATIENCE.as_millis() as u64;
        let joined = self.until_done(at, || Want::Joined { deadline_ms }).await;
        joined.map_err(|why| Violation::new(promises::LETS_IN, why))?;
        // Also under the names whose creation was given up half way.
        for key in std::mem::take(&mut self.operator.begun).into_iter().chain([name]) {
            let made = self.until_done(at, || Want::MakeAndStop(key.clone())).await;
            made.map_err(|why| Violation::new(promises::CREATES, format!("{key}: {why}")))?;
        }
        let left = self.until_done(at, || Want::End { way: Farewell::Drain, deadline_ms }).await;
        left.map_err(|why| Violation::new(promises::LEAVES, why))?;
        self.fleet.remove_last().await;
        self.recorder.count("newcomer");
        Ok(())
    }
}
