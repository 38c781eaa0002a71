//! Runs a scope or a loop whose steps are functions of the script.
//!
//! The library assigns a stage to the step whose future starts it. So each step has a number, which the script sends
//! with its requests, and answers those itself. Dropping a step closes their sockets, which stops the function.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_bytes::ByteBuf;
use standin::job::{JobError, Parameters};
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::handles::PythonValue;
use super::requests::{CallContext, ScriptRequest};
use super::{advice, stamped};
use crate::file_stamps::{FileStamp, FileStamper};
use crate::screen::plain;

/// A step empties its inbox whenever it is polled, which alternates with the deliveries. So this is never reached.
const INBOX_REQUESTS: usize = 1024;

/// The steps that are in progress, by their numbers. Those start at 1.
#[derive(Default)]
pub struct OpenSteps {
    last: Cell<u64>,
    inboxes: RefCell<BTreeMap<u64, Sender<ScriptRequest>>>,
}

impl OpenSteps {
    fn open(&self) -> (u64, Receiver<ScriptRequest>) {
        let (sender, requests) = mpsc::channel(INBOX_REQUESTS);
        self.last.update(|last| last + 1);
        let mut inboxes = self.inboxes.borrow_mut();
        inboxes.retain(|_, inbox| !inbox.is_closed());
        inboxes.insert(self.last.get(), sender);
        (self.last.get(), requests)
    }

    /// Drops the request if its step has ended.
    pub fn deliver(&self, request: ScriptRequest) {
        if let Some(inbox) = self.inboxes.borrow().get(&request.step) {
            drop(inbox.try_send(request));
        }
    }
}

/// The newest stamp of each file that the tasks of a scope or loop have used.
#[derive(Default)]
pub struct UsedFiles(RefCell<BTreeMap<PathBuf, FileStamp>>);

impl UsedFiles {
    pub fn add(&self, stamps: Vec<FileStamp>) {
        self.0.borrow_mut().extend(stamps.into_iter().map(|stamp| (stamp.path().to_owned(), stamp)));
    }

    fn attach_to(&self, value: PythonValue) -> PythonValue {
        let stamps = Vec::from_iter(self.0.borrow().values().cloned());
        PythonValue { pickle: stamped::join(value.pickle.into_vec(), &stamps), ..value }
    }
}

/// Asks the script to call the function of a step.
pub struct StepStart {
    pub number: u64,
    /// The round as eight bytes, and the pickle of the state.
    pub body: Vec<u8>,
}

pub type StepOutcome = Result<ControlFlow<PythonValue, PythonValue>, JobError>;

pub struct ScriptScope {
    pub name: String,
    /// Absent under `standin_jobs.start`.
    pub parameters: Option<Parameters>,
    /// Only a loop has a state.
    pub initial: Option<PythonValue>,
    pub stamper: FileStamper,
}

impl ScriptScope {
    /// Returns the pickle of the result, with its stamps.
    pub async fn run(
        mut self,
        context: &CallContext<'_>,
        starts: Sender<StepStart>,
    ) -> Result<ByteBuf, JobError> {
        let job = self.parameters.take().map(|parameters| context.job.with_parameters(parameters));
        let (job, initial) = (job.as_ref().unwrap_or(context.job), self.initial.take());
        let steps = StepRunner { scope: &self, context, starts, has_stepped: Cell::new(false) };
        let result = match initial {
            Some(initial) => {
                job.iterate(&self.name, initial, |round, it| steps.run(round, it.pickle)).await?
            }
            None => {
                let body = || async {
                    let (ControlFlow::Break(result) | ControlFlow::Continue(result)) =
                        steps.run(0, ByteBuf::new()).await?;
                    Ok(result)
                };
                job.scope(&self.name, body).await?
            }
        };
        if !steps.has_stepped.get() {
            self.report_changed_files(&stamped::split(&result.pickle).1);
        }
        Ok(result.pickle)
    }

    /// The data of the tasks that have used such a file is gone, so only the whole scope could run again.
    fn report_changed_files(&self, stamps: &[FileStamp]) {
        let redo = || advice::redo_option(&self.name);
        if let Err(why) = self.stamper.check(stamps, &redo) {
            let text = format!(
                "{why}, but the finished work of {} is not repeated; if that is wrong, run again with {}",
                self.name,
                redo()
            );
            drop(writeln!(io::stderr(), "standin: {}", plain(&text)));
        }
    }
}

struct StepRunner<'a> {
    scope: &'a ScriptScope,
    context: &'a CallContext<'a>,
    /// A step may be dropped at any time, so it must not write to the scope's socket itself.
    starts: Sender<StepStart>,
    has_stepped: Cell<bool>,
}

impl StepRunner<'_> {
    async fn run(&self, round: u64, state: ByteBuf) -> StepOutcome {
        let ((pickle, stamps), files) = (stamped::split(&state), UsedFiles::default());
        if !self.has_stepped.replace(true) {
            self.scope.report_changed_files(&stamps);
        }
        files.add(stamps);
        let (number, mut requests) = self.context.steps.open();
        drop(self.starts.send(StepStart { number, body: [&round.to_le_bytes(), pickle].concat() }).await);
        drop(state);
        let mut answers = FuturesUnordered::new();
        let flow = loop {
            tokio::select! {
                Some(mut request) = requests.recv() => match request.take_step_outcome() {
                    Some(outcome) => break outcome?,
                    None => answers.push(request.start(self.context, Some(&files))),
                },
                Some(()) = answers.next() => {}
            }
        };
        Ok(flow.map_break(|result| files.attach_to(result)).map_continue(|state| files.attach_to(state)))
    }
}
