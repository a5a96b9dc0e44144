//! Where decisions are kept: in d-engine, or in the Kubernetes API alone.
//!
//! Either way, a decision replaces only the one that was read, or none.

use d_engine_client::{Client, Compare, Op, Relation, Revision, Txn};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

use super::error::Error;
use super::kube_api::KubeApi;
use crate::decision::Record;

/// The annotation of a companion that holds the decision, where there is no d-engine.
const RECORD: &str = "d-engine/record";

#[derive(Clone)]
pub(crate) enum Store {
    /// At `/lead/v1/SCOPE/NAMESPACE/SERVICE`. Decisions stay there after their Service is gone, so that tokens go on
    /// growing.
    Engine {
        client: Client,
        scope: String,
    },
    Kubernetes(KubeApi),
    #[cfg(test)]
    Memory(memory::Memory),
}

/// A stored decision, and the version that is needed to replace it.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) record: Option<Record>,
    version: Version,
}

#[derive(Clone, Debug)]
enum Version {
    /// The revision that wrote the key; 0 if there is none.
    Engine(Revision),
    Kubernetes(Box<Service>),
    #[cfg(test)]
    Memory(u64),
}

impl Store {
    pub(crate) async fn read(&self, source: &Service, companion: &Service) -> Result<Stored, Error> {
        match self {
            Self::Engine { client, scope } => {
                let key = key(scope, source);
                let answer =
                    client.get(key.as_bytes().to_vec()).await.map_err(|error| Error::Store(Box::new(error)))?;
                let Some(kv) = answer.kv else {
                    return Ok(Stored { record: None, version: Version::Engine(Revision(0)) });
                };
                let record =
                    serde_json::from_slice(&kv.value).map_err(|source| Error::Record { location: key, source })?;
                Ok(Stored { record: Some(record), version: Version::Engine(kv.mod_revision) })
            }
            Self::Kubernetes(kube_api) => {
                let name = companion.name_any();
                let Some(companion) = kube_api.get::<Service>(source, &name).await? else {
                    return Err(Error::Conflict { what: format!("the Service {name}") });
                };
                let record = companion.annotations().get(RECORD).map(|record| serde_json::from_str(record));
                let location = || format!("the annotation {RECORD} of the Service {name}");
                let record = record.transpose().map_err(|source| Error::Record { location: location(), source })?;
                Ok(Stored { record, version: Version::Kubernetes(Box::new(companion)) })
            }
            #[cfg(test)]
            Self::Memory(memory) => memory.read(source),
        }
    }

    /// Replaces the decision that was read. Fails with a conflict if that is not the last one any more.
    pub(crate) async fn replace(&self, source: &Service, last: Stored, record: Record) -> Result<Stored, Error> {
        let version = match (self, last.version) {
            (Self::Engine { client, scope }, Version::Engine(revision)) => {
                let key = key(scope, source).into_bytes();
                let value = encoded(&record).into_bytes();
                let unchanged = Compare::mod_revision(&key, Relation::Equal, revision);
                let answer = client.txn(Txn::new().when(unchanged).then(Op::put(&key, value))).await;
                let answer = answer.map_err(|error| Error::Store(Box::new(error)))?;
                if !answer.succeeded {
                    return Err(superseded(source));
                }
                Version::Engine(answer.header.revision)
            }
            (Self::Kubernetes(kube_api), Version::Kubernetes(mut companion)) => {
                companion.annotations_mut().insert(RECORD.to_owned(), encoded(&record));
                Version::Kubernetes(Box::new(kube_api.replace(source, &*companion).await?))
            }
            #[cfg(test)]
            (Self::Memory(memory), Version::Memory(version)) => memory.replace(source, version, record.clone())?,
            // The version comes from another kind of store.
            _ => return Err(superseded(source)),
        };
        Ok(Stored { record: Some(record), version })
    }
}

fn key(scope: &str, source: &Service) -> String {
    format!("/lead/v1/{scope}/{}/{}", source.namespace().unwrap_or_default(), source.name_any())
}

fn encoded(record: &Record) -> String {
    serde_json::json!(record).to_string()
}

fn superseded(source: &Service) -> Error {
    Error::Conflict { what: format!("the decision for {}", source.name_any()) }
}

#[cfg(test)]
pub(crate) mod memory {
    //! A store for tests, which can be made unavailable.

    use std::collections::HashMap;
    use std::sync::{Arc, Mutex};

    use super::{Error, Record, ResourceExt, Service, Stored, Version, superseded};

    #[derive(Clone, Debug, Default)]
    pub(crate) struct Memory(Arc<Mutex<State>>);

    #[derive(Debug, Default)]
    struct State {
        records: HashMap<String, (Record, u64)>,
        is_away: bool,
    }

    impl Memory {
        pub(crate) fn set_away(&self, is_away: bool) {
            self.0.lock().unwrap().is_away = is_away;
        }

        pub(super) fn read(&self, source: &Service) -> Result<Stored, Error> {
            let state = self.0.lock().unwrap();
            if state.is_away {
                return Err(Error::Conflict { what: "the store is away".to_owned() });
            }
            let (record, version) = state.records.get(&source.name_any()).cloned().unzip();
            Ok(Stored { record, version: Version::Memory(version.unwrap_or_default()) })
        }

        pub(super) fn replace(&self, source: &Service, version: u64, record: Record) -> Result<Version, Error> {
            let mut state = self.0.lock().unwrap();
            let now = state.records.get(&source.name_any()).map_or(0, |(_, version)| *version);
            if state.is_away || now != version {
                return Err(superseded(source));
            }
            state.records.insert(source.name_any(), (record, version + 1));
            Ok(Version::Memory(version + 1))
        }
    }
}
