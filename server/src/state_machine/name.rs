//! The [names](super::StateMachine::state_machine_name) by which members tell whether they run the same state machine.

use std::cell::Cell;

/// The name of the key-value store.
pub(crate) const KEY_VALUE: &str = "d-engine-kv";
/// The name of a state machine that does not choose one.
const UNNAMED: &str = "custom";
/// The name that releases up to 0.4.0 report.
const UNKNOWN: &str = "";

thread_local! {
    static STORE_WAS_CALLED: Cell<bool> = const { Cell::new(false) };
}

/// Whether state machines with these names may share a log and snapshots. An application may introduce its name in a
/// rolling upgrade.
pub(crate) fn are_compatible(ours: &str, theirs: &str) -> bool {
    let names = [ours, theirs];
    ours == theirs || names.contains(&UNKNOWN) || (names.contains(&UNNAMED) && !names.contains(&KEY_VALUE))
}

/// Whether the name is [`KEY_VALUE`], [`UNNAMED`] or [`UNKNOWN`].
pub(super) const fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.eq_ignore_ascii_case(UNNAMED) || name.eq_ignore_ascii_case(KEY_VALUE)
}

/// Whether the key-value store cannot use the data of the state machine with this name.
pub(crate) fn is_custom(name: &str) -> bool {
    !are_compatible(KEY_VALUE, name)
}

/// The name of a state machine that does not set one. A wrapper of the key-value store that predates names may share a
/// cluster with plain servers, so it gets [`UNKNOWN`]. The only way to detect such a wrapper is that its `applied`
/// method, which `call_applied` calls, delegates to the store.
pub(super) fn default_name(call_applied: impl FnOnce()) -> &'static str {
    STORE_WAS_CALLED.set(false);
    call_applied();
    if STORE_WAS_CALLED.get() { UNKNOWN } else { UNNAMED }
}

/// Must be called from the `applied` method of the key-value store; see [`default_name`].
pub(super) fn record_store_call() {
    STORE_WAS_CALLED.set(true);
}
