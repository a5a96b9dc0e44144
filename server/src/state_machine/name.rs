//! The [names](super::StateMachine::state_machine_name) by which members tell whether they run the same state machine.

use std::cell::Cell;

/// The name of the key-value store.
pub(crate) const KEY_VALUE: &str = "d-engine-kv";
/// The name of a state machine that does not choose one.
const UNNAMED: &str = "custom";
/// What releases up to 0.4.0 report.
const UNKNOWN: &str = "";

thread_local! {
    static WAS_STORE_ASKED: Cell<bool> = const { Cell::new(false) };
}

/// Whether state machines with these names may share a log and snapshots. An application may introduce its name in a
/// rolling upgrade.
pub(crate) fn are_compatible(ours: &str, theirs: &str) -> bool {
    let names = [ours, theirs];
    ours == theirs || names.contains(&UNKNOWN) || (names.contains(&UNNAMED) && !names.contains(&KEY_VALUE))
}

/// Whether this is one of the three names above.
pub(super) const fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.eq_ignore_ascii_case(UNNAMED) || name.eq_ignore_ascii_case(KEY_VALUE)
}

/// Whether the key-value store cannot use the data of the state machine with this name.
pub(crate) fn is_custom(name: &str) -> bool {
    !are_compatible(KEY_VALUE, name)
}

/// The name of a state machine that has none. A wrapper of the key-value store that was written before there were names
/// may share a cluster with plain servers. It shows itself only by asking the store when it is asked for its position.
pub(super) fn by_default(ask_for_position: impl FnOnce()) -> &'static str {
    WAS_STORE_ASKED.set(false);
    ask_for_position();
    if WAS_STORE_ASKED.get() { UNKNOWN } else { UNNAMED }
}

/// To be called whenever the key-value store is asked for its position.
pub(super) fn note_store_was_asked() {
    WAS_STORE_ASKED.set(true);
}
