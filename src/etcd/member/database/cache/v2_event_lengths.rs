//! The lengths of the v2 tree's events, in memory.
//!
//! The oldest events go when all are too many bytes. By then they lie in files that nobody has read for
//! long, and the thread that applies would wait for the disk to learn what it is about to delete.

use std::collections::VecDeque;
use std::ops::Deref;

use proa_etcd_store::v2::{event_key, split_event};

/// The newest events, without any left out.
pub(super) struct EventLengths {
    /// Of each, by how much its index is above that of the one before, and its length.
    known: VecDeque<[u16; 2]>,
    /// The index after which all are known, and that of the newest.
    after: u64,
    newest: u64,
    /// How many have room.
    room: usize,
}

impl EventLengths {
    /// At most some `bytes` are taken, four for each event.
    pub fn new(bytes: usize) -> Self {
        Self {
            known: VecDeque::new(),
            after: u64::MAX,
            newest: u64::MAX,
            room: bytes / size_of::<[u16; 2]>(),
        }
    }

    /// Follows a write: of an event that is newer than all before, or the end of the oldest one.
    pub fn written(&mut self, key: &[u8], length: Option<usize>) {
        let Some(index) = split_event(key) else { return };
        let Some(length) = length else {
            while self.known.front().is_some_and(|[step, _]| self.after + u64::from(*step) <= index) {
                self.forget_oldest();
            }
            return;
        };
        if self.known.len() >= self.room {
            self.forget_oldest();
        }
        let step = index.checked_sub(self.newest).filter(|step| *step > 0);
        match (step.map(u16::try_from), u16::try_from(length)) {
            (Some(Ok(step)), Ok(length)) => self.known.push_back([step, length]),
            // The first one, or one of those few whose numbers have no room.
            _ => {
                self.known.clear();
                self.after = index;
            }
        }
        self.newest = index;
    }

    fn forget_oldest(&mut self) {
        self.after += self.known.pop_front().map_or(0, |[step, _]| u64::from(step));
    }

    /// Keys and lengths of the events in `from..end`; nothing unless all of them are known.
    pub fn lengths<T: Deref<Target = Self>>(
        events: T,
        from: &[u8],
        end: &[u8],
    ) -> Option<impl Iterator<Item = (Vec<u8>, usize)> + use<T>> {
        let (from, end) = (split_event(from).filter(|from| *from > events.after)?, split_event(end)?);
        let all = (0..events.known.len()).scan(events.after, move |index, place| {
            let [step, length] = events.known[place];
            *index += u64::from(step);
            (*index < end).then_some((*index, usize::from(length)))
        });
        Some(all.filter(move |(index, _)| *index >= from).map(|(index, length)| (event_key(index), length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn lengths(events: &EventLengths, from: u64, end: u64) -> Option<Vec<(Vec<u8>, usize)>> {
        EventLengths::lengths(events, &event_key(from), &event_key(end)).map(Iterator::collect)
    }

    #[test]
    fn all_after_the_first_are_known_as_far_as_they_have_room() {
        let mut events = EventLengths::new(12);
        assert_eq!(lengths(&events, 1, 99), None);
        [4, 5, 8, 9].into_iter().for_each(|index| events.written(&event_key(index), Some(index as usize)));
        assert_eq!(lengths(&events, 4, 99), None);
        assert_eq!(lengths(&events, 5, 9), Some(vec![(event_key(5), 5), (event_key(8), 8)]));
        events.written(&event_key(10), Some(1));
        assert_eq!(lengths(&events, 5, 99), None);
        events.written(&event_key(8), None);
        assert_eq!(lengths(&events, 9, 99), Some(vec![(event_key(9), 9), (event_key(10), 1)]));
    }

    proptest! {
        #[test]
        fn what_is_known_is_what_is_stored(
            room in 0..30usize,
            // How much later the next event is, its length, and how many old ones go.
            steps in prop::collection::vec((
                prop_oneof![20 => 1..4u64, 1 => 65_534..65_538u64],
                prop_oneof![20 => 0..9usize, 1 => 65_534..65_538usize],
                prop_oneof![4 => Just(0), 1 => 1..5usize],
            ), 1..60),
        ) {
            let (mut events, mut stored, mut index) = (EventLengths::new(4 * room), Vec::new(), 3);
            for (step, length, gone) in steps {
                for (index, _) in stored.drain(..gone.min(stored.len())) {
                    events.written(&event_key(index), None);
                }
                index += step;
                stored.push((index, length));
                events.written(&event_key(index), Some(length));
                for from in stored.iter().flat_map(|(index, _)| [index - 1, *index]) {
                    let want = stored.iter().filter(|(at, _)| (from..index).contains(at));
                    let want: Vec<_> = want.map(|(at, length)| (event_key(*at), *length)).collect();
                    prop_assert!(lengths(&events, from, index).is_none_or(|known| known == want), "{from}");
                }
            }
        }
    }
}
