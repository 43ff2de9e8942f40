//! Reads the sessions of one key from committed state.

use super::{Session, held_key};
use crate::engine::{keyed_query, value_key};
use crate::plan::WindowQuery;
use crate::query::check_windows;
use crate::timestamp::Timestamp;
use crate::topic::{Data, message_pack};
use crate::windowed::Windowed;

pub(crate) fn query<A: Data>(gap: i64) -> WindowQuery {
    let of_key = keyed_query::<Vec<Session<A>>>();
    Box::new(move |state, key, since| {
        let windowed = |Session(first, last, value, _): Session<A>, is_final| Windowed {
            start: Timestamp(first),
            end: Timestamp(last + gap),
            value,
            is_final,
        };
        let stored = state.get(&value_key(key))?.map(|bytes| of_key(&bytes)).transpose();
        let open = stored.map_err(|error| state.undecodable(key, error))?.flatten();
        let open = open.and_then(|open| open.downcast::<Vec<Session<A>>>().ok()).unwrap_or_default();
        let mut windows: Vec<_> = open.into_iter().map(|session| windowed(session, false)).collect();
        if let Some(since) = since {
            windows.retain(|window| window.end.0 > since);
            let mut failure = Ok(());
            state.visit(&held_key(key, since - gap + 1), &held_key(key, i64::MAX), &mut |_, bytes| {
                let held = state.decode(message_pack(), key, bytes).map(|held| windows.push(windowed(held, true)));
                failure = held.and_then(|()| check_windows(state, key, windows.len()));
                failure.is_ok()
            })?;
            failure?;
            windows.sort_by_key(|window| window.end);
        }
        Ok(Box::new(windows))
    })
}
