//! A shared pointer that keeps the compiler from looking into large types.
//!
//! To prove that a future is `Send`, the compiler visits every field of everything that the future holds. It does so
//! anew for each `async` method of a trait, and for each boxed function. A handle of a node reaches thousands of
//! types. Behind a trait object, they are visited once, where the pointer is made (ADR 0038).

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Weak};

/// An [`Arc`] whose type says that its value is `Send` and `Sync`. Each access costs an indirect call.
pub struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

/// A pointer that does not keep the value of an [`Opaque`].
pub struct WeakOpaque<T>(Weak<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    /// Moves a value behind a new pointer.
    pub fn new(value: T) -> Self {
        Arc::new(value).into()
    }
}

impl<T> Opaque<T> {
    /// Returns a pointer that does not keep the value.
    pub fn downgrade(this: &Self) -> WeakOpaque<T> {
        WeakOpaque(Arc::downgrade(&this.0))
    }
}

impl<T> WeakOpaque<T> {
    /// Returns the value, as long as it is there.
    pub fn upgrade(&self) -> Option<Opaque<T>> {
        self.0.upgrade().map(Opaque)
    }
}

impl<T: Send + Sync + 'static> From<Arc<T>> for Opaque<T> {
    fn from(shared: Arc<T>) -> Self {
        Self(shared)
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;
    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}

impl<T> Clone for Opaque<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakOpaque<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<T: fmt::Debug> fmt::Debug for Opaque<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl<T> fmt::Debug for WeakOpaque<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
