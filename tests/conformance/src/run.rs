//! Runs one scenario with one driver, and checks its answers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use d_engine_client::{KeyRange, KeyValue};
use d_engine_tests::wait;
use serde_json::{Map, Value, json};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::differential::{Comparable, Program};
use crate::driver::{Driver, Drivers, Pending};
use crate::expect::{Kept, compare, resolve, short};
use crate::operations::has_interval;
use crate::scenario::{Act, Open, Scenario, Span, Step, Storm};
use crate::stage::Stage;
use crate::text;

/// Exclusive or shared access to the stage.
enum Hold<'a> {
    Alone(RwLockWriteGuard<'a, Stage>),
    Shared(RwLockReadGuard<'a, Stage>),
}

impl Hold<'_> {
    fn get(&self) -> &Stage {
        match self {
            Self::Alone(stage) => stage,
            Self::Shared(stage) => stage,
        }
    }

    fn alone(&mut self) -> Result<&mut Stage, String> {
        match self {
            Self::Alone(stage) => Ok(stage),
            Self::Shared(_) => Err("others are on the stage".to_owned()),
        }
    }
}

struct Run<'a> {
    driver: Driver,
    hold: Hold<'a>,
    /// The prefix of all keys and names of the scenario.
    prefix: String,
    kept: Kept,
    /// What the changes of the cache have added up to so far.
    replayed: BTreeMap<String, String>,
    begun: HashMap<String, Pending>,
    /// The clients that are open.
    opened: BTreeSet<String>,
    /// Whether the driver has forked or ended, so that it cannot serve another scenario.
    spent: bool,
    /// Whether a child of the driver answers, while its parent waits for it.
    forked: bool,
    ended: bool,
}

/// Runs a scenario; `number` is unique on this stage.
///
/// # Errors
/// The first failed expectation.
pub async fn run(scenario: &Scenario, drivers: &Drivers, stage: &RwLock<Stage>, number: usize) -> Result<(), String> {
    let prefix = format!("{number}/");
    if !disturbs(scenario) {
        return perform(scenario, drivers, Hold::Shared(stage.read().await), &prefix).await;
    }
    let mut alone = stage.write().await;
    alone.begin().await;
    let ended = perform(scenario, drivers, Hold::Alone(alone), &prefix).await;
    // A scenario that passes restores the stage itself.
    if ended.is_err() {
        stage.write().await.heal().await;
    }
    ended
}

/// Runs a random program, and returns all answers and the final state.
///
/// # Errors
/// When the driver gives no answer.
pub async fn transcript(
    program: &Program,
    drivers: &Drivers,
    stage: &RwLock<Stage>,
    number: usize,
) -> Result<Vec<Value>, String> {
    let hold = Hold::Alone(stage.write().await);
    let mut run = Run::start(drivers, hold, format!("program {number}/"))?;
    check_answer(&run.open(&Open::default()).await?, None)?;
    let (mut comparable, mut said) = (Comparable::default(), Vec::new());
    for (operation, with) in program {
        let mut with = with.as_object().cloned().unwrap_or_default();
        run.below(operation, &mut with);
        let answer = run.driver.say(operation, "main", 0, &with.into())?.answer().await?;
        said.push(comparable.of(run.above(answer)));
    }
    let (hold, prefix, _) = run.end(drivers).await?;
    let state = hold.get().state(prefix.as_bytes()).await?;
    said.push(comparable.of(held(&state, &prefix).into()));
    Ok(said)
}

/// Whether the scenario would disturb others on the same stage.
#[must_use]
pub fn disturbs(scenario: &Scenario) -> bool {
    // Without a prefix, a deletion may reach the keys of others.
    let deletes = |act: &Act| matches!(act, Act::Call(name, _) if name == "delete_range");
    scenario.steps.iter().any(|step| step.act.disturbs() || scenario.bare && deletes(&step.act))
}

async fn perform(scenario: &Scenario, drivers: &Drivers, hold: Hold<'_>, prefix: &str) -> Result<(), String> {
    let prefix = if scenario.bare { String::new() } else { prefix.to_owned() };
    let mut run = Run::start(drivers, hold, prefix)?;
    if !matches!(scenario.steps.first(), Some(Step { act: Act::Open(_), .. })) {
        run.open(&Open::default()).await.and_then(|answer| check_answer(&answer, None))?;
    }
    for (index, step) in scenario.steps.iter().enumerate() {
        let begun = Instant::now();
        while let Err(wrong) = run.step(step).await {
            if !step.eventually || begun.elapsed() >= wait::TIMEOUT {
                return Err(format!("step {}: {wrong}", index + 1));
            }
            wait::pass(Duration::from_millis(20)).await;
        }
    }
    if let Some(name) = run.begun.keys().next().filter(|_| !run.ended) {
        return Err(format!("{name} was begun and never awaited"));
    }
    let (mut hold, prefix, kept) = run.end(drivers).await?;
    if let Ok(alone) = hold.alone() {
        alone.cut();
        alone.heal().await;
    }
    match &scenario.ends {
        None => Ok(()),
        Some(ends) => is_at_end(
            &resolve(&Value::Object(ends.clone()), &kept)?,
            &hold.get().state(prefix.as_bytes()).await?,
            &prefix,
        ),
    }
}

/// Compares an answer with the expectation of a step.
fn check_answer(answer: &Value, gives: Option<&Value>) -> Result<(), String> {
    if let Some(line) = answer.get("malformed") {
        return Err(format!("the driver says what nobody understands: {line}"));
    }
    if answer["error"]["message"].as_str() == Some("") {
        return Err(format!("an error without a message: {answer}"));
    }
    match gives {
        None if answer.get("error").is_some() => Err(short(answer)),
        None => Ok(()),
        Some(gives) => compare(gives, answer).map_err(|wrong| format!("{wrong}: {}", short(answer))),
    }
}

impl<'a> Run<'a> {
    fn start(drivers: &Drivers, hold: Hold<'a>, prefix: String) -> Result<Self, String> {
        let driver = drivers.take()?;
        let (kept, begun, opened) = (Kept::new(), HashMap::new(), BTreeSet::new());
        Ok(Self {
            driver,
            hold,
            prefix,
            kept,
            replayed: BTreeMap::new(),
            begun,
            opened,
            spent: false,
            forked: false,
            ended: false,
        })
    }

    /// Closes every client, because a request still in flight must not arrive after the keys were read. Then passes the
    /// driver on.
    async fn end(mut self, drivers: &Drivers) -> Result<(Hold<'a>, String, Kept), String> {
        if !self.spent {
            for client in std::mem::take(&mut self.opened) {
                self.driver.say("close", &client, 0, &json!({ "within_ms": 0 }))?.answer().await?;
            }
            drivers.give_back(self.driver);
        }
        Ok((self.hold, self.prefix, self.kept))
    }

    async fn open(&mut self, open: &Open) -> Result<Value, String> {
        let client = if open.client.is_empty() { "main" } else { &open.client };
        let answer = self.driver.say("open", client, 0, &self.hold.get().opening(open)?)?.answer().await?;
        if answer.get("error").is_none() {
            self.opened.insert(client.to_owned());
        }
        Ok(answer)
    }

    async fn step(&mut self, step: &Step) -> Result<(), String> {
        let gives = step.gives.as_ref().map(|gives| resolve(gives, &self.kept)).transpose()?;
        let answer = match &step.act {
            Act::Call(operation, with) => {
                let Value::Object(mut with) = resolve(&Value::Object(with.clone()), &self.kept)? else {
                    return Err("arguments stay arguments".to_owned());
                };
                self.below(operation, &mut with);
                let pending = self.driver.say(operation, &step.client, step.timeout_ms, &with.into())?;
                if let Some(name) = &step.begin {
                    self.begun.insert(name.clone(), pending);
                    return Ok(());
                }
                pending.answer().await?
            }
            Act::Await(name) => {
                self.begun.remove(name).ok_or_else(|| format!("{name} was not begun"))?.answer().await?
            }
            Act::Cancel(name) => {
                let id = self.begun.get(name).ok_or_else(|| format!("{name} was not begun"))?.id;
                self.driver.say("cancel", &step.client, 0, &json!({ "id": id }))?.answer().await?
            }
            Act::Events(name) => self.events(name, &step.client, gives.as_ref()).await?,
            Act::Converges(keys) => return self.converges(keys, &step.client).await,
            Act::Open(open) => self.open(open).await?,
            Act::Close(ms) => {
                let with = ms.map_or_else(|| json!({}), |ms| json!({ "within_ms": ms }));
                let pending = self.driver.say("close", &step.client, 0, &with)?;
                if let Some(name) = &step.begin {
                    self.begun.insert(name.clone(), pending);
                    return Ok(());
                }
                pending.answer().await?
            }
            Act::CloseNamespace(namespace) => {
                self.driver.say("close", &step.client, 0, &json!({ "namespace": namespace }))?.answer().await?
            }
            Act::CloseInside(handle) => {
                let with = json!({ "within_ms": 600_000, "inside": resolve(handle, &self.kept)? });
                self.driver.say("close", &step.client, 0, &with)?.answer().await?
            }
            Act::Warned(texts) => return self.warned(texts).await,
            Act::NotWarned(texts) => {
                let log = self.driver.log();
                let line = log.iter().find(|line| self.in_log(texts).any(|text| line.contains(&text)));
                return line.map_or(Ok(()), |line| Err(format!("the client logged: {line}")));
            }
            Act::Idle(ms) => self.driver.say("idle", &step.client, 0, &json!({ "ms": ms }))?.answer().await?,
            Act::Fork(_) => {
                (self.forked, self.spent) = (true, true);
                self.driver.say("fork", &step.client, 0, &json!({}))?.answer().await?
            }
            Act::Exit(_) => self.exit().await?,
            stage => return self.on_stage(stage).await,
        };
        let answer = self.above(answer);
        check_answer(&answer, gives.as_ref())?;
        if let Some(name) = &step.keep {
            self.kept.insert(name.clone(), answer);
        }
        Ok(())
    }

    /// The texts as they appear in the log, which quotes keys.
    fn in_log(&self, texts: &[String]) -> impl Iterator<Item = String> {
        texts.iter().map(|text| text.replace("<prefix>", &format!("\"{}", self.prefix)))
    }

    async fn warned(&self, texts: &[String]) -> Result<(), String> {
        let texts: Vec<_> = self.in_log(texts).collect();
        let begun = Instant::now();
        while !self.driver.log().iter().any(|line| texts.iter().all(|text| line.contains(text))) {
            if begun.elapsed() >= wait::TIMEOUT {
                return Err(format!("no warning has {texts:?}: {:?}", self.driver.log()));
            }
            wait::pass(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn exit(&mut self) -> Result<Value, String> {
        if std::mem::take(&mut self.forked) {
            let parent = self.driver.expect_answer(0);
            let _ = self.driver.say("exit", "", 0, &json!({}))?;
            return parent.answer().await;
        }
        let _ = self.driver.say("exit", "", 0, &json!({}))?;
        (self.ended, self.spent) = (true, true);
        let status = self.driver.ended().await?;
        if status.success() { Ok(json!({})) } else { Err(format!("the driver ended with {status}")) }
    }

    /// Reads as many events from a watch as are expected, or its error.
    async fn events(&mut self, watch: &str, client: &str, gives: Option<&Value>) -> Result<Value, String> {
        let handle = &self.kept.get(watch).ok_or_else(|| format!("no watch is kept as {watch}"))?["handle"];
        let with = json!({ "handle": handle });
        let listed = gives.and_then(|gives| gives["events"].as_array());
        let expected = listed
            .map(|events| events.len() as u64)
            .or(gives.and_then(|gives| gives["count"].as_u64()))
            .unwrap_or(u64::MAX);
        let (mut events, mut before) = (Vec::new(), 0);
        loop {
            let update = self.driver.say("next", client, 0, &with)?.answer().await?;
            let (Some(revision), Some(more)) = (update["revision"].as_u64(), update["events"].as_array()) else {
                return Ok(update);
            };
            for event in more {
                let at = event["kv"]["mod_revision"].as_u64().unwrap_or_default();
                if at < before || at > revision {
                    return Err(format!(
                        "the order of revisions: {at} came after {before}, in an update to {revision}"
                    ));
                }
                before = at;
            }
            events.extend(more.iter().cloned());
            // Compare at once: if an event was lost, the last one never arrives.
            for (expected, event) in listed.into_iter().flatten().zip(&events) {
                compare(expected, &self.above(event.clone()))?;
            }
            if events.len() as u64 >= expected {
                return Ok(json!({ "revision": revision, "count": events.len(), "events": events }));
            }
        }
    }

    async fn converges(&mut self, expected: &BTreeMap<String, String>, client: &str) -> Result<(), String> {
        let (changes, cache) = (json!({ "handle": "$changes.handle" }), json!({ "handle": "$cache.handle" }));
        let (changes, cache) = (resolve(&changes, &self.kept)?, resolve(&cache, &self.kept)?);
        let pair = |kv: &Value| {
            <(_, _)>::from(["key", "value"].map(|field| kv[field].as_str().unwrap_or_default().to_owned()))
        };
        let begun = Instant::now();
        while begun.elapsed() < wait::TIMEOUT {
            // A cache that differs from its changes so far has more of them.
            if self.replayed == *expected {
                let cached = self.driver.say("cached", client, 0, &cache)?.answer().await?;
                check_answer(&cached, None)?;
                if self.above(cached)["kvs"].as_array().into_iter().flatten().map(pair).eq(expected.clone()) {
                    return Ok(());
                }
            }
            let update = self.driver.say("next", client, 0, &changes)?.answer().await;
            let update =
                self.above(update.map_err(|error| format!("{error}; the changes add up to {:?}", self.replayed))?);
            check_answer(&update, None)?;
            for event in update["events"].as_array().into_iter().flatten() {
                let (key, value) = pair(&event["kv"]);
                if event["kind"] == "put" {
                    self.replayed.insert(key, value);
                } else if self.replayed.remove(&key).is_none() {
                    return Err(format!("the cache reports the deletion of {key}, which it did not have"));
                }
            }
        }
        Err(format!("the changes of the cache add up to {:?}", self.replayed))
    }

    async fn stored(&self, expected: &BTreeMap<String, String>) -> Result<(), String> {
        let (client, begun) = (self.hold.get().unproxied_client()?, Instant::now());
        loop {
            let found = client.range(KeyRange::prefix(&self.prefix)).all().await.map_err(|error| error.to_string())?;
            match is_at_end(&json!(expected), &found, &self.prefix) {
                Err(_) if begun.elapsed() < wait::TIMEOUT => wait::pass(Duration::from_millis(100)).await,
                result => return result,
            }
        }
    }

    async fn on_stage(&mut self, act: &Act) -> Result<(), String> {
        let prefix = self.prefix.clone();
        match act {
            Act::Write(keys) => {
                let pair = |(key, value): (&String, &String)| Ok((bytes(&format!("{prefix}{key}"))?, bytes(value)?));
                self.hold.get().write(keys.iter().map(pair).collect::<Result<_, String>>()?).await?;
            }
            Act::Fault(fault) => self.hold.alone()?.fault(fault).await,
            Act::ProxyFault(mishap) => {
                self.hold.alone()?.mishap(mishap, &format!("{prefix}{}", mishap.about)).await?;
            }
            Act::Cut(_) => self.hold.alone()?.cut(),
            Act::Unreachable(unreachable) => self.hold.alone()?.unreachable(unreachable).await,
            Act::Depose(_) => self.hold.alone()?.depose().await,
            Act::KillLeader(_) => self.hold.alone()?.kill_leader().await,
            Act::StartAll(_) => self.hold.alone()?.start_all().await,
            Act::Deny(_) => self.hold.alone()?.deny().await?,
            Act::Permit(_) => self.hold.alone()?.permit().await?,
            Act::Stored(keys) => self.stored(keys).await?,
            Act::BackUp(_) => self.hold.alone()?.back_up().await?,
            Act::Restore(_) => self.hold.alone()?.restore().await?,
            Act::KeepHistory(below) => self.hold.get().keep_history(bytes(&format!("{prefix}{below}"))?).await?,
            Act::Compact(revision) => {
                let revision = resolve(revision, &self.kept)?;
                let revision = revision.as_u64().ok_or_else(|| format!("{revision} is no revision"))?;
                self.hold.alone()?.compact(revision).await?;
            }
            Act::Arrived(methods) => {
                for (method, expected) in methods {
                    let least = expected.trim_end_matches('+').parse().map_err(|_| format!("{expected}: no number"))?;
                    let arrived = self.hold.alone()?.arrived(method, least).await;
                    if arrived > least && !expected.ends_with('+') {
                        return Err(format!("{arrived} calls of {method} came to the nodes, not {expected}"));
                    }
                }
            }
            Act::Pass(ms) => wait::pass(Duration::from_millis(*ms)).await,
            Act::Storm(storm) => self.storm(*storm).await?,
            Act::PutInSpan(span) => self.put_in_span(*span).await?,
            other => return Err(format!("{other:?} is done by the driver")),
        }
        Ok(())
    }

    async fn put_in_span(&mut self, span: Span) -> Result<(), String> {
        // ASCII, because proxies look for text.
        const TRACE_ID: &str = "conformancetrace";
        const SPAN_ID: &str = "one span";
        const TRACEPARENT: &str = "00-636f6e666f726d616e63657472616365-6f6e65207370616e";
        // The encoded `TraceContext`: field 3 of an operation, with its length. Flags of 0 are left out.
        let ids = format!("\x0a\x10{TRACE_ID}\x12\x08{SPAN_ID}");
        let mut with = json!({ "key": format!("{}traced", self.prefix), "value": "" });
        let (flags, encoded) = match span {
            Span::Sampled => (Some("01"), format!("\x1a\x1e{ids}\x18\x01")),
            Span::Unsampled => (Some("00"), format!("\x1a\x1c{ids}")),
            Span::None => (None, TRACE_ID.to_owned()),
        };
        if let Some(flags) = flags {
            with["traceparent"] = format!("{TRACEPARENT}-{flags}").into();
        }
        let driver = &mut self.driver;
        let put = async { driver.say("put", "main", 0, &with)?.answer().await };
        let (seen, answer) = self.hold.get().sees(&encoded, put).await;
        check_answer(&answer?, None)?;
        match (seen, span) {
            (true, Span::None) => Err("the request carried the span of an earlier one".to_owned()),
            (false, Span::Sampled | Span::Unsampled) => Err("the request did not carry its span".to_owned()),
            _ => Ok(()),
        }
    }

    async fn storm(&mut self, storm: Storm) -> Result<(), String> {
        let value = "v".repeat(storm.value_bytes);
        let keys: Vec<String> = (0..storm.puts).map(|put| format!("{}storm/{put:05}", self.prefix)).collect();
        let mut pending = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            if storm.kill_leader && index == keys.len() / 2 {
                self.hold.alone()?.kill_leader().await;
            }
            pending.push(self.driver.say("put", "main", 0, &json!({ "key": key, "value": value }))?);
        }
        let mut answers = Vec::new();
        for pending in pending {
            answers.push(pending.answer().await?);
        }
        let found = self.hold.get().state(format!("{}storm/", self.prefix).as_bytes()).await?;
        let found: BTreeMap<String, KeyValue> = found.into_iter().map(|kv| (text::encode(&kv.key), kv)).collect();
        for (key, answer) in keys.iter().zip(answers) {
            let kv = found.get(key);
            let right = match answer["error"]["outcome"].as_str() {
                None => kv.is_some_and(|kv| Some(kv.mod_revision.get()) == answer["revision"].as_u64()),
                Some("NotApplied") => kv.is_none(),
                Some("Unknown") => true,
                Some(_) => kv.is_some(),
            };
            if !right || kv.is_some_and(|kv| kv.version != 1) {
                return Err(format!("{key}: {} was answered, and there is {kv:?}", short(&answer)));
            }
        }
        Ok(())
    }

    /// Adds the scenario's prefix to keys and names.
    fn below(&self, operation: &str, with: &mut Map<String, Value>) {
        let prefix = &self.prefix;
        for name in ["key", "name", "prefix"] {
            if let Some(Value::String(text)) = with.get_mut(name) {
                text.insert_str(0, prefix);
            }
        }
        for key in with.get_mut("keys").and_then(Value::as_array_mut).into_iter().flatten() {
            *key = format!("{prefix}{}", key.as_str().unwrap_or_default()).into();
        }
        if has_interval(operation) && !with.contains_key("prefix") && !with.contains_key("all") {
            let given = |name| with.get(name).and_then(Value::as_str).unwrap_or_default();
            let (start, end) = (format!("{prefix}{}", given("start")), given("end"));
            let end = match (prefix.strip_suffix('/'), end) {
                // The end of the prefix: `0` follows `/`.
                (Some(prefix), "") => format!("{prefix}0"),
                _ => format!("{prefix}{end}"),
            };
            with.insert("start".to_owned(), start.into());
            with.insert("end".to_owned(), end.into());
        }
        for compare in with.get_mut("compare").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(compare) = compare.as_object_mut() {
                self.below("compare", compare);
            }
        }
        for branch in ["then", "otherwise"] {
            for inner in with.get_mut(branch).and_then(Value::as_array_mut).into_iter().flatten() {
                for (operation, with) in inner.as_object_mut().into_iter().flatten() {
                    if let Some(with) = with.as_object_mut() {
                        self.below(operation, with);
                    }
                }
            }
        }
    }

    /// Removes the prefix from the keys of an answer.
    fn above(&self, answer: Value) -> Value {
        let strip = |value: Value| match &value {
            Value::String(key) => key.strip_prefix(&self.prefix).map_or_else(|| value.clone(), Value::from),
            _ => value,
        };
        match answer {
            Value::Array(values) => values.into_iter().map(|value| self.above(value)).collect(),
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| match (&*name, value) {
                    ("key", key) => (name, strip(key)),
                    ("keys", Value::Array(keys)) => (name, keys.into_iter().map(strip).collect()),
                    (_, value) => (name, self.above(value)),
                });
                Value::Object(fields.collect())
            }
            other => other,
        }
    }
}

fn bytes(text: &str) -> Result<Vec<u8>, String> {
    text::decode(text).ok_or_else(|| format!("{text:?} has a character beyond U+00FF"))
}

/// The keys and values that exist.
fn held(found: &[KeyValue], prefix: &str) -> Map<String, Value> {
    let held = found.iter().map(|kv| {
        let key = text::encode(&kv.key);
        let held = json!({
            "value": text::encode(&kv.value),
            "version": kv.version,
            "create_revision": kv.create_revision.get(),
            "mod_revision": kv.mod_revision.get(),
            "lease": kv.lease.map_or(0, |lease| lease.get()),
        });
        (key.strip_prefix(prefix).unwrap_or(&key).to_owned(), held)
    });
    held.collect()
}

/// Compares the final state with the expected one: exactly these keys, each with the given value or properties.
fn is_at_end(ends: &Value, found: &[KeyValue], prefix: &str) -> Result<(), String> {
    let found = held(found, prefix);
    let expected = ends.as_object().into_iter().flatten().map(|(key, held)| match held {
        Value::String(value) => (key.clone(), json!({ "value": value })),
        held => (key.clone(), held.clone()),
    });
    let expected: Map<String, Value> = expected.collect();
    if !expected.keys().eq(found.keys()) {
        return Err(format!("at the end there are the keys {:?}", found.keys().collect::<Vec<_>>()));
    }
    compare(&expected.into(), &found.into()).map_err(|wrong| format!("at the end {wrong}"))
}
