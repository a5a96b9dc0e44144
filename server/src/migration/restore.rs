//! Writes the data directory of one member of a new cluster that continues etcd's history.
//!
//! As with etcd, every member is restored on its own machine. The members must arrive at the same state, cluster ID and
//! incarnations without communicating, so these are derived from the data and the options. Members that were restored
//! from different data therefore belong to different clusters, and reject each other. A member that is left over from
//! an earlier restore of the same data has the same IDs; a vote restriction (`consensus::election::restored`) keeps it
//! from becoming the leader.
//!
//! A backup that d-engine has written, restored as a single member, begins a new restore epoch. The revision's jump
//! depends on the clock, so several members would not agree on it. A cluster of several members, and any cluster from a
//! file that etcd has written, therefore needs the operator's decision: to bump the revision, or to continue it because
//! the data is the old cluster's last state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::{digest, hmac};
use bytes::Buf;
use d_engine_proto::{Epoch, LeaseId, NodeId, Revision, SessionId, limits};

use super::large::LargeValues;
use super::source::{EtcdData, EtcdLease, VersionEvent, check_key_length, for_each_version_event};
use super::{MigrationError, Pass, Progress};
use crate::backup::{RevisionJump, create_data_directory, io_error};
use crate::clock::unix_time;
use crate::config::EtcdMemberInfo;
use crate::consensus::{Member, initial_state_of_new_cluster};
use crate::state_machine::kv::{KvStateMachine, REVISION_GAP, StoreImporter, epoch_after_revision_bump};
use crate::storage::StorageOperation;
use crate::storage::log_engine::LogEngine;
use crate::storage::versions::{KeyVersion, VersionNumbers};

/// etcd's shortest TTL with its default election timeout.
const TTL_SECONDS_MIN: i64 = 2;

/// The node to create from etcd's data, and its cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The node's data directory: empty, or not there yet.
    pub data_directory: PathBuf,
    /// The node's ID, which is one of those in `members`.
    pub node_id: NodeId,
    /// The peer address of every voter, as host:port.
    pub members: BTreeMap<NodeId, String>,
    /// The names that etcd's member list shows until the members have started.
    pub names: BTreeMap<NodeId, String>,
    /// Where clients reach the node, if it is the only member. The members of a larger cluster report their client
    /// addresses when they start.
    pub client_address: Option<String>,
    /// Tells apart clusters of several members that are restored from the same data.
    pub cluster_token: String,
    /// Added to the revision. Unless it is 0, the history is compacted.
    pub revision_bump: u64,
    /// Whether to leave out users and roles, and disable authentication.
    pub without_users: bool,
    /// The engine of the node's log.
    pub log_engine: LogEngine,
    /// Whether the data is the old cluster's last state, as in a planned migration, so that the revision need not jump.
    pub continue_revisions: bool,
}

impl RestoreOptions {
    /// Options that keep all of etcd's data, and leave the revision's jump to the clock.
    #[must_use]
    pub fn new(data_directory: PathBuf, node_id: NodeId, members: BTreeMap<NodeId, String>) -> Self {
        Self {
            data_directory,
            node_id,
            members,
            names: BTreeMap::new(),
            client_address: None,
            cluster_token: String::new(),
            revision_bump: 0,
            without_users: false,
            log_engine: LogEngine::Segments,
            continue_revisions: false,
        }
    }
}

/// The result of [`EtcdData::restore`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Migrated {
    /// The new cluster.
    pub cluster_id: u64,
    /// Its revision.
    pub revision: Revision,
    /// Its oldest revision that can be read.
    pub compacted: Revision,
    /// Its restore epoch: not 0 if the revision was bumped, because the end of etcd's history may then be lost.
    pub epoch: Epoch,
    /// Warnings for the operator, as whole sentences.
    pub warnings: Vec<String>,
}

impl EtcdData {
    /// Creates a node with etcd's keys, history, leases, users and roles. Every lease starts with its full TTL. Blocks,
    /// and needs as much memory as the node will.
    ///
    /// # Errors
    /// If the data exceeds a limit of d-engine, revisions could repeat, or the directory is not empty or cannot be
    /// written. The directory is then left as it was.
    pub fn restore(&self, options: &RestoreOptions, progress: Progress<'_>) -> Result<Migrated, MigrationError> {
        if !options.members.contains_key(&options.node_id) {
            let what = format!("node {} is not one of the members", options.node_id);
            return Err(self.unsupported(what, "add it to the list"));
        }
        let revision = Revision(self.summary.revision.get().saturating_add(options.revision_bump));
        if revision > StoreImporter::REVISION_MAX {
            let what =
                format!("the revision would be {revision}, but at most {} is allowed", StoreImporter::REVISION_MAX);
            return Err(self.unsupported(what, "choose a smaller --bump-revision, or use another snapshot"));
        }
        if self.jumps_by_clock(options) && (self.extension.is_none() || options.members.len() > 1) {
            let what = "if the old cluster took writes after this data was saved, their revisions and fencing tokens \
                        would be issued again";
            let remedy = "pass --bump-revision with more than the revisions since then, including the jumps of earlier \
                          restores, such as 1000000000, or pass --continue-revisions if this is a planned migration \
                          and the writers were stopped first";
            return Err(self.unsupported(what.to_owned(), remedy));
        }
        create_data_directory(&options.data_directory, options.log_engine, |state_directory| {
            self.import_state(state_directory, revision, options, progress)
        })
    }

    /// Whether the operator has left the revision's jump to the clock.
    fn jumps_by_clock(&self, options: &RestoreOptions) -> bool {
        options.revision_bump == 0 && !self.is_revision_bumped && !options.continue_revisions
    }

    /// Builds the store in `state_directory`. Returns the initial writes to the node's Raft log, and the result.
    fn import_state(
        &self,
        state_directory: &Path,
        revision: Revision,
        options: &RestoreOptions,
        progress: Progress<'_>,
    ) -> Result<(Vec<StorageOperation>, Migrated), MigrationError> {
        let mut importer = StoreImporter::create(state_directory)?;
        // etcd allows negative lease IDs, which d-engine does not, so those leases get new IDs.
        let (renumbered, last_lease) = self.lease_ids();
        let lease_id = |id: i64| renumbered.get(&id).copied().unwrap_or(LeaseId(id.cast_unsigned()));
        let mut large_values = LargeValues::default();
        for_each_version_event(&self.bolt, Pass::Restore, progress, |revision, event| match event {
            VersionEvent::Put(kv) => {
                check_key_length(&self.bolt, &kv.key)?;
                large_values.record(&kv.key, kv.value.len());
                // A current key whose lease does not exist never expires in etcd, so it is restored without a lease.
                let is_orphan = self.keys_with_missing_lease.get(&kv.key[..]) == Some(&kv.mod_revision);
                let metadata = VersionNumbers {
                    create_revision: Revision(kv.create_revision.unsigned_abs()),
                    mod_revision: revision,
                    version: kv.version.unsigned_abs(),
                    lease: if is_orphan { LeaseId(0) } else { lease_id(kv.lease) },
                };
                Ok(importer.put(KeyVersion::new(&kv.key, &kv.value, metadata))?)
            }
            VersionEvent::Delete(key) => {
                check_key_length(&self.bolt, &key)?;
                large_values.record(&key, 0);
                Ok(importer.delete(&key, revision)?)
            }
        })?;
        let backup = self.extension.as_ref();
        let is_revision_bumped = options.revision_bump > 0 || self.is_revision_bumped;
        let begins_epoch = self.jumps_by_clock(options);
        let epoch = Epoch(backup.map_or(0, |backup| backup.manifest.epoch));
        // A bump compacts the whole history and raises the epoch. That epoch is derived from the revision and the
        // backup's epoch, not from the clock, so all members agree on it.
        let (compacted, epoch) = match is_revision_bumped {
            true => (revision, epoch_after_revision_bump(revision).max(Epoch(epoch.get().saturating_add(1)))),
            false => (self.summary.compacted, epoch),
        };
        importer.set_revisions_and_epoch(revision, compacted, epoch)?;
        if let Some(backup) = backup {
            // Clients may still use lease and session IDs that were assigned after the backup. So the ID counters skip
            // a gap, unless a new epoch begins, which skips those IDs itself. The gap grows with the revision bump, so
            // that it also skips the IDs that an earlier restore of this backup has assigned.
            let gap = REVISION_GAP + revision.get().saturating_sub(backup.manifest.revision);
            let skip_ids = |last: u64| if begins_epoch { last } else { after_gap(last, gap) };
            let leases = self.leases.values().map(|lease| (lease_id(lease.id), lease.ttl_ms, lease.of_one_key));
            importer.add_leases(leases, LeaseId(skip_ids(backup.last_lease)));
            importer.import_backup_metadata(
                &backup.access,
                SessionId(skip_ids(backup.last_session)),
                backup.feature_level,
            )?;
        } else {
            let ttl_ms = |seconds: i64| {
                seconds.max(TTL_SECONDS_MIN).unsigned_abs().saturating_mul(1000).min(limits::LEASE_TTL_MS_MAX)
            };
            let leases = self.leases.values().map(|lease| (lease_id(lease.id), ttl_ms(lease.ttl), false));
            importer.add_leases(leases, last_lease);
        }

        let seed = self.seed(importer.hash(), options)?;
        if backup.is_none() && !options.without_users {
            let remedy = "change that in etcd and take a new snapshot, or pass --without-users";
            let replayed = self.auth.replay_as_changes(|change| importer.apply_auth_change(change));
            replayed.map_err(|what| self.unsupported(what, remedy))?;
        }
        let derive = |purpose: &str| hmac::sign(&seed, purpose.as_bytes()).as_ref().get_u64().max(1);
        // The membership stores a member's etcd name in the free-form field `application_address`.
        let members = options.members.iter().map(|(id, address)| {
            let client_address = options.client_address.as_ref().filter(|_| options.members.len() == 1);
            let member_info =
                options.names.get(id).map(|name| EtcdMemberInfo { name, client_urls: Vec::new(), moved_from: None });
            let member = Member {
                peer_address: address.clone(),
                client_address: client_address.unwrap_or(address).clone(),
                application_address: member_info.map(|member_info| member_info.to_string()).unwrap_or_default(),
                incarnation: derive(&format!("incarnation of {id}")),
                ..Member::default()
            };
            (*id, member)
        });
        let (cluster_id, earlier_position) = (derive("cluster ID"), None);
        let bootstrap = initial_state_of_new_cluster(cluster_id, options.node_id, members.collect(), earlier_position);
        importer.finish(bootstrap.position, bootstrap.membership.clone())?;
        let warnings = self.warnings(options, renumbered.len());
        let mut migrated = Migrated { cluster_id: bootstrap.cluster_id, revision, compacted, epoch, warnings };
        migrated.warnings.extend(large_values.warning());
        if backup.is_some() && options.without_users {
            KvStateMachine::open(state_directory)?.clear_users()?;
        }
        if begins_epoch {
            let now = unix_time();
            let jumped = KvStateMachine::open(state_directory)?.begin_epoch(
                now,
                RevisionJump::Clock.revision_min(revision, now)?,
                bootstrap.position,
                bootstrap.membership,
            )?;
            (migrated.revision, migrated.compacted, migrated.epoch) = (jumped.revision, jumped.compacted, jumped.epoch);
        } else if backup.is_some() && !is_revision_bumped {
            migrated.warnings.push(
                "if the cluster took writes after this backup, their revisions and fencing tokens will be issued again: \
                 in that case, restore with --bump-revision and --mark-compacted"
                    .to_owned(),
            );
        }
        Ok((bootstrap.operations, migrated))
    }

    /// Returns new IDs for the leases with negative IDs, and the ID after which the new cluster assigns lease IDs.
    fn lease_ids(&self) -> (BTreeMap<i64, LeaseId>, LeaseId) {
        let free = (1..).filter(|id| !self.leases.contains_key(id)).map(|id: i64| LeaseId(id.unsigned_abs()));
        // A d-engine backup keeps all of its lease IDs.
        let negative = self.leases.range(..0).filter(|_| self.extension.is_none());
        let renumbered: BTreeMap<i64, LeaseId> = negative.map(|(id, _)| *id).zip(free).collect();
        let kept = self.leases.range(1..).map(|(id, _)| id.unsigned_abs());
        let greatest = kept.chain(renumbered.values().map(|id| id.get())).max().unwrap_or(0);
        // New IDs begin after a gap: a client may still renew a lease that etcd granted after the snapshot, and must
        // not keep alive a new lease with the same ID.
        (renumbered, LeaseId(if greatest > 0 { after_gap(greatest, REVISION_GAP) } else { 0 }))
    }

    /// The seed for all values that would otherwise be random. It is the same on every member of a multi-member
    /// cluster.
    fn seed(&self, store_hash: u64, options: &RestoreOptions) -> Result<hmac::Key, MigrationError> {
        if options.members.len() == 1 {
            let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
            let failed = io_error("generate random numbers for", &options.data_directory);
            return Ok(key.map_err(|_| failed(std::io::Error::last_os_error()))?);
        }
        let mut digest = digest::Context::new(&digest::SHA256);
        digest.update(&store_hash.to_be_bytes());
        for (id, address) in &options.members {
            digest.update(format!("{id}={address},").as_bytes());
        }
        digest.update(format!("{}:{}", options.cluster_token.len(), options.cluster_token).as_bytes());
        if !options.without_users {
            self.auth.add_to_digest(&mut digest);
        }
        Ok(hmac::Key::new(hmac::HMAC_SHA256, digest.finish().as_ref()))
    }

    fn warnings(&self, options: &RestoreOptions, renumbered_count: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.summary.corruption_alarm {
            warnings.push("etcd had raised a CORRUPT alarm: check that this data is from an intact member".to_owned());
        }
        if renumbered_count > 0 {
            warnings.push(format!(
                "leases with negative IDs got new IDs, so their clients cannot renew them ({renumbered_count} in all)"
            ));
        }
        let is_too_long =
            |lease: &&EtcdLease| u64::try_from(lease.ttl).is_ok_and(|ttl| ttl > limits::LEASE_TTL_MS_MAX / 1000);
        if let shortened @ 1.. = self.leases.values().filter(is_too_long).count() {
            warnings.push(format!("leases with a TTL above one year now have a TTL of one year ({shortened} in all)"));
        }
        if !self.keys_with_missing_lease.is_empty() {
            let keys = self.keys_with_missing_lease.len();
            warnings.push(format!("keys whose lease does not exist in etcd were restored without one ({keys} in all)"));
        }
        if self.extension.is_none() && !options.without_users {
            warnings.extend(self.auth.missing_passwords_warning());
        }
        warnings
    }

    fn unsupported(&self, what: String, remedy: &'static str) -> MigrationError {
        MigrationError::Unsupported { path: self.bolt.path().to_owned(), what, remedy }
    }
}

/// Returns `last + gap`, or `last` if too few IDs would remain below `i64::MAX`, the limit of etcd's signed IDs.
fn after_gap(last: u64, gap: u64) -> u64 {
    if last < i64::MAX.unsigned_abs() - REVISION_GAP - gap { last + gap } else { last }
}
