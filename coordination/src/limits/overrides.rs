//! Carries the cluster's settings of limits to the code that cannot read the metadata.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::list::Limit;
use crate::spaces::SpacesInForce;

/// Stands for a limit that the cluster does not set. No setting has this value.
const UNSET: usize = 0;

/// The limits that the cluster sets in place of a broker's own values. Clones share them.
///
/// Only a leader's decision reads a limit, and applying a record never does. So replicas stay equal although their
/// brokers learn of a change at different times.
#[derive(Clone, Debug)]
pub struct LimitOverrides {
    values: Arc<[AtomicUsize]>,
    spaces: Arc<SpacesInForce>,
}

impl LimitOverrides {
    pub fn set(&self, limit: Limit, value: Option<usize>) {
        self.values[limit as usize].store(value.unwrap_or(UNSET), Ordering::Relaxed);
    }

    /// Returns the cluster's value of `limit`, or the broker's `own` if the cluster has none.
    pub fn or(&self, limit: Limit, own: usize) -> usize {
        match self.values[limit as usize].load(Ordering::Relaxed) {
            UNSET => own,
            value => value,
        }
    }

    /// Returns the spaces, which have limits of their own.
    pub fn spaces(&self) -> &SpacesInForce {
        &self.spaces
    }
}

impl Default for LimitOverrides {
    fn default() -> Self {
        Self { values: Limit::ALL.iter().map(|_| AtomicUsize::new(UNSET)).collect(), spaces: Arc::default() }
    }
}
