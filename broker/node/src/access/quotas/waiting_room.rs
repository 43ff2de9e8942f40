//! Bounds the requests that wait for a quota before they are served.
//!
//! Such a request gives its buffer space back, so that it delays no other client, and takes a place here.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum size of all waiting requests. It has space for the largest request of Kafka's protocol.
const BYTES_MAX: usize = 128 << 20;
/// Size of a user's waiting requests at which it gets no further place.
const USER_BYTES_MAX: usize = 32 << 20;
/// What a small request counts. This bounds the connections that waiting requests keep open.
const PLACE_BYTES_MIN: usize = 64 << 10;

#[derive(Debug, Default)]
pub(in crate::access) struct WaitingRoom {
    /// Locked only to take or free a place.
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    bytes: usize,
    /// No value is 0.
    by_user: HashMap<String, usize>,
}

/// The place of one request. Dropping it frees the place.
#[derive(Debug)]
pub(in crate::access) struct Place {
    room: Arc<WaitingRoom>,
    user: String,
    bytes: usize,
}

impl WaitingRoom {
    /// Returns a place for a request of `user` that has `bytes`; `None` if the room or the user's part of it is full.
    pub(in crate::access) fn enter(self: &Arc<Self>, user: &str, bytes: usize) -> Option<Place> {
        let (bytes, mut taken) = (bytes.max(PLACE_BYTES_MIN), self.taken.lock());
        if taken.bytes + bytes > BYTES_MAX || taken.by_user.get(user).is_some_and(|own| *own >= USER_BYTES_MAX) {
            return None;
        }
        taken.bytes += bytes;
        *taken.by_user.entry(user.to_owned()).or_default() += bytes;
        Some(Place { room: Arc::clone(self), user: user.to_owned(), bytes })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.room.taken.lock();
        taken.bytes -= self.bytes;
        let Some(own) = taken.by_user.get_mut(&self.user) else { return };
        *own -= self.bytes;
        if *own == 0 {
            taken.by_user.remove(&self.user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_cannot_fill_the_room() {
        let room = Arc::new(WaitingRoom::default());
        let of_ann = Vec::from_iter(std::iter::from_fn(|| room.enter("User:ann", 1)));
        assert_eq!(of_ann.len(), USER_BYTES_MAX / PLACE_BYTES_MIN);
        let of_bob = room.enter("User:bob", BYTES_MAX - USER_BYTES_MAX).expect("the rest of the room");
        assert!(room.enter("User:cem", 1).is_none());
        drop((of_ann, of_bob));
        let taken = room.taken.lock();
        assert_eq!((taken.bytes, taken.by_user.len()), (0, 0));
    }
}
