//! What a program hands to its actors, found by type: a database's pool, a device, settings.

use std::any::{Any, TypeId, type_name};
use std::sync::Arc;

use crate::util::collections::VecMap;

/// The error returned when a handler requests a resource that was not registered with the peer's builder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this peer has no resource of type {0}: pass one to the builder with `.resource(...)`")]
pub struct MissingResource(&'static str);

/// One value of each type.
#[derive(Clone, Default)]
pub(crate) struct Resources(VecMap<TypeId, Arc<dyn Any + Send + Sync>>);

impl Resources {
    pub(crate) fn insert<T: Any + Send + Sync>(&mut self, resource: T) {
        self.0.insert(TypeId::of::<T>(), Arc::new(resource));
    }

    pub(crate) fn get<T: Any>(&self) -> Result<&T, MissingResource> {
        let found = self.0.get(&TypeId::of::<T>()).and_then(|found| found.downcast_ref());
        found.ok_or(MissingResource(type_name::<T>()))
    }

    /// The first of these types of which there is no value.
    pub(crate) fn first_missing(&self, needed: &[ResourceType]) -> Option<&'static str> {
        needed.iter().find(|one| !self.0.contains_key(&one.id)).map(|one| one.name)
    }
}

/// A type of which a kind of actors needs a value.
#[derive(Clone, Copy)]
pub(crate) struct ResourceType {
    id: TypeId,
    name: &'static str,
}

impl ResourceType {
    pub(super) fn of<T: Any>() -> Self {
        Self { id: TypeId::of::<T>(), name: type_name::<T>() }
    }
}
