//! The workers' side of the protocol in `bench/languages/README.md`. A worker is also its library's start program, if
//! its first argument is `start`.

use std::hint::black_box;
use std::io;
use std::time::{Duration, Instant};

use futures_util::future::{LocalBoxFuture, try_join_all};

/// Any error ends the worker.
pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The TTL of a lease that a step revokes.
pub const SHORT_TTL: Duration = Duration::from_secs(10);
/// The TTL of a lease that lasts for a whole measurement.
pub const LONG_TTL: Duration = Duration::from_secs(60);

/// A line from the benchmark.
#[derive(Clone, Debug)]
pub struct Request {
    /// The feature to measure.
    pub feature: String,
    /// A key, a prefix or a name.
    pub key: String,
    /// The number of keys, events, versions or permits.
    pub count: usize,
    /// The size of a value.
    pub bytes: usize,
    /// The revision at which a watch starts, or for which a cache waits.
    pub revision: u64,
    callers: usize,
    clients: usize,
    duration: Duration,
}

impl Request {
    fn parse(line: &str) -> Result<Self> {
        let [feature, key, count, bytes, revision, callers, clients, seconds] =
            Vec::from_iter(line.split_whitespace())[..]
        else {
            return Err(format!("invalid request: {line}").into());
        };
        Ok(Self {
            feature: feature.to_owned(),
            key: key.to_owned(),
            count: count.parse()?,
            bytes: bytes.parse()?,
            revision: revision.parse()?,
            callers: callers.parse()?,
            clients: clients.parse()?,
            duration: Duration::try_from_secs_f64(seconds.parse()?)?,
        })
    }

    /// Returns the key with that number below the prefix.
    pub fn child(&self, number: usize) -> String {
        format!("{}{number:07}", self.key)
    }

    /// Returns the keys below the prefix, in a scattered order.
    pub fn keys(&self) -> Vec<String> {
        (0..self.count).map(|i| self.child(i * 7919 % self.count)).collect()
    }

    /// Visits each item, and fails unless there are as many as the request says.
    pub fn expect_all(&self, items: impl IntoIterator) -> Result {
        self.expect_count(items.into_iter().fold(0, |count, item| {
            black_box(item);
            count + 1
        }))
    }

    /// Fails unless a step has found as many items as the request says.
    pub fn expect_count(&self, found: usize) -> Result {
        if found == self.count { Ok(()) } else { Err(format!("{self:?} found {found}").into()) }
    }
}

/// Repeats its step until the given time and at least once, and returns the number of steps.
pub type Caller = Box<dyn FnOnce(Instant) -> LocalBoxFuture<'static, Result<u64>>>;

/// Returns the caller that repeats a step.
pub fn repeat<T>(mut step: impl AsyncFnMut() -> Result<T> + 'static) -> Caller {
    Box::new(|end| {
        Box::pin(async move {
            let mut count = 0;
            while count == 0 || Instant::now() < end {
                black_box(step().await?);
                count += 1;
            }
            Ok(count)
        })
    })
}

/// Serves requests until the input ends. `prepare` returns `None` if the library lacks the feature.
pub async fn serve<Client: Clone>(
    connect: impl AsyncFn() -> Result<Client>,
    prepare: impl AsyncFn(Client, Request, usize) -> Result<Option<Caller>>,
) -> Result {
    let (mut lines, mut clients) = (io::stdin().lines(), Vec::new());
    while let Some(line) = lines.next() {
        let request = Request::parse(&line?)?;
        while clients.len() < request.clients {
            clients.push(connect().await?);
        }
        let mut callers = Vec::new();
        for number in 0..request.callers {
            callers.extend(prepare(clients[number % request.clients].clone(), request.clone(), number).await?);
        }
        if callers.is_empty() {
            println!("unsupported");
            continue;
        }
        println!("ready");
        lines.next().transpose()?;
        let began = Instant::now();
        let counts = try_join_all(callers.into_iter().map(|caller| caller(began + request.duration))).await?;
        println!("{} {}", counts.iter().sum::<u64>(), began.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Ends a start program: reports its first response, and waits for a line or the end of the input.
pub fn report_start() -> Result {
    println!("ready");
    io::stdin().lines().next().transpose()?;
    Ok(())
}
