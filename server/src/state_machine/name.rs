//! Compares [state machine names](super::StateMachine::state_machine_name), by which members tell whether they run the
//! same kind of state machine.

use std::cell::Cell;

pub(crate) const KV_STORE_NAME: &str = "d-engine-kv";
const UNNAMED: &str = "custom";
/// The name in data that was stored without one. It is compatible with every name.
const UNKNOWN: &str = "";

thread_local! {
    static KV_STORE_APPLIED_WAS_CALLED: Cell<bool> = const { Cell::new(false) };
}

/// Whether state machines with these names may share a log and snapshots. An unnamed custom state machine matches any
/// other custom one, so that an application can introduce its name in a rolling upgrade.
pub(crate) fn are_state_machines_compatible(ours: &str, theirs: &str) -> bool {
    let names = [ours, theirs];
    ours == theirs || names.contains(&UNKNOWN) || (names.contains(&UNNAMED) && !names.contains(&KV_STORE_NAME))
}

pub(super) const fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.eq_ignore_ascii_case(UNNAMED) || name.eq_ignore_ascii_case(KV_STORE_NAME)
}

pub(crate) fn is_custom_state_machine(name: &str) -> bool {
    !are_state_machines_compatible(KV_STORE_NAME, name)
}

/// The name of a state machine that does not set one: [`UNNAMED`], or [`UNKNOWN`] if it wraps the key-value store. A
/// wrapper that predates state machine names may share a cluster with servers that run the unwrapped store, so its name
/// must be compatible with theirs.
///
/// `call_applied` calls the state machine's `applied` method. The only way to detect a wrapper is that this call
/// reaches the store.
pub(super) fn default_name(call_applied: impl FnOnce()) -> &'static str {
    KV_STORE_APPLIED_WAS_CALLED.set(false);
    call_applied();
    if KV_STORE_APPLIED_WAS_CALLED.get() { UNKNOWN } else { UNNAMED }
}

/// Must be called from the key-value store's `applied`, for [`default_name`].
pub(super) fn mark_kv_store_applied_called() {
    KV_STORE_APPLIED_WAS_CALLED.set(true);
}
