//! Implements `--attach ID`. The owner's machine has a copy of the run's program. Any other machine only watches.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::finish::RunDelivery;
use super::install::RunSource;
use super::launcher::HostLauncher;
use super::session::held_token;
use super::{Fleet, LocalEntry};
use crate::map::delivery::Delivery;
use crate::map::plan::CommandPlan;
use crate::run::RunOrder;
use crate::run::kept::default_parent;
use crate::run::mark::RunPhase;
use crate::run::plan::{HostCommand, HostPlan, RunRole};
use crate::run::program::JobProgram;
use crate::run::ssh::{HostScript, SshClient, SshError, SshSettings};
use crate::run::supervisor::RunEnd;
use crate::run::survey::HostSurvey;
use crate::screen::plain;

impl Fleet {
    /// Selects the job whose id starts with `prefix`, whatever its name is. Returns its whole id.
    pub async fn locate(&mut self, prefix: &str) -> Result<String, String> {
        let ask = async |slot: usize| {
            (slot, self.ssh.call(&self.hosts[slot], "", HostScript::of(["locate", prefix])).await)
        };
        let mut asked = FuturesUnordered::from_iter((0..self.hosts.len()).map(ask));
        let find = |kind: &str, result: &Result<Vec<String>, SshError>| {
            let (id, name) =
                result.iter().flatten().find_map(|reply| reply.strip_prefix(kind)?.split_once(' '))?;
            Some([id, name].map(str::to_owned))
        };
        let (mut results, mut found) = (vec![], None);
        while found.is_none()
            && let Some((slot, result)) = asked.next().await
        {
            found = find("job ", &result);
            results.push((slot, result));
        }
        drop(asked);
        let found = found.or_else(|| results.iter().find_map(|(_, result)| find("removed ", result)));
        if let Some([id, name]) = found {
            let base = Path::new(&self.ssh.settings.base).with_file_name(name).into();
            self.ssh = Rc::new(SshClient::new(SshSettings { base, ..self.ssh.settings.clone() }));
            return Ok(id);
        }
        let unanswered = format!("no reachable host holds the job {prefix}, and these hosts do not answer");
        self.expect_all(&unanswered, results.iter().map(|(slot, result)| (*slot, result)))?;
        Err(format!(
            "no listed host holds the job {prefix}. Check its id and the hosts file, use the login of its \
             owner, and pass any --dir of its command"
        ))
    }

    /// `output` replaces the owner's directory for the output files, and gets a copy of them for a watcher.
    pub async fn attach(
        self,
        id: &str,
        output: Option<PathBuf>,
        order: &RunOrder<'_>,
    ) -> Result<RunEnd, String> {
        let (surveys, entry) = (self.survey().await, LocalEntry::of(id));
        let is_closed = |host: &HostSurvey| {
            let mark = host.mark_of(id);
            mark.phase == RunPhase::Closed && Some(mark.run) >= entry.receipt().owned
        };
        // A host that has only lost its part of the job has no such mark.
        if surveys
            .iter()
            .all(|host| host.as_ref().is_ok_and(|host| is_closed(host) && host.manifest_of(id).is_none()))
        {
            entry.remove();
        }
        let HostPlan::Run(plan) = self.decide(&HostCommand::Attach { id }, &surveys, None)? else {
            return Err("the command has no run".into());
        };
        let (manifest, token) =
            plan.latest.clone().zip(held_token(&plan, &surveys)?).ok_or("the job has no run")?;
        let saved = JobProgram::load(&entry.program_dir(), plan.run)
            .filter(|_| entry.receipt().owned == Some(plan.run));
        let role = if saved.is_some() { RunRole::Owner } else { RunRole::Watcher };
        let source = saved
            .map(|(program, identity)| RunSource::new(program, identity, &plan, &surveys))
            .transpose()?;
        let program = source.as_ref().map(|source| &source.program);
        if let Some(names) = program.map(|program| &program.missing_secrets).filter(|names| !names.is_empty())
        {
            self.console.notify(&format!(
                "this command starts no process, because it lacks {}; export and reattach",
                names.join(", ")
            ));
        }
        let mut is_outdated = false;
        if manifest.is_map && role == RunRole::Watcher {
            let name = Path::new(&self.ssh.settings.base).file_name().unwrap_or_default().to_string_lossy();
            let text = format!(
                "only its owner's --attach, or its own `standin map` command with --name {}, delivers the results of \
                 this job",
                plain(&name)
            );
            if output.is_some() {
                return Err(format!("{text}; omit --output to watch its progress"));
            }
            self.console.notify(&text);
        } else if let Some(change) = self.find_changed_input(&plan, &surveys).await {
            is_outdated = true;
            self.console.notify(&format!(
                "{change} since its task ran, and these are the earlier results; to compute new ones, run the \
                 original `standin map` command"
            ));
        }
        let output = output.or_else(|| program?.local_output.clone());
        let mut map = match program.filter(|program| program.is_map) {
            Some(program) => {
                let tasks = CommandPlan::of_program(&program.path)
                    .map_err(|e| format!("cannot read the tasks: {e}"))?;
                Some(Delivery::to_stdout(
                    Arc::new(tasks),
                    output.as_deref(),
                    &default_parent(),
                    &self.console,
                )?)
            }
            None => None,
        };
        let output = output.filter(|_| map.is_none());
        let delivery = RunDelivery { output, selects_output: false, map: map.as_mut(), is_outdated };
        let launcher = Rc::new(HostLauncher::new(self, *plan, &manifest, role, token, source, &surveys));
        launcher.begin(&surveys, order).await?;
        let end = launcher.follow(&surveys, order, delivery).await?;
        map.filter(|_| end == RunEnd::Finished).map_or(Ok(()), |map| map.check_names()).map(|()| end)
    }
}
