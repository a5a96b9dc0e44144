//! Measures the Rust client as the programs in `bench/languages` measure the others: `calls put|get IN_FLIGHT SECONDS`,
//! against `D_ENGINE_ENDPOINTS`.
#![allow(clippy::expect_used, reason = "a failed step ends the measurement")]

use std::time::{Duration, Instant};

use d_engine_bridge::Core;
use d_engine_bridge::messages::ClientOptions;
use d_engine_client::Consistency;

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let number = |at: usize| arguments.get(at).and_then(|text| text.parse().ok()).expect("put|get IN_FLIGHT SECONDS");
    let (puts, in_flight, seconds) = (arguments.get(1).is_some_and(|what| what == "put"), number(2), number(3));
    let core = ClientOptions::default().open().expect("a client");
    let client = core.client();
    let measured = core.io_thread().run(async {
        client.put("calls/0", [7; 100]).await.expect("a put");
        let (begun, cpu) = (Instant::now(), cpu_seconds());
        let until = begun + Duration::from_secs(seconds);
        let callers: Vec<_> = (0..in_flight)
            .map(|caller| {
                let client = client.clone();
                tokio::spawn(async move {
                    let key = format!("calls/{caller}");
                    let mut calls = 0;
                    while Instant::now() < until {
                        if puts {
                            client.put(&key, [7; 100]).await.expect("a put");
                        } else {
                            client.get(&key).consistency(Consistency::Linearizable).await.expect("a get");
                        }
                        calls += 1;
                    }
                    calls
                })
            })
            .collect();
        let mut calls = 0;
        for caller in callers {
            calls += caller.await.expect("a caller");
        }
        (f64::from(calls), begun.elapsed().as_secs_f64(), cpu_seconds() - cpu)
    });
    let (calls, elapsed, cpu) = measured.expect("a runtime");
    println!("{:.0} calls/s, {:.2} us CPU a call", calls / elapsed, cpu / calls * 1e6);
}

/// CPU time that this process has used.
fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::try_from(time).unwrap_or_default().as_secs_f64()
}
