//! Settings that decide which failures a cluster and its actors survive.

use crate::actor::{Copies, FailoverPolicy};
use crate::peer::builder::Builder;
use crate::protocol::stable::STABLE_LABEL;

impl Builder {
    /// Marks this machine as stable, which means that it is expected to stay available, like an on-demand machine among
    /// spot machines. The default is `false`.
    ///
    /// While a cluster has stable members, they hold the majority of the votes, and one of them stores every checkpoint
    /// before it is acknowledged. The cluster can then survive losing all other machines at the same time.
    ///
    /// Use three stable machines, or at least two. If there is only one, it is the sole voter, and the cluster stops
    /// when it fails.
    ///
    /// With an even number of stable machines, one other machine votes. A stable machine no longer counts once it has
    /// left or has been down for a minute. When the last one leaves, all members vote again.
    ///
    /// This method sets the reserved [label](Builder::label) `standin.stable`.
    #[must_use]
    pub fn stable(mut self, yes: bool) -> Self {
        let (name, value) = STABLE_LABEL;
        if yes {
            return self.label(name, value);
        }
        self.labels.remove(name);
        self
    }

    /// Sets how many copies of this peer's checkpoints are stored, for kinds that have no setting of their own.
    ///
    /// A kind has its own setting if it calls [`KindOf::copies`](crate::actor::KindOf::copies), or if its
    /// [`Policy::copies`](crate::actor::Policy::copies) is not the default of 2.
    ///
    /// The default is [`Copies::Majority`]. In a job, the setting also applies to task results, saved progress and
    /// topics. A job's scheduler and final result always use a majority.
    #[must_use]
    pub fn default_copies(mut self, copies: Copies) -> Self {
        self.defaults.settings.copies = Some(copies);
        self
    }

    /// Sets how many copies this peer makes of a job's values: large results, saved progress, and what tasks store. The
    /// default is that of [`Builder::default_copies`].
    ///
    /// With [`Copies::Majority`], values survive every loss that the cluster survives, but each voter stores more than
    /// half of them, however many machines there are. `Copies::Count(n)` spreads them over all machines, and they then
    /// survive the loss of any `n` machines at the same time.
    #[must_use]
    pub fn value_copies(mut self, copies: Copies) -> Self {
        self.defaults.value_copies = Some(copies);
        self
    }

    /// Sets the failover policy of the actors that this peer creates, for kinds that have no policy of their own.
    /// Existing actors keep the policy with which they were created.
    ///
    /// A kind has its own policy if it calls [`KindOf::failover`](crate::actor::KindOf::failover), or if its
    /// [`Policy::down`](crate::actor::Policy::down) is not the default of [`FailoverPolicy::Wait`]. [Creation
    /// options](crate::CreateOptions) override both.
    #[must_use]
    pub fn default_failover(mut self, failover: FailoverPolicy) -> Self {
        self.defaults.settings.failover = Some(failover);
        self
    }
}
