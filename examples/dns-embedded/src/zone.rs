//! The zone in memory: the result of a listing, and every change since. All answers are made from it.
//!
//! A key `dns/<name>/<type>` is one set of records; its value has a line for each record, with time to live and data.
//! Invalid sets are logged, and count as missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use d_engine::prelude::*;
use hickory_server::net::runtime::TokioRuntimeProvider;
use hickory_server::proto::rr::rdata::SOA;
use hickory_server::proto::rr::{Name, RData, Record, RecordSet, RecordType, RrKey};
use hickory_server::store::in_memory::InMemoryZoneHandler;
use hickory_server::zone_handler::{AxfrPolicy, ZoneHandler, ZoneType};

const PREFIX: &str = "dns/";
/// How long resolvers may cache that a name does not exist, in seconds.
const NEGATIVE_TTL: u32 = 5;

type Answers = InMemoryZoneHandler<TokioRuntimeProvider>;

pub(crate) struct Zone {
    origin: Name,
    answers: Arc<Answers>,
    /// The records of each valid key. Several keys can spell one set, such as with and without the final dot. The first
    /// in byte order is served, whatever the order of the writes.
    spellings: BTreeMap<RrKey, BTreeMap<Vec<u8>, Arc<RecordSet>>>,
}

impl Zone {
    pub(crate) fn new(origin: Name) -> Self {
        let mut answers = Answers::empty(origin.clone(), ZoneType::Primary, AxfrPolicy::Deny);
        // The serial number is constant, because no server copies the zone by it: all have the zone from the engine.
        let soa = SOA::new(origin.clone(), origin.clone(), 1, 3600, 600, 86400, NEGATIVE_TTL);
        answers.upsert_mut(Record::from_rdata(origin.clone(), NEGATIVE_TTL, RData::SOA(soa)), 1);
        Self { origin, answers: Arc::new(answers), spellings: BTreeMap::new() }
    }

    /// The handler through which the DNS server gets its answers.
    pub(crate) fn answers(&self) -> Arc<dyn ZoneHandler> {
        self.answers.clone()
    }

    /// Reads the zone as this node has it, and returns the changes after that.
    pub(crate) async fn load(&mut self, client: &EmbeddedClient) -> Result<WatchReceiver, LocalClientError> {
        let listed = client.watch_from_snapshot(WatchRequest::prefix(PREFIX)).await?;
        let mut changed: BTreeSet<RrKey> = std::mem::take(&mut self.spellings).into_keys().collect();
        changed.extend(listed.pairs.into_iter().filter_map(|(key, value)| self.stage(WatchEvent::Put(key, value))));
        self.publish(changed).await;
        Ok(listed.watch)
    }

    /// Applies changes as they come, until the engine stops. Without a quorum there are none, and the watch goes on.
    pub(crate) async fn follow(
        &mut self,
        client: &EmbeddedClient,
        mut changes: WatchReceiver,
    ) -> Result<(), LocalClientError> {
        let mut changed = BTreeSet::new();
        loop {
            tokio::select! {
                // The events of a transaction arrive together. Publishing only when no further event is ready keeps
                // queries from seeing a part of one.
                biased;
                event = changes.recv() => match (event, changes.end_reason()) {
                    (Some(event), _) => changed.extend(self.stage(event)),
                    (None, Some(LocalClientError::Stopped) | None) => return Ok(()),
                    // The watch was too far behind for the history that is kept.
                    (None, Some(_)) => {
                        self.publish(std::mem::take(&mut changed)).await;
                        changes = self.load(client).await?;
                    }
                },
                () = std::future::ready(()), if !changed.is_empty() => self.publish(std::mem::take(&mut changed)).await,
            }
        }
    }

    /// Notes a change that queries do not see yet, and returns the set that it affects.
    fn stage(&mut self, event: WatchEvent) -> Option<RrKey> {
        let (key, value) = match event {
            WatchEvent::Put(key, value) => (key, Some(value)),
            WatchEvent::Delete(key) => (key, None),
        };
        let (name, set) = self.understand(&key, value.as_deref())?;
        let spellings = self.spellings.entry(name.clone()).or_default();
        match set {
            Some(set) => drop(spellings.insert(key.to_vec(), Arc::new(set))),
            None => drop(spellings.remove(&key[..])),
        }
        match spellings.len() {
            0 => drop(self.spellings.remove(&name)),
            1 => {}
            keys => eprintln!("dns-embedded: {keys} keys name {} {}: serving the first", name.name, name.record_type),
        }
        Some(name)
    }

    /// Shows the changes of these sets to queries, all at once.
    async fn publish(&self, changed: BTreeSet<RrKey>) {
        let mut records = self.answers.records_mut().await;
        for name in changed {
            match self.spellings.get(&name).and_then(|spellings| spellings.values().next()) {
                Some(set) => drop(records.insert(name, Arc::clone(set))),
                None => drop(records.remove(&name)),
            }
        }
    }

    /// The set of records that a key stands for, and its content; `None` if the key does not belong to this zone.
    fn understand(&self, key: &[u8], value: Option<&[u8]>) -> Option<(RrKey, Option<RecordSet>)> {
        let text = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
        let (name, kind) = text.rsplit_once('/')?;
        let mut name = Name::from_utf8(name).ok()?;
        name.set_fqdn(true);
        let kind: RecordType = kind.parse().ok()?;
        if !self.origin.zone_of(&name) || kind == RecordType::SOA {
            return None;
        }
        let set = value.map(|value| parse(&name, kind, value)).transpose().unwrap_or_else(|problem| {
            eprintln!("dns-embedded: skipping {text}: {problem}");
            None
        });
        Some((RrKey::new(name.into(), kind), set))
    }
}

fn parse(name: &Name, kind: RecordType, value: &[u8]) -> Result<RecordSet, String> {
    let text = std::str::from_utf8(value).map_err(|error| error.to_string())?;
    let mut set = RecordSet::new(name.clone(), kind, 0);
    for line in text.lines() {
        let (ttl, data) = line.split_once(' ').ok_or_else(|| format!("{line:?} is not a TTL followed by data"))?;
        let ttl = ttl.parse().map_err(|_| format!("{ttl:?} is not a TTL in seconds"))?;
        let data = RData::try_from_str(kind, data).map_err(|error| format!("{data:?}: {error}"))?;
        if matches!(&data, RData::TXT(text) if text.txt_data.is_empty()) {
            return Err(format!("{line:?} has no record data"));
        }
        set.insert(Record::from_rdata(name.clone(), ttl, data), 0);
    }
    if set.is_empty() { Err("no records".to_owned()) } else { Ok(set) }
}

#[cfg(test)]
mod tests {
    use d_engine_client::{Client, Op, Txn};
    use d_engine_embedded_tests::Fleet;
    use d_engine_tests::wait::TIMEOUT;

    use super::*;

    #[tokio::test]
    async fn deleting_one_spelling_keeps_the_other() {
        let keys = ["dns/WWW.example.test./A", "dns/www.example.test/A"];
        for (deleted, left) in [(keys[0], "192.0.2.1"), (keys[1], "192.0.2.0")] {
            let mut zone = Zone::new(Name::from_ascii("example.test.").unwrap());
            for (number, key) in keys.into_iter().enumerate() {
                zone.stage(WatchEvent::Put(key.into(), format!("60 192.0.2.{number}").into()));
            }
            let name = zone.stage(WatchEvent::Delete(deleted.into())).unwrap();
            zone.publish([name.clone()].into()).await;
            let records = zone.answers.records().await;
            assert_eq!(records[&name].records_without_rrsigs().next().unwrap().data.to_string(), left);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn queries_see_all_of_a_transaction_or_nothing() {
        const SETS: usize = 100;
        let fleet = Fleet::alone().await;
        let engine = fleet.leader().await;
        let client = engine.client();
        let writer = engine.connect_with(Client::builder().call_timeout(TIMEOUT)).await.unwrap();
        let mut zone = Zone::new(Name::from_ascii("example.test.").unwrap());
        let changes = zone.load(&client).await.unwrap();
        let puts = (0..SETS).map(|number| Op::put(format!("dns/n{number}.example.test/A"), "60 192.0.2.1"));
        writer.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
        let answers = Arc::clone(&zone.answers);
        let query = async {
            loop {
                // The lock is fair, so this gets it between any two changes.
                let records = answers.records_mut().await;
                if records.len() > 1 {
                    return records.len() - 1;
                }
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            seen = query => assert_eq!(seen, SETS),
            ended = zone.follow(&client, changes) => panic!("{ended:?}"),
        }
        fleet.stop().await;
    }

    fn understood(key: &str, value: &str) -> Option<Option<RecordSet>> {
        let zone = Zone::new(Name::from_ascii("example.test.").unwrap());
        zone.understand(key.as_bytes(), Some(value.as_bytes())).map(|(_, set)| set)
    }

    #[test]
    fn a_set_has_a_record_for_each_line() {
        let set = understood("dns/www.example.test/A", "60 192.0.2.1\n60 192.0.2.2").unwrap().unwrap();
        let data: Vec<_> = set.records_without_rrsigs().map(|record| (record.ttl, record.data.to_string())).collect();
        assert_eq!(data, [(60, "192.0.2.1".to_owned()), (60, "192.0.2.2".to_owned())]);
    }

    #[test]
    fn malformed_records_are_left_out_and_keys_outside_the_zone_are_ignored() {
        for value in ["", "192.0.2.1", "soon 192.0.2.1", "60 www.example.test", "60 192.0.2.1\n60"] {
            assert_eq!(understood("dns/www.example.test./A", value), Some(None), "{value:?}");
        }
        assert_eq!(understood("dns/www.example.test/TXT", "60 \"first\"\n60 "), Some(None));
        for key in ["dns/www.example.org/A", "dns/www.example.test", "dns/www.example.test/HOUSE", "services/a/A"] {
            assert_eq!(understood(key, "60 192.0.2.1"), None, "{key:?}");
        }
        assert_eq!(
            understood("dns/example.test/SOA", "60 a. b. 1 2 3 4 5"),
            None,
            "the authority is this server's own"
        );
    }
}
