//! The source of randomness in tests. It is a crate of its own so that unit tests can use it without the harness.

/// The seed that the environment variable `SEED` gives, or a random one; printed, so that a run can be repeated.
///
/// # Panics
/// When `SEED` is no number.
#[must_use]
#[expect(clippy::expect_used, reason = "a wrong seed ends the test")]
pub fn seed() -> u64 {
    let given = std::env::var("SEED").ok().map(|seed| seed.parse().expect("SEED is a number"));
    let seed = given.unwrap_or_else(|| fastrand::u64(..1_000_000));
    println!("seed {seed}: `SEED={seed}` gives this one again");
    seed
}
