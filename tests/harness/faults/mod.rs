//! The faults of a cluster: full disks, cut links, lost answers, clocks that jump, and the nemesis that chooses among
//! them.

pub mod disk;
pub mod dns;
pub mod faulty;
pub mod nemesis;
pub mod proxy;
pub mod wall_clock;
