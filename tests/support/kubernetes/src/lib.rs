//! A fake of the Kubernetes API, in memory: for the faults that a real one does not make on request, and for answers
//! within microseconds. It rejects what a real one rejects, as far as the controller could send it.

#![allow(clippy::unwrap_used, clippy::panic, clippy::expect_used, reason = "a failed step ends the test")]
#![allow(missing_docs, clippy::new_without_default, reason = "only tests use this crate")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use http::{Method, StatusCode};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};

/// How long a test waits for an event that normally happens at once.
const TIMEOUT: Duration = Duration::from_secs(60);
const PACE: Duration = Duration::from_millis(20);

/// The API, and what is stored in it.
#[derive(Clone, Debug)]
pub struct Fake {
    state: Arc<Mutex<Store>>,
    changed: watch::Sender<u64>,
}

/// A permission, as roles name it: verb, API group, resource.
pub type Right = (String, String, String);

#[derive(Debug, Default)]
struct Store {
    /// By resource, namespace and name.
    objects: BTreeMap<[String; 3], Value>,
    changes: Vec<Change>,
    /// Changes that no watch reports before it is restarted.
    lost: BTreeSet<usize>,
    loses_changes: bool,
    /// This many of the first changes are forgotten: a watch that begins before the last of them is refused.
    forgotten: usize,
    watches_since: u64,
    /// Watches that began before this report nothing more, and do not end.
    silent_before: u64,
    rights: BTreeSet<Right>,
    refusals: VecDeque<(&'static str, &'static str, StatusCode)>,
    holds: Vec<(Matching, Arc<Hold>)>,
    uids: u64,
}

/// A client, a verb and a resource.
type Matching = (&'static str, &'static str, &'static str);

#[derive(Clone, Debug)]
struct Change {
    resource: String,
    before: Option<Value>,
    after: Option<Value>,
}

/// A request that is held up, as if its sender was paused.
#[derive(Debug, Default)]
pub struct Hold {
    arrived: Notify,
    released: Notify,
}

impl Hold {
    /// Waits until the request is there.
    pub async fn arrived(&self) {
        tokio::time::timeout(TIMEOUT, self.arrived.notified()).await.expect("the request comes");
    }

    pub fn release(&self) {
        self.released.notify_one();
    }
}

/// The resource or object that the path of a request names.
struct Target {
    group: String,
    resource: String,
    namespace: Option<String>,
    name: Option<String>,
}

impl Target {
    fn of(path: &str) -> Option<Self> {
        let mut parts = path.trim_matches('/').split('/').map(str::to_owned);
        let group = match parts.next()?.as_str() {
            "api" => String::new(),
            _ => parts.next()?,
        };
        parts.next()?;
        let mut resource = parts.next()?;
        let mut namespace = None;
        if resource == "namespaces" {
            namespace = parts.next();
            resource = parts.next()?;
        }
        Some(Self { group, resource, namespace, name: parts.next() })
    }

    fn key(&self, name: &str) -> [String; 3] {
        [self.resource.clone(), self.namespace.clone().unwrap_or_default(), name.to_owned()]
    }
}

/// A refusal: its code, and why.
type Refusal = (StatusCode, String);

impl Fake {
    pub fn new() -> Self {
        Self { state: Arc::default(), changed: watch::channel(0).0 }
    }

    /// A client of its own, whose requests the fake identifies by `name`.
    pub fn client(&self, name: &'static str) -> kube::Client {
        kube::Client::new(self.router(name), "default")
    }

    /// The API as this client sees it, to be served.
    pub fn router(&self, client: &'static str) -> Router {
        Router::new().fallback(answer).with_state((self.clone(), client))
    }

    fn lock(&self) -> MutexGuard<'_, Store> {
        self.state.lock().unwrap()
    }

    /// Refuses the next requests of this kind with this status.
    pub fn refuse(&self, verb: &'static str, resource: &'static str, code: StatusCode, times: usize) {
        self.lock().refusals.extend(std::iter::repeat_n((verb, resource, code), times));
    }

    /// Holds up the next request of this kind from this client.
    pub fn hold(&self, client: &'static str, verb: &'static str, resource: &'static str) -> Arc<Hold> {
        let hold = Arc::new(Hold::default());
        self.lock().holds.push(((client, verb, resource), Arc::clone(&hold)));
        hold
    }

    /// From here on no watch reports changes.
    pub fn lose_changes(&self) {
        self.lock().loses_changes = true;
    }

    /// Ends all watches. Clients resume them where they were.
    pub fn end_watches(&self) {
        self.lock().watches_since += 1;
        self.changed.send_modify(|changes| *changes += 1);
    }

    /// The present watches report nothing more, and do not end, as if their server had died. New ones work.
    pub fn silence_watches(&self) {
        let mut store = self.lock();
        store.watches_since += 1;
        store.silent_before = store.watches_since;
    }

    /// Ends all watches. Clients that have missed changes have to list everything anew.
    pub fn forget_changes(&self) {
        let mut store = self.lock();
        store.forgotten = store.changes.len();
        store.watches_since += 1;
        drop(store);
        self.changed.send_modify(|changes| *changes += 1);
    }

    /// Every permission that was needed so far.
    pub fn rights(&self) -> BTreeSet<Right> {
        self.lock().rights.clone()
    }

    /// Creates or replaces an object, as users and other controllers do.
    pub fn put(&self, resource: &str, object: Value) {
        let name = object["metadata"]["name"].as_str().expect("a name").to_owned();
        let key = [resource.to_owned(), "default".to_owned(), name];
        let mut store = self.lock();
        let before = store.objects.get(&key).cloned();
        let mut object = object;
        object["metadata"]["namespace"] = json!("default");
        if let Some(before) = &before {
            object["metadata"]["uid"] = before["metadata"]["uid"].clone();
            object["metadata"]["creationTimestamp"] = before["metadata"]["creationTimestamp"].clone();
        }
        store.write(key, before, object).expect("a valid object");
        drop(store);
        self.changed.send_modify(|changes| *changes += 1);
    }

    pub fn remove(&self, resource: &str, name: &str) {
        self.lock().remove(&[resource.to_owned(), "default".to_owned(), name.to_owned()]);
        self.changed.send_modify(|changes| *changes += 1);
    }

    /// `Null` if there is none.
    pub fn get(&self, resource: &str, name: &str) -> Value {
        let key = [resource.to_owned(), "default".to_owned(), name.to_owned()];
        self.lock().objects.get(&key).cloned().unwrap_or_default()
    }

    pub fn all(&self, resource: &str) -> Vec<Value> {
        let store = self.lock();
        store.objects.iter().filter(|([of, ..], _)| of == resource).map(|(_, object)| object.clone()).collect()
    }

    /// Every change of the objects of a resource: the name, and what it became.
    pub fn history(&self, resource: &str) -> Vec<(String, Option<Value>)> {
        let store = self.lock();
        let changes = store.changes.iter().filter(|change| change.resource == resource);
        let name = |change: &Change| {
            let object = change.after.as_ref().or(change.before.as_ref());
            object.and_then(|object| object["metadata"]["name"].as_str()).unwrap_or_default().to_owned()
        };
        changes.map(|change| (name(change), change.after.clone())).collect()
    }

    /// Waits until the condition `holds`.
    pub async fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let mut changed = self.changed.subscribe();
        let waiting = async {
            while !holds(self) {
                // Not all that is waited for is a change of an object.
                let _ = tokio::time::timeout(PACE, changed.changed()).await;
            }
        };
        let done = tokio::time::timeout(TIMEOUT, waiting).await;
        assert!(done.is_ok(), "{what}: not so; slices: {:#?}", self.all("endpointslices"));
    }
}

async fn answer(
    State((fake, client)): State<(Fake, &'static str)>,
    Query(query): Query<BTreeMap<String, String>>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let Some(target) = Target::of(head.uri.path()) else {
        return refusal(&(StatusCode::NOT_FOUND, "no path".to_owned()));
    };
    let is_watch = query.contains_key("watch");
    let verb = match (&head.method, &target.name) {
        (&Method::GET, _) if is_watch => "watch",
        (&Method::GET, None) => "list",
        (&Method::GET, Some(_)) => "get",
        (&Method::POST, _) => "create",
        (&Method::PUT, _) => "update",
        (&Method::PATCH, _) => "patch",
        _ => "delete",
    };
    let is_this = |of: &str, resource: &str| of == verb && resource == target.resource;
    let held = {
        let mut store = fake.lock();
        store.rights.insert((verb.to_owned(), target.group.clone(), target.resource.clone()));
        if let Some(place) = store.refusals.iter().position(|(of, resource, _)| is_this(of, resource)) {
            let (.., code) = store.refusals.remove(place).expect("it was found");
            return refusal(&(code, "the fake was told to refuse".to_owned()));
        }
        let held = store.holds.iter().position(|((by, of, resource), _)| *by == client && is_this(of, resource));
        held.map(|place| store.holds.remove(place).1)
    };
    if let Some(hold) = held {
        hold.arrived.notify_one();
        hold.released.notified().await;
    }
    let body = axum::body::to_bytes(body, usize::MAX).await.expect("a body");
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    // OpenShift asks for this permission before it lets addresses of pods be published.
    if target.resource == "endpointslices" && body["endpoints"][0].is_object() {
        let right = ("create".to_owned(), target.group.clone(), "endpointslices/restricted".to_owned());
        fake.lock().rights.insert(right);
    }
    if is_watch {
        return fake.watch(&target, &query);
    }
    let answer = fake.lock().answer(verb, &target, &query, body);
    if !matches!(verb, "get" | "list") {
        fake.changed.send_modify(|changes| *changes += 1);
    }
    answer.map_or_else(|refused| refusal(&refused), |object| axum::Json(object).into_response())
}

fn refusal(refusal: &Refusal) -> Response {
    (refusal.0, axum::Json(status(refusal))).into_response()
}

fn status((code, message): &Refusal) -> Value {
    let reason = match *code {
        StatusCode::CONFLICT => "Conflict",
        StatusCode::NOT_FOUND => "NotFound",
        StatusCode::GONE => "Expired",
        _ => "Invalid",
    };
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code.as_u16()})
}

/// Whether an object has what the query asks for.
fn is_selected(object: &Value, target: &Target, query: &BTreeMap<String, String>) -> bool {
    let labels = query.get("labelSelector").map_or("", String::as_str);
    let mut labels = labels.split(',').filter_map(|label| label.split_once('='));
    let name = query.get("fieldSelector").and_then(|field| field.strip_prefix("metadata.name="));
    let metadata = &object["metadata"];
    target.namespace.as_ref().is_none_or(|namespace| metadata["namespace"] == **namespace)
        && name.is_none_or(|name| metadata["name"] == name)
        && labels.all(|(name, value)| metadata["labels"][name] == value)
}

impl Fake {
    fn watch(&self, target: &Target, query: &BTreeMap<String, String>) -> Response {
        let from: usize = query.get("resourceVersion").and_then(|version| version.parse().ok()).unwrap_or_default();
        if from < self.lock().forgotten {
            let gone = status(&(StatusCode::GONE, "too old resource version".to_owned()));
            return format!("{}\n", json!({"type": "ERROR", "object": gone})).into_response();
        }
        let (fake, query) = (self.clone(), query.clone());
        let target = Target {
            group: String::new(),
            resource: target.resource.clone(),
            namespace: target.namespace.clone(),
            name: None,
        };
        let (changed, began) = (self.changed.subscribe(), self.lock().watches_since);
        let events = stream::unfold((from, changed), move |(mut at, mut changed)| {
            let (fake, query) = (fake.clone(), query.clone());
            let target = Target {
                group: String::new(),
                resource: target.resource.clone(),
                namespace: target.namespace.clone(),
                name: None,
            };
            async move {
                loop {
                    {
                        let store = fake.lock();
                        let is_silent = began < store.silent_before;
                        if store.watches_since != began && !is_silent {
                            return None;
                        }
                        while let Some(change) = store.changes.get(at).filter(|_| !is_silent) {
                            at += 1;
                            let was = change.before.as_ref().filter(|object| is_selected(object, &target, &query));
                            let is = change.after.as_ref().filter(|object| is_selected(object, &target, &query));
                            let (kind, object) = match (was, is) {
                                _ if change.resource != target.resource || store.lost.contains(&(at - 1)) => continue,
                                (None, None) => continue,
                                (None, Some(object)) => ("ADDED", object),
                                (Some(_), Some(object)) => ("MODIFIED", object),
                                (Some(object), None) => ("DELETED", object),
                            };
                            let mut object = object.clone();
                            object["metadata"]["resourceVersion"] = json!(at.to_string());
                            let line = format!("{}\n", json!({"type": kind, "object": object}));
                            return Some((Ok::<_, std::convert::Infallible>(line), (at, changed)));
                        }
                    }
                    changed.changed().await.ok()?;
                }
            }
        });
        Body::from_stream(events).into_response()
    }
}

impl Store {
    fn answer(
        &mut self,
        verb: &str,
        target: &Target,
        query: &BTreeMap<String, String>,
        body: Value,
    ) -> Result<Value, Refusal> {
        let name = target.name.clone().or_else(|| body["metadata"]["name"].as_str().map(str::to_owned));
        let key = target.key(&name.unwrap_or_default());
        let before = self.objects.get(&key).cloned();
        let missing = || (StatusCode::NOT_FOUND, format!("{key:?} is not there"));
        match verb {
            "list" => {
                let now = self.changes.len().to_string();
                let (version, last) =
                    query.get("continue").and_then(|from| from.split_once('/')).unwrap_or((now.as_str(), ""));
                let of = self.objects.iter().filter(|([resource, ..], _)| *resource == target.resource);
                let of = of.filter(|([.., name], object)| name.as_str() > last && is_selected(object, target, query));
                let mut items: Vec<_> = of.map(|(_, object)| object).collect();
                let mut metadata = json!({"resourceVersion": version});
                // A client that asks for pages gets one object in each, as if there were many.
                if query.contains_key("limit") && items.len() > 1 {
                    items.truncate(1);
                    let last = items[0]["metadata"]["name"].as_str().unwrap_or_default();
                    metadata["continue"] = json!(format!("{version}/{last}"));
                }
                Ok(json!({"kind": "List", "apiVersion": "v1", "metadata": metadata, "items": items}))
            }
            "get" => before.ok_or_else(missing),
            "create" if before.is_some() => Err((StatusCode::CONFLICT, format!("{key:?} is there"))),
            "create" => self.write(key, None, body),
            "update" => {
                let before = before.ok_or_else(missing)?;
                let version = &body["metadata"]["resourceVersion"];
                if version.is_null() {
                    return Err((StatusCode::UNPROCESSABLE_ENTITY, "the last writer would win".to_owned()));
                }
                if *version != before["metadata"]["resourceVersion"]
                    || body["metadata"]["uid"] != before["metadata"]["uid"]
                {
                    return Err((StatusCode::CONFLICT, format!("{key:?} was changed")));
                }
                self.write(key, Some(before), body)
            }
            "patch" => before.ok_or_else(missing),
            _ => {
                let before = before.ok_or_else(missing)?;
                let only = &body["preconditions"];
                let differs = |name: &str| !only[name].is_null() && only[name] != before["metadata"][name];
                if differs("uid") || differs("resourceVersion") {
                    return Err((StatusCode::CONFLICT, format!("{key:?} was changed")));
                }
                self.remove(&key);
                Ok(json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"}))
            }
        }
    }

    fn write(&mut self, key: [String; 3], before: Option<Value>, mut object: Value) -> Result<Value, Refusal> {
        if before.is_none() {
            self.uids += 1;
            object["metadata"]["uid"] = json!(format!("uid-{}", self.uids));
            if object["metadata"]["creationTimestamp"].is_null() {
                object["metadata"]["creationTimestamp"] =
                    json!(Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
            }
        }
        self.check(&key, before.as_ref(), &mut object).map_err(|why| (StatusCode::UNPROCESSABLE_ENTITY, why))?;
        if before.as_ref() == Some(&object) {
            return Ok(object);
        }
        object["metadata"]["resourceVersion"] = json!((self.changes.len() + 1).to_string());
        self.changed(&key, before, Some(object.clone()));
        self.objects.insert(key, object.clone());
        Ok(object)
    }

    fn changed(&mut self, key: &[String; 3], before: Option<Value>, after: Option<Value>) {
        if self.loses_changes {
            self.lost.insert(self.changes.len());
        }
        self.changes.push(Change { resource: key[0].clone(), before, after });
    }

    /// Removes an object with everything that it owns.
    fn remove(&mut self, key: &[String; 3]) {
        let Some(before) = self.objects.remove(key) else { return };
        let uid = before["metadata"]["uid"].clone();
        self.changed(key, Some(before), None);
        let owned = self.objects.iter().filter(|(_, object)| {
            let owners = object["metadata"]["ownerReferences"].as_array();
            owners.is_some_and(|owners| owners.iter().any(|owner| owner["uid"] == uid))
        });
        let owned: Vec<_> = owned.map(|(key, _)| key.clone()).collect();
        owned.iter().for_each(|key| self.remove(key));
    }

    /// Adds defaults, and rejects an object that the real API would reject.
    fn check(&self, key: &[String; 3], before: Option<&Value>, object: &mut Value) -> Result<(), String> {
        let owners = object["metadata"]["ownerReferences"].as_array();
        if owners.into_iter().flatten().any(|owner| owner["uid"].as_str().is_none_or(str::is_empty)) {
            return Err("metadata.ownerReferences.uid: must not be empty".to_owned());
        }
        match key[0].as_str() {
            "services" => self.check_service(key, object),
            "endpointslices" => check_slice(before, object),
            _ => Ok(()),
        }
    }

    fn check_service(&self, key: &[String; 3], object: &mut Value) -> Result<(), String> {
        let taken = |port: &Value| {
            let others = self.objects.iter().filter(|(of, _)| of[0] == "services" && *of != key);
            let mut ports = others.flat_map(|(_, other)| other["spec"]["ports"].as_array().into_iter().flatten());
            ports.any(|other| !port.is_null() && other["nodePort"] == *port)
        };
        if !key[2].bytes().all(|byte| byte == b'-' || byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
            return Err(format!("metadata.name: Invalid value: {:?}", key[2]));
        }
        let spec = &mut object["spec"];
        for (name, default) in
            [("type", json!("ClusterIP")), ("ipFamilyPolicy", json!("SingleStack")), ("ipFamilies", json!(["IPv4"]))]
        {
            if spec[name].is_null() {
                spec[name] = default;
            }
        }
        let has_node_ports = spec["type"] != "ClusterIP" && spec["allocateLoadBalancerNodePorts"] != false;
        let ports = spec["ports"].as_array_mut().filter(|ports| !ports.is_empty()).ok_or("spec.ports: required")?;
        for port in ports {
            if taken(&port["nodePort"]) {
                return Err(format!("spec.ports.nodePort: {}: provided port is already allocated", port["nodePort"]));
            }
            if port["protocol"].is_null() {
                port["protocol"] = json!("TCP");
            }
            if port["targetPort"].is_null() {
                port["targetPort"] = port["port"].clone();
            }
            if has_node_ports && port["nodePort"].is_null() {
                port["nodePort"] = json!(30_000 + self.uids);
            }
        }
        Ok(())
    }
}

fn check_slice(before: Option<&Value>, object: &Value) -> Result<(), String> {
    if before.is_some_and(|before| before["addressType"] != object["addressType"]) {
        return Err("addressType: field is immutable".to_owned());
    }
    for endpoint in object["endpoints"].as_array().ok_or("endpoints: required")? {
        let addresses = endpoint["addresses"].as_array().filter(|addresses| !addresses.is_empty());
        let addresses = addresses.ok_or("endpoints.addresses: must contain at least 1 address")?;
        let is_v6 = object["addressType"] == "IPv6";
        if addresses.iter().any(|address| address.as_str().is_none_or(|address| address.contains(':') != is_v6)) {
            return Err("endpoints.addresses: not of the address type".to_owned());
        }
    }
    Ok(())
}
