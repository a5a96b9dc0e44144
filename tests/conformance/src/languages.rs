//! The languages, and what each cannot do at all: `languages.yaml`.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde_json::json;

use crate::driver::Drivers;
use crate::scenario::{SCHEMA, Scenario};

/// What a driver may be unable to do.
pub const ABILITIES: [&str; 13] = [
    "cancel",
    "fork",
    "history",
    "jobs",
    "lead",
    "lease_id",
    "namespace",
    "readiness",
    "secrets",
    "stop",
    "update_key",
    "without_session",
    "write_if",
];

/// An entry of the list.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Language {
    /// Its name in the report.
    pub title: String,
    /// Whether it is the Rust driver with an [embedded engine](crate::embedded).
    #[serde(default)]
    pub embedded: bool,
    /// What it cannot do, and why.
    #[serde(default)]
    pub cannot: BTreeMap<String, String>,
}

impl Language {
    /// Whether it can run this scenario.
    #[must_use]
    pub fn can(&self, scenario: &Scenario) -> bool {
        if self.embedded && !crate::embedded::applies(scenario) {
            return false;
        }
        scenario.steps.iter().filter_map(|step| step.act.needs()).all(|ability| !self.cannot.contains_key(ability))
    }

    /// The scenario with the responses that are expected of this language.
    #[must_use]
    pub fn adapt(&self, scenario: &Scenario) -> Scenario {
        let mut scenario = scenario.clone();
        if !self.cannot.contains_key("stop") {
            for step in &mut scenario.steps {
                step.gives = step.gives_if_stopped.take().or(step.gives.take());
            }
        }
        scenario
    }

    /// Compares the list with what the driver reports about itself, so that neither hides a gap.
    ///
    /// # Errors
    /// Where they differ.
    pub async fn check(&self, drivers: &Drivers) -> Result<(), String> {
        let mut driver = drivers.take()?;
        let hello = driver.say("hello", "", 0, &json!({}))?.answer().await?;
        drivers.give_back(driver);
        if hello["schema"] != json!(SCHEMA) {
            return Err(format!("the driver speaks another version: {hello}"));
        }
        let able = |ability: &str| hello["can"].as_array().is_some_and(|can| can.contains(&json!(ability)));
        match ABILITIES.iter().find(|ability| able(ability) == self.cannot.contains_key(**ability)) {
            Some(differs) => Err(format!("{differs}: the driver and languages.yaml do not say the same")),
            None => Ok(()),
        }
    }
}

/// Reads the list.
///
/// # Errors
/// What is wrong with it.
pub fn read(file: &Path) -> Result<BTreeMap<String, Language>, String> {
    let text = std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let languages: BTreeMap<String, Language> =
        serde_saphyr::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))?;
    let unknown = languages.values().flat_map(|language| language.cannot.keys());
    match unknown.into_iter().find(|ability| !ABILITIES.contains(&&***ability)) {
        Some(unknown) => Err(format!("{}: no ability is called {unknown}", file.display())),
        None => Ok(languages),
    }
}
