//! Runs a scope or a loop whose steps are functions of the script.
//!
//! The library assigns a stage to the step whose future starts it. So each step has a number, which the script sends
//! with its requests, and answers those itself. Dropping a step closes their sockets, which stops the function.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_bytes::ByteBuf;
use standin::job::{JobError, Parameters};
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::handles::PythonValue;
use super::requests::{CallContext, ScriptRequest};
use super::{advice, stamped};
use crate::file_stamps::{FileRole, FileStamp, FileStamper};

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

/// The newest stamp of each file that a scope or loop, or any of its tasks, has used.
#[derive(Default)]
pub struct UsedFiles(RefCell<BTreeMap<PathBuf, FileStamp>>);

impl UsedFiles {
    pub fn add(&self, stamps: Vec<FileStamp>) {
        let mut files = self.0.borrow_mut();
        for stamp in stamps {
            let stamp = match files.get(stamp.path()) {
                Some(earlier) => stamp.following(earlier),
                None => stamp,
            };
            files.insert(stamp.path().to_owned(), stamp);
        }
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
    /// The files that the function's variables and its code name.
    pub mentioned: BTreeMap<PathBuf, FileRole>,
    pub stamper: FileStamper,
}

impl ScriptScope {
    /// Returns the pickle of the result, with its stamps.
    pub async fn run(
        self,
        context: &CallContext<'_>,
        starts: Sender<StepStart>,
    ) -> Result<ByteBuf, JobError> {
        let Self { name, parameters, initial, mentioned, stamper } = self;
        let (stamper, redo) = (Arc::new(stamper), advice::redo_option(&name));
        let steps = StepRunner { context, starts, mentioned, stamper: stamper.clone() };
        // The data of the tasks that have used a changed file is gone, so the whole scope runs again.
        let check = move |it: &PythonValue| stamper.check(&stamped::split(&it.pickle).1, &|| redo.clone());
        let job =
            parameters.map(|it| context.job.with_parameters(it.continue_unfinished_scope()).reuse_if(check));
        let job = job.as_ref().unwrap_or(context.job);
        let result = match initial {
            Some(initial) => job.iterate(&name, initial, |round, it| steps.run(round, it.pickle)).await?,
            None => {
                let body = || async {
                    let (ControlFlow::Break(result) | ControlFlow::Continue(result)) =
                        steps.run(0, ByteBuf::new()).await?;
                    Ok(result)
                };
                job.scope(&name, body).await?
            }
        };
        Ok(result.pickle)
    }
}

struct StepRunner<'a> {
    context: &'a CallContext<'a>,
    /// A step may be dropped at any time, so it must not write to the scope's socket itself.
    starts: Sender<StepStart>,
    mentioned: BTreeMap<PathBuf, FileRole>,
    stamper: Arc<FileStamper>,
}

impl StepRunner<'_> {
    async fn run(&self, round: u64, state: ByteBuf) -> StepOutcome {
        let ((pickle, stamps), files) = (stamped::split(&state), UsedFiles::default());
        files.add(stamps);
        let mut own = self.stamper.for_step();
        self.mentioned.iter().for_each(|(name, role)| own.add(name, *role));
        let (number, mut requests) = self.context.steps.open();
        drop(self.starts.send(StepStart { number, body: [&round.to_le_bytes(), pickle].concat() }).await);
        drop(state);
        let mut answers = FuturesUnordered::new();
        let flow = loop {
            tokio::select! {
                Some(mut request) = requests.recv() => match request.take_step_outcome(&mut own) {
                    Some(outcome) => break outcome?,
                    None => answers.push(request.start(self.context, Some(&files))),
                },
                Some(()) = answers.next() => {}
            }
        };
        files.add(own.stamps(true));
        Ok(flow.map_break(|result| files.attach_to(result)).map_continue(|state| files.attach_to(state)))
    }
}
