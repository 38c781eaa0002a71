//! A savepoint location in memory, for simulations.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

use crate::archive::Bucket;
use crate::savepoint::Location;
use crate::util::lock::lock;

type Objects = BTreeMap<String, Bytes>;
type FateChooser = dyn Fn(&str, bool) -> RequestFate + Send + Sync;

/// An object store in memory. Clones refer to the same objects.
#[derive(Clone)]
pub struct MemoryLocation {
    name: String,
    objects: Arc<Mutex<Objects>>,
}

/// The simulated outcome of one request to a [`MemoryLocation`]. By default, it succeeds immediately.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct RequestFate {
    /// The time until the request reaches the store.
    pub request_delay: Duration,
    /// The time until the reply reaches the caller.
    pub reply_delay: Duration,
    /// If set, the request has no effect and fails with this kind of error.
    pub error: Option<io::ErrorKind>,
    /// Whether the caller gets an error although the request takes effect.
    pub loses_reply: bool,
}

impl MemoryLocation {
    /// Creates an empty store. All peers of a cluster must use the same name.
    pub fn new(name: &str) -> Self {
        Self { name: format!("memory://{name}"), objects: Arc::default() }
    }

    /// Returns a location whose requests always succeed immediately.
    pub fn location(&self) -> Location {
        self.with_faults(|_, _| RequestFate::default())
    }

    /// Returns a location that calls `fate` to decide the outcome of each request. `fate` receives the object's path
    /// and whether the request is a write.
    pub fn with_faults(&self, fate: impl Fn(&str, bool) -> RequestFate + Send + Sync + 'static) -> Location {
        Location::new(
            self.name.clone(),
            Arc::new(MemoryBucket { objects: self.objects.clone(), fate: Box::new(fate) }),
        )
    }

    /// Returns the paths of all objects, in order.
    pub fn paths(&self) -> Vec<String> {
        lock(&self.objects).keys().cloned().collect()
    }

    /// Returns the contents of an object.
    pub fn get(&self, path: &str) -> Option<Vec<u8>> {
        lock(&self.objects).get(path).map(|bytes| bytes.to_vec())
    }

    /// Replaces an object, or deletes it if `contents` is `None`.
    pub fn set(&self, path: &str, contents: Option<Vec<u8>>) {
        match contents {
            Some(contents) => lock(&self.objects).insert(path.to_owned(), contents.into()),
            None => lock(&self.objects).remove(path),
        };
    }
}

struct MemoryBucket {
    objects: Arc<Mutex<Objects>>,
    fate: Box<FateChooser>,
}

impl MemoryBucket {
    fn request<'a, T: Send + 'a>(
        &'a self,
        path: &str,
        writes: bool,
        effect: impl FnOnce(&mut Objects) -> T + Send + 'a,
    ) -> BoxFuture<'a, io::Result<T>> {
        let RequestFate { request_delay, reply_delay, error, loses_reply } = (self.fate)(path, writes);
        async move {
            sleep(request_delay).await;
            let outcome = error.map_or_else(|| Ok(effect(&mut lock(&self.objects))), |kind| Err(kind.into()));
            sleep(reply_delay).await;
            if loses_reply { Err(io::ErrorKind::ConnectionReset.into()) } else { outcome }
        }
        .boxed()
    }
}

impl Bucket for MemoryBucket {
    fn get<'a>(&'a self, path: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Option<Bytes>>> {
        self.request(path, false, move |objects| {
            let bytes = objects.get(path)?;
            let [start, end] = [range.start, range.end].map(|at| at.min(bytes.len() as u64) as usize);
            Some(bytes.slice(start..end))
        })
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<()>> {
        self.request(path, true, move |objects| drop(objects.insert(path.to_owned(), bytes)))
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<bool>> {
        self.request(path, true, move |objects| {
            !objects.contains_key(path) && objects.insert(path.to_owned(), bytes).is_none()
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>> {
        self.request(folder, false, move |objects| {
            let prefix = format!("{folder}/");
            let below = objects.iter().filter(|(path, _)| path.starts_with(&prefix));
            below.map(|(path, bytes)| (path.clone(), bytes.len() as u64)).collect()
        })
    }

    fn delete<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>> {
        self.request(path, true, move |objects| drop(objects.remove(path)))
    }
}
