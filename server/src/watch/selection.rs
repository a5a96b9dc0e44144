//! The changes in one delivery. They are normally copies. For a mass deletion, they are positions in the log entry's
//! list of changes, which all watches share.

use std::sync::Arc;

use d_engine_proto::Revision;

use super::filter::WatchFilter;
use crate::storage::versions::{Change, split_by_revision};

/// Up to this many changes of a mass deletion are copied, so that a slow watch of a few keys does not keep all other
/// changes in memory.
const COPIES_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// Changes in the order of revisions and, within one, of keys.
#[derive(Debug)]
pub(super) enum SelectedChanges {
    Copied(Vec<Change>),
    Shared { entry: Arc<Vec<Change>>, runs: Vec<Run> },
}

#[derive(Debug)]
pub(super) struct Run {
    /// The number of selected changes in this run and in all earlier runs.
    selected: usize,
    /// The number of unselected changes before this run. Adding it to a change's index among the selected changes
    /// gives the change's position in the entry.
    skipped: usize,
}

impl SelectedChanges {
    /// The changes of a mass deletion that match `filter` and whose revision is later than `after`.
    pub(super) fn from_mass_deletion(entry: &Arc<Vec<Change>>, filter: &WatchFilter, after: Revision) -> Self {
        let WatchFilter { interval, options } = filter;
        let (mut runs, mut selected) = (Vec::<Run>::new(), 0);
        let mut offset = entry.partition_point(|change| change.revision() <= after);
        for changes in split_by_revision(&entry[offset..]) {
            let position_of = |key: &[u8]| offset + changes.partition_point(|change| change.key() < key);
            let positions_in_interval =
                position_of(&interval.start)..interval.end.as_deref().map_or(offset + changes.len(), position_of);
            for position in positions_in_interval.filter(|position| options.matches_event_type(&entry[*position])) {
                let skipped = position - selected;
                selected += 1;
                // If nothing was skipped since the last run, replace that run with one that is longer by this change.
                runs.pop_if(|run| run.skipped == skipped);
                runs.push(Run { selected, skipped });
            }
            offset += changes.len();
        }
        let shared = Self::Shared { entry: Arc::clone(entry), runs };
        if selected > COPIES_MAX { shared } else { Self::Copied(options.copy_matching(shared.iter())) }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Copied(changes) => changes.len(),
            Self::Shared { runs, .. } => runs.last().map_or(0, |run| run.selected),
        }
    }

    pub(super) fn get(&self, index: usize) -> Option<&Change> {
        match self {
            Self::Copied(changes) => changes.get(index),
            Self::Shared { entry, runs } => {
                entry.get(runs.get(runs.partition_point(|run| run.selected <= index))?.skipped + index)
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Change> {
        (0..self.len()).filter_map(|index| self.get(index))
    }
}
