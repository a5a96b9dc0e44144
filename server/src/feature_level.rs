//! Feature levels: the commands that a member must support to apply a cluster's log.
//!
//! A member advertises the latest level that it supports. A command is proposed only if every member supports its
//! level. The cluster's level is the highest one in use: older nodes cannot join, and members cannot be downgraded to a
//! release below it.

/// The properties of one feature level.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FeatureLevelInfo {
    /// The log entry kind for a command of this level. An older member rejects the entry, instead of skipping the
    /// command.
    pub(crate) entry_kind: u8,
    /// The version of the on-disk store format once a command of this level has been applied. An older release fails to
    /// open that store, instead of running as a voter that accepts no log entries.
    pub(crate) store_format: u32,
    /// The first release that supports the level.
    pub(crate) release: &'static str,
    /// The features that the level adds, as a plural noun for error messages.
    pub(crate) name: &'static str,
}

macro_rules! levels {
    ($($level:ident = $number:literal, $entry_kind:literal, $store_format:literal, $release:literal, $name:literal;)+) => {
        /// A set of commands that a release supports. Each level includes all lower levels.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum FeatureLevel { $($level = $number),+ }

        impl FeatureLevel {
            pub(crate) const ALL: &[Self] = &[$(Self::$level),+];

            pub(crate) const fn info(self) -> FeatureLevelInfo {
                match self {$(
                    Self::$level => FeatureLevelInfo {
                        entry_kind: $entry_kind,
                        store_format: $store_format,
                        release: $release,
                        name: $name,
                    },
                )+}
            }
        }
    };
}

// Released rows never change. The columns after the number are the fields of `FeatureLevelInfo`.
levels! {
    Base     = 1, 1, 3, "0.1.0", "keys, leases and sessions";
    Etcd     = 2, 3, 4, "0.2.0", "etcd's transactions and compactions";
    Users    = 3, 4, 5, "0.3.0", "users and roles";
    // No command has this level, so no cluster is at it. The row keeps the numbers of the later levels.
    Bcrypt   = 4, 4, 5, "0.4.0", "standard bcrypt hashes";
    Counters = 5, 5, 6, "0.4.0", "counters";
    History  = 6, 6, 7, "0.9.0", "history rules";
}

impl FeatureLevel {
    /// The highest level that this release supports.
    pub(crate) const LATEST: Self = Self::ALL[Self::ALL.len() - 1];

    /// The level that this node advertises. A simulated node may pose as an older release.
    pub(crate) fn advertised() -> Self {
        #[cfg(simulation)]
        if let Some(number) = crate::work::SIMULATION_HOOKS.get().and_then(|hooks| (hooks.feature_level)()) {
            return Self::ALL.iter().copied().rfind(|level| level.number() <= number).unwrap_or(Self::Base);
        }
        Self::LATEST
    }

    pub(crate) const fn number(self) -> u32 {
        self as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_level_raises_entry_kind_and_store_format() {
        for pair in FeatureLevel::ALL.windows(2).filter(|pair| pair[1] != FeatureLevel::Bcrypt) {
            let (old, new) = (pair[0].info(), pair[1].info());
            assert!(new.entry_kind > old.entry_kind && new.store_format > old.store_format, "{new:?}");
        }
    }

    #[test]
    fn upgrade_documentation_lists_every_level() {
        let page = std::fs::read_to_string("../docs/operating/upgrading.md").unwrap();
        for level in FeatureLevel::ALL {
            let row = format!("| {} | {} | {} |", level.number(), level.info().name, level.info().release);
            assert!(page.contains(&row), "upgrading.md lacks {row}");
        }
    }
}
