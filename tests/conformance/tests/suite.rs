//! Tests of the suite itself: wrong drivers, scenarios and lists must fail. Also runs it through load balancers.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a failed step ends the test")]

use std::collections::BTreeMap;
use std::path::Path;

use d_engine_conformance::driver::Drivers;
use d_engine_conformance::languages::{self, Language};
use d_engine_conformance::scenario::{self, Scenario};
use d_engine_conformance::suite::{Candidate, check_candidates};
use d_engine_tests::cluster::balancer::BalancerKind;

fn here(path: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn rust() -> Language {
    languages::read(&here("languages.yaml")).unwrap().remove("rust").unwrap()
}

/// The driver of Rust with a flaw, which is also its name in the report.
fn driver(flaw: &str) -> Candidate {
    let command = vec![env!("CARGO_BIN_EXE_d-engine-driver-rust").to_owned(), flaw.to_owned()];
    Candidate { language: Language { title: flaw.to_owned(), ..rust() }, command, balancer: None }
}

fn named(names: &[&str]) -> Vec<Scenario> {
    let all = scenario::read_all(&here("spec")).unwrap();
    let found: Vec<_> = all.into_iter().filter(|one| names.iter().any(|name| one.name.starts_with(name))).collect();
    assert!(found.len() >= names.len(), "{names:?}");
    found
}

/// The failures, each with its language.
async fn failures(drivers: &[Candidate], scenarios: &[Scenario]) -> Vec<String> {
    check_candidates(drivers, scenarios, &[]).await.failures()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_drivers_fail_where_they_are_broken() {
    let in_doubt = "without a session, a put that may have been applied";
    let told = "puts and deletes are told in their order";
    let drivers = [driver("none"), driver("retries-writes"), driver("loses-an-event")];
    let failures = failures(&drivers, &named(&[in_doubt, told])).await;
    let failed = |flaw: &str, scenario: &str| {
        let of = |failure: &&String| failure.starts_with(flaw) && failure.contains(scenario);
        failures.iter().filter(of).count()
    };
    assert_eq!((failed("retries-writes", in_doubt), failed("loses-an-event", told)), (2, 1), "{failures:#?}");
    assert_eq!(failures.len(), 3, "{failures:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_driver_that_hides_a_loss_fails() {
    let scenarios = named(&["closing the client loses", "deleting the holder's key loses"]);
    let failures = failures(&[driver("hides-a-loss")], &scenarios).await;
    assert_eq!(
        failures.iter().filter(|one| one.contains(".error is missing")).count(),
        scenarios.len(),
        "{failures:#?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_scenarios_fail() {
    let text = std::fs::read_to_string(here("tests/wrong/expectations.yaml")).unwrap();
    let wrong = scenario::read("errors", &text).unwrap();
    let failures = failures(&[driver("none")], &wrong).await;
    for scenario in &wrong {
        assert!(failures.iter().any(|one| one.contains(&scenario.name)), "{} passed: {failures:#?}", scenario.name);
    }
}

async fn watches_leases_and_locks_pass_through(balancer: BalancerKind) {
    let mut scenarios = scenario::read_all(&here("spec")).unwrap();
    scenarios.retain(|scenario| ["watch", "lease", "holds", "semaphore"].contains(&scenario.family.as_str()));
    let failures = failures(&[Candidate { balancer: Some(balancer), ..driver("none") }], &scenarios).await;
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn watches_leases_and_locks_pass_through_haproxy() {
    watches_leases_and_locks_pass_through(BalancerKind::Haproxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn watches_leases_and_locks_pass_through_nginx() {
    watches_leases_and_locks_pass_through(BalancerKind::Nginx).await;
}

#[tokio::test]
async fn a_gap_that_is_not_listed_or_listed_in_vain_is_seen() {
    let drivers = &Drivers::new(driver("none").command);
    rust().check(drivers).await.unwrap();
    let unlisted = Language { cannot: BTreeMap::new(), ..rust() };
    unlisted.check(drivers).await.unwrap_err();
    let mut in_vain = rust();
    in_vain.cannot.insert("lease_id".to_owned(), "it can".to_owned());
    in_vain.check(drivers).await.unwrap_err();
}

#[test]
fn malformed_scenarios_are_refused() {
    let read = |text: &str| scenario::read("kv", text);
    let steps = |steps: &str| read(&format!("schema: 1\nscenarios: [{{name: a, steps: [{steps}]}}]"));
    assert_eq!(steps("{get: {key: a}}").unwrap().len(), 1);
    for wrong in [
        "{get: {kye: a}}",
        "{get: {key: a}, givse: {}}",
        "{get: {key: a}, put: {key: a}}",
        "{gte: {key: a}}",
        "{cut: {what: all}}",
        "{fault: {at: received/Get}}",
        "{gives: {}}",
        "{get: {key: $it}, for: []}",
    ] {
        steps(wrong).unwrap_err();
    }
    for wrong in [
        "schema: 2\nscenarios: []",
        "scenarios: []",
        "schema: 1\nscenarios: []\nfamily: kv",
        "schema: 1\nscenarios: [{name: a, steps: [], end: {}}]",
        "schema: 1\nscenarios: [{name: a, steps: []}, {name: a, steps: []}]",
    ] {
        read(wrong).unwrap_err();
    }
}
