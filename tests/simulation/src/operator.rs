//! What an operator does while things go wrong: saves backups, has the states compared, and begins to use what needs a
//! newer format of the store. And when all machines are lost, restores the last backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use d_engine_client::{Client, Error, ErrorKind, KeyRange, NodeId};
use d_engine_proto::etcdserverpb as etcd;
use d_engine_proto::v1::access_change::Change;
use d_engine_server::backup::{self, Archive, NewNode};
use d_engine_server::config::LogEngine;
use d_engine_tests::faults::nemesis;
use d_engine_tests::judge::truth::{Truth, state};
use d_engine_tests::wait;

use crate::cluster::{Cluster, OPERATOR_TIMEOUT};
use crate::settings::address;
use crate::{clock, neighbours, trace};

/// The formats that a store needs once a client of etcd has written to it, and once it has roles.
const FORMAT_FOR_ETCD: u32 = 4;
const FORMAT_FOR_ROLES: u32 = 5;

/// The operator of one cluster.
pub(crate) struct Operator<'a> {
    cluster: &'a Cluster,
    client: Client,
    /// The file with the last backup, once there is one.
    backup: PathBuf,
    /// The roles that were certainly added.
    roles: Vec<String>,
    /// The format that was certainly reached.
    format: u32,
}

impl<'a> Operator<'a> {
    /// Keeps backups in `place`.
    pub(crate) fn new(cluster: &'a Cluster, place: &Path) -> Self {
        Self { cluster, client: cluster.client(), backup: place.join("backup"), roles: Vec::new(), format: 0 }
    }

    /// Does something now and then, until `end`. Any call may fail.
    pub(crate) async fn work(&mut self, end: Duration) -> Result<(), String> {
        loop {
            let pause = Duration::from_millis(fastrand::u64(..15_000));
            if clock::elapsed() + pause >= end {
                return Ok(());
            }
            wait::pass(pause).await;
            match fastrand::u8(..5) {
                0 => self.save().await?,
                // A node whose state differs ends by itself, which fails the run.
                1 => drop(self.client.check().await),
                2 => self.write_as_etcd().await,
                3 => self.add_role().await,
                _ => neighbours::write(self.cluster).await?,
            }
        }
    }

    /// Tries to save a backup of any node. One that has arrived must be sound.
    async fn save(&self) -> Result<(), String> {
        let id = self.cluster.any();
        let receive = async {
            let (mut snapshot, mut bytes) = (self.client.snapshot(&address(id)).await?, Vec::new());
            while let Some(piece) = snapshot.next().await? {
                bytes.extend(piece);
            }
            Ok::<_, Error>(bytes)
        };
        let Ok(Ok(bytes)) = tokio::time::timeout(OPERATOR_TIMEOUT, receive).await else { return Ok(()) };
        fs::write(&self.backup, bytes).expect("the backup can be written");
        let archive = Archive::open(&self.backup).map_err(|error| error.to_string())?;
        trace::count("backup");
        trace::say(&format!("a backup of n{id} is saved, with revision {}", archive.manifest().revision));
        archive.verify().map_err(|error| error.to_string())
    }

    async fn write_as_etcd(&mut self) {
        // In an empty store, it would use up a revision without a change, which the judge of watches takes for a loss.
        if self.client.put("before etcd", "").await.is_err() {
            return;
        }
        let node = self.cluster.direct(self.cluster.any());
        // A simple put would be the same command as that of our own clients.
        let delete = etcd::DeleteRangeRequest { key: "gone".into(), ..etcd::DeleteRangeRequest::default() };
        if node.etcd().delete_range(node.timed(delete)).await.is_ok() {
            self.reach(FORMAT_FOR_ETCD);
        }
    }

    async fn add_role(&mut self) {
        let role = format!("role-{}", clock::elapsed().as_millis());
        if self.client.change_access(Change::AddRole(role.clone())).await.is_ok() {
            self.roles.push(role);
            self.reach(FORMAT_FOR_ROLES);
        }
    }

    fn reach(&mut self, format: u32) {
        if self.format < format {
            self.format = format;
            trace::count("newer format");
            trace::say(&format!("the store needs format {format}"));
        }
    }

    /// Checks, after the faults, that no role is lost, and that no node has kept a format that older versions would
    /// open and misread.
    pub(crate) async fn judge(&self) -> Result<(), String> {
        let shown = wait::until("the roles", wait::PATIENCE, || async { self.client.access(None).await.ok() }).await;
        if let Some(role) = self.roles.iter().find(|role| shown.roles.iter().all(|shown| shown.name != **role)) {
            return Err(format!("{role} was added, and is gone"));
        }
        // After it, every node has applied everything.
        wait::until("the states to be compared", wait::PATIENCE, || async {
            let members = self.client.check().await.ok()?.members;
            members.iter().all(|member| member.finding == d_engine_client::CheckFinding::Same).then_some(())
        })
        .await;
        for id in self.cluster.ids() {
            // The state is written behind: at the latest for a backup.
            let saved = || async { self.client.snapshot(&address(id)).await.ok() };
            wait::until("a backup to begin", wait::PATIENCE, saved).await;
            let format = format_of(&self.cluster.machine(id).directory);
            if format < self.format {
                return Err(format!("the state of n{id} needs format {}, and has {format}", self.format));
            }
        }
        Ok(())
    }

    /// All machines are lost, and a new cluster is made of the last backup, as the manual says. It must have the keys
    /// as they were in `truth` at the revision of the backup, and clients of the old one must notice.
    pub(crate) async fn recover(self, truth: &Truth) -> Result<(), String> {
        let cluster = self.cluster;
        while !self.backup.exists() {
            self.save().await?;
        }
        trace::count("restore");
        trace::say("all machines are lost");
        for id in cluster.ids() {
            cluster.crash_and_wait(id).await;
            cluster.machine(id).lose_data();
        }
        cluster.invariants.take();
        let first = cluster.machine(cluster.any());
        let node = NewNode {
            data_directory: first.directory.clone(),
            node_id: NodeId(first.id),
            peer_address: address(first.id),
            client_address: address(first.id),
            log_engine: LogEngine::Segments,
        };
        let restored = backup::restore(&self.backup, &node).map_err(|error| error.to_string())?;
        fs::remove_file(&self.backup).expect("the backup can be removed");
        first.move_log_to_disk();
        trace::say(&format!("the backup is restored on n{}", first.id));
        for id in cluster.ids() {
            cluster.machine(id).joins.set(id != first.id);
            cluster.start(id);
        }
        let client = cluster.client();
        for id in cluster.ids().filter(|id| *id != first.id) {
            nemesis::add(&client, id, &address(id)).await;
        }

        let read = || async { client.range(KeyRange::all()).revision(restored.revision).all().await.ok() };
        let found = state(wait::until("the restored keys", wait::PATIENCE, read).await);
        // The backup may be of a node that was far behind, or of after the clients' work.
        if (truth.first()..=truth.last()).contains(&restored.revision_before.get()) {
            let same = truth.check_state(restored.revision_before.get(), &KeyRange::all(), &found);
            same.map_err(|wrong| format!("the restored store: {wrong}"))?;
        }
        // Fencing tokens begin with it.
        if restored.epoch.get() == 0 {
            return Err("the restored cluster has the epoch of the old one".to_owned());
        }
        match self.client.put("by a client of the old cluster", "").await {
            Err(error) if error.kind() == ErrorKind::WrongCluster => Ok(()),
            answer => Err(format!("a client of the old cluster was told: {answer:?}")),
        }
    }
}

/// The format of the state in a data directory. That of a snapshot that was installed lies beside the one before.
fn format_of(directory: &Path) -> u32 {
    let markers = fs::read_dir(directory).expect("the directory can be read").flatten();
    let markers = markers.filter_map(|entry| fs::read_to_string(entry.path().join("FORMAT")).ok());
    markers
        .filter_map(|marker| marker.strip_prefix("d-engine versions ")?.split(' ').next()?.parse().ok())
        .max()
        .unwrap_or(0)
}
