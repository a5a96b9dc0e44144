//! The source of randomness in tests. It is a crate of its own so that unit tests can use it without the harness.

/// The seed that the environment variable `SEED` gives, or a random one; printed, so that a run can be repeated.
///
/// # Panics
/// When `SEED` is no number.
#[must_use]
pub fn seed() -> u64 {
    let given = std::env::var("SEED").ok().map(|seed| seed.parse().expect("SEED is a number"));
    let seed = given.unwrap_or_else(|| fastrand::u64(..1_000_000));
    println!("seed {seed}: `SEED={seed}` gives this one again");
    seed
}

/// Whether long tests cover their whole range, and not only a sample.
fn is_exhaustive() -> bool {
    std::env::var_os("EXHAUSTIVE").is_some_and(|value| !value.is_empty())
}

/// `count` of the `cases`, chosen by `seed`, in their original order. All of them if `EXHAUSTIVE` is set.
#[must_use]
pub fn sample<T>(seed: u64, count: usize, cases: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut cases: Vec<T> = cases.into_iter().collect();
    let mut rng = fastrand::Rng::with_seed(seed);
    while cases.len() > count && !is_exhaustive() {
        cases.remove(rng.usize(..cases.len()));
    }
    cases
}

/// The size of a random test, such as its number of rounds: `whole` if `EXHAUSTIVE` is set, and otherwise `sampled`.
#[must_use]
pub fn size<T>(sampled: T, whole: T) -> T {
    if is_exhaustive() { whole } else { sampled }
}
