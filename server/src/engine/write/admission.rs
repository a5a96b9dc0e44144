//! Decides whether a write may enter the log. Every write of every API passes [`Engine::admit`], and a forwarded one
//! passes it again on the leader. Nothing else creates an [`AdmittedWrite`], which is what
//! [`proposal`](super::proposal) takes.

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, command::Command};
use tokio::time::Instant;

use super::sessions;
use crate::consensus::{FeatureLevel, FeatureLevelError, Role};
use crate::engine::auth::audit::AuditEvent;
use crate::engine::operation::take_session;
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{self, KeyAccess, Store, any_key_access, required_feature_level};

pub(in crate::engine) enum WriteSource<'a> {
    Caller {
        /// Whether a follower forwards the write, instead of redirecting to the leader.
        forwards: bool,
        trace: Option<v1::TraceContext>,
        /// Receives the audit event, which is written once the write has completed.
        audit: &'a OnceLock<Box<AuditEvent>>,
        /// An empty buffer for the encoded command. Many commands may share it.
        buffer: &'a mut BytesMut,
    },
    /// Another member, which has admitted the write from its own caller and forwarded it. The encoding is kept, because
    /// it may have fields of a newer version.
    Forwarded { encoded: Bytes },
}

/// A command that has passed every check, encoded for the log.
pub(in crate::engine) struct AdmittedWrite {
    pub(super) encoded: Bytes,
    pub(super) level: FeatureLevel,
    /// Whether this is an etcd transaction, which is proposed again if the transactions before it in the same log entry
    /// have used up their shared limit on keys and bytes.
    pub(super) is_etcd_txn: bool,
    pub(super) is_stamped: bool,
    #[cfg(fault_points)]
    pub(super) method: &'static str,
}

impl Engine {
    /// Audits, validates and authorizes a write, checks the quota and the headroom, and encodes the write with its
    /// trace. A write that [must wait](Self::admission_may_wait) comes here through
    /// [`wait_and_admit`](Self::wait_and_admit).
    #[inline]
    pub(in crate::engine) fn admit(
        &self,
        mut write: v1::Command,
        source: WriteSource<'_>,
    ) -> Result<AdmittedWrite, EngineError> {
        // Only the member that received the write from the client audits it and applies its own settings. The leader
        // skips this block for a forwarded write.
        if let (WriteSource::Caller { audit, .. }, Some(command)) = (&source, &mut write.command) {
            self.begin_audit(command, audit);
            if !self.inner.config.leases_enabled && creates_lease(command) {
                return Err(EngineError::LeasesDisabled);
            }
            sessions::set_default_ttl(command);
            // The client session moves from the request to the enclosing command, where deduplication looks for it.
            write.session = take_session(command);
            self.check_request_size(prost::Message::encoded_len(&write))?;
        }
        kv::validate(&write)?;
        // Authorization comes before the quota check, whose error reveals whether a key exists.
        let permitted = match source {
            WriteSource::Caller { .. } => self.authorize_command(&mut write),
            WriteSource::Forwarded { .. } => self.authorize_forwarded_command(&write),
        };
        // A follower's permissions may be stale, so its denial becomes a redirect to the leader. A follower that
        // forwards gets the denial itself, so that the calling code can catch up and try again.
        if source.forwards() { permitted } else { self.redirect_to_leader_if_denied(permitted) }?;
        let command = write.command.as_ref().ok_or_else(|| EngineError::internal("a valid write has no command"))?;
        // The leader enforces the quota and the headroom, and only it knows the other members' headroom.
        if self.is_near_storage_limit() {
            if self.consensus().role() == Role::Leader {
                self.check_quota_and_headroom(command)?;
            } else if source.forwards() {
                // This node may be elected while the write waits for a leader, and does not admit it again then.
                self.check_quota(command)?;
            }
        }
        let stamp = matches!(source, WriteSource::Caller { .. }).then(|| self.stamp_if_needed(command)).flatten();
        Ok(AdmittedWrite {
            is_stamped: stamp.is_some() || write.stamp.is_some(),
            level: required_feature_level(command),
            is_etcd_txn: matches!(command, Command::Plan(_)),
            #[cfg(fault_points)]
            method: crate::engine::operation::method_of_command(command),
            encoded: match source {
                WriteSource::Caller { trace, buffer, .. } => {
                    sessions::encode(v1::Command { trace, stamp, ..write }, buffer)
                }
                WriteSource::Forwarded { encoded } => encoded,
            },
        })
    }

    /// Whether the admission of a command may have to wait for other members. That is so if its feature level is not in
    /// use yet, or if it revokes a lease for a caller whom `tls.access_file` limits: only this node has that file, so
    /// it must first catch up to know all keys of the lease.
    #[inline]
    pub(in crate::engine) fn admission_may_wait(&self, command: &Command) -> bool {
        matches!(command, Command::LeaseRevoke(_)) && self.has_access_file()
            || !self.is_level_in_use(required_feature_level(command))
    }

    /// As [`admit`](Self::admit), but also does the waiting that some writes need.
    pub(super) async fn wait_and_admit(
        &self,
        write: v1::Command,
        source: WriteSource<'_>,
        deadline: Deadline,
    ) -> Result<AdmittedWrite, EngineError> {
        if let (WriteSource::Caller { audit, .. }, Some(command)) = (&source, &write.command) {
            self.catch_up_for_revoke(command, deadline).await.inspect_err(|_| self.begin_audit(command, audit))?;
        }
        let forwards = source.forwards();
        let admitted = self.admit(write, source)?;
        // The members' feature levels are checked only after admission, so that a denied write causes no work on other
        // members.
        if !self.is_level_in_use(admitted.level) {
            if !forwards && self.consensus().role() != Role::Leader {
                return Err(self.not_leader());
            }
            // Boxed, to keep the futures of other writes small.
            let checked = Box::pin(self.check_all_members_support(admitted.level, deadline)).await;
            checked.map_err(|reason| self.unsupported_feature_error(admitted.level, &reason))?;
        }
        Ok(admitted)
    }

    fn begin_audit(&self, command: &Command, audit: &OnceLock<Box<AuditEvent>>) {
        if let Some(event) = self.command_audit_event(command) {
            audit.get_or_init(|| event);
        }
    }

    /// The cluster's feature level, as far as this node has applied the log.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.inner.kv.with_store(Store::feature_level)
    }

    /// Whether this node has applied a command of this level or a higher one. From then on, no node without the level
    /// can join.
    fn is_level_in_use(&self, level: FeatureLevel) -> bool {
        level == FeatureLevel::Base || level <= self.feature_level()
    }

    async fn check_all_members_support(
        &self,
        level: FeatureLevel,
        deadline: Deadline,
    ) -> Result<(), FeatureLevelError> {
        // Wait at most a quarter of the remaining time, so that a hung member leaves time for the leader's own check,
        // and for the write itself.
        self.consensus()
            .check_members_support_level(level, deadline.saturating_duration_since(Instant::now()) / 4)
            .await
    }

    fn unsupported_feature_error(&self, level: FeatureLevel, reason: &FeatureLevelError) -> EngineError {
        let feature = level.info();
        let message =
            format!("{} need version {} or later on every member, but {reason}", feature.name, feature.release);
        if matches!(reason, FeatureLevelError::OlderMember(_)) {
            return EngineError::of(ErrorCode::Unsupported, v1::Outcome::NotApplied, message);
        }
        self.unavailable(message)
    }
}

impl WriteSource<'_> {
    fn forwards(&self) -> bool {
        matches!(self, Self::Caller { forwards: true, .. })
    }
}

fn creates_lease(command: &Command) -> bool {
    matches!(command, Command::LeaseGrant(_))
        || any_key_access(command, |access| match access {
            KeyAccess::Put { ttl_ms, .. } | KeyAccess::Increment { ttl_ms, .. } => ttl_ms != 0,
            KeyAccess::Read(_) | KeyAccess::Delete(_) => false,
        })
}
