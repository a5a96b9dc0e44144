//! `etcdserverpb.Auth`: user and role management, and authentication. The state machine validates each change of a user
//! or role, and supplies most of the error texts.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use d_engine_proto::ErrorCode;
use d_engine_proto::etcd::auth_server::Auth;
use d_engine_proto::etcd::permission::Type;
use d_engine_proto::etcd::{self, ResponseHeader};
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::{self, AccessMode, password::Form};
use tonic::{Request, Response, Status};

use super::error::to_status;
use super::{EtcdService, RequestContext, to_etcd_header, translate};
use crate::engine::{Engine, EngineError};
use crate::migration::grant_to_etcd_permission;
use crate::services::RpcResult;
use crate::state_machine::kv::{AccessError, ROOT};

impl EtcdService {
    async fn change_auth<T>(&self, request: &Request<T>, change: Change) -> Result<Option<ResponseHeader>, Status> {
        let RequestContext { engine, deadline } = self.request_context(request).await?;
        if let Err(denied) = engine.authorize_admin_linearizably(deadline).await {
            engine.audit_permission_check("Access/Change", None, Err(&denied));
            return Err(to_status(denied));
        }
        let change = Some(v1::AccessChange { change: Some(change) });
        let changed = engine.change_auth(v1::ChangeAccessRequest { change }, deadline).await;
        Ok(to_etcd_header(changed.map_err(to_auth_status)?.header))
    }

    /// Reads the users and roles that the caller may see. With `needs_admin`, any caller but an administrator is
    /// denied.
    async fn read_users_and_roles<T>(
        &self,
        request: &Request<T>,
        needs_admin: bool,
    ) -> Result<v1::ShowAccessResponse, Status> {
        let RequestContext { engine, deadline } = self.request_context(request).await?;
        if needs_admin {
            let authorized = engine.authorize_admin_linearizably(deadline).await;
            engine.audit_if_denied("Access/Show", authorized).map_err(to_status)?;
        }
        let shown = engine.show_users_and_roles(v1::ShowAccessRequest::default(), deadline).await;
        engine.audit_result("Access/Show", shown).map_err(to_status)
    }

    /// The error for a user or role that the caller cannot see. Only an administrator learns whether it exists.
    fn not_found<T>(&self, request: &Request<T>, error: AccessError) -> Status {
        let engine = self.authenticator.engine_for_caller(request);
        match engine.audit_if_denied("Access/Show", engine.authorize_admin()) {
            Ok(()) => to_auth_status(EngineError::Refused(error.into())),
            Err(denied) => to_status(denied),
        }
    }
}

/// Converts an error into etcd's status. A change that this node (`Refused`) or the state machine (`Rejected`) has
/// found invalid keeps its text, because [`AccessError`] has the same texts as etcd.
fn to_auth_status(error: EngineError) -> Status {
    match &error {
        EngineError::Refused(_) | EngineError::Rejected { outcome: v1::Outcome::NotApplied, cause: None, .. } => {
            match error.code() {
                code @ (ErrorCode::FailedPrecondition | ErrorCode::InvalidArgument) => {
                    Status::new(code.grpc(), format!("etcdserver: {error}"))
                }
                _ => to_status(error),
            }
        }
        _ => to_status(error),
    }
}

/// The password of a request. As in etcd, `hashed` is a bcrypt hash in base64, and is used only if `text` is empty.
fn to_password(text: String, hashed: &str) -> Result<v1::Password, Status> {
    if !text.is_empty() || hashed.is_empty() {
        return Ok(v1::Password { form: Some(Form::Text(text)) });
    }
    let Some(hash) = BASE64_STANDARD.decode(hashed).ok().and_then(|hash| String::from_utf8(hash).ok()) else {
        return Err(Status::invalid_argument("etcdserver: hashedPassword is not a bcrypt hash encoded in base64"));
    };
    Engine::password_from_bcrypt(&hash).map_err(to_auth_status)
}

/// Builds the permission on a key range that is granted to a role or revoked from it. A revocation has no
/// `permission_type`.
fn to_role_grant(
    role: String,
    key: &Bytes,
    range_end: &Bytes,
    permission_type: Option<Type>,
) -> Result<v1::RoleGrant, Status> {
    if key.is_empty() {
        return Err(to_auth_status(EngineError::Refused(AccessError::Invalid.into())));
    }
    let grant = v1::Grant {
        range: Some(translate::permission_key_range(key, range_end)),
        read: matches!(permission_type, Some(Type::Read | Type::Readwrite)),
        write: matches!(permission_type, Some(Type::Write | Type::Readwrite)),
    };
    Ok(v1::RoleGrant { role, grant: Some(grant) })
}

#[tonic::async_trait]
impl Auth for EtcdService {
    async fn auth_enable(&self, request: Request<etcd::AuthEnableRequest>) -> RpcResult<etcd::AuthEnableResponse> {
        let header = self.change_auth(&request, Change::SetMode(AccessMode::On.into())).await?;
        Ok(Response::new(etcd::AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, request: Request<etcd::AuthDisableRequest>) -> RpcResult<etcd::AuthDisableResponse> {
        let header = self.change_auth(&request, Change::SetMode(AccessMode::Off.into())).await?;
        Ok(Response::new(etcd::AuthDisableResponse { header }))
    }

    /// This request needs no credentials, except from another host. Clients do not need it to log in: etcd itself serves
    /// it only to an administrator.
    async fn auth_status(&self, request: Request<etcd::AuthStatusRequest>) -> RpcResult<etcd::AuthStatusResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        engine.authenticate_other_host().await.map_err(to_status)?;
        let auth_state =
            engine.with_all_permissions().show_users_and_roles(v1::ShowAccessRequest::default(), deadline).await;
        let auth_state = auth_state.map_err(to_status)?;
        let (enabled, auth_revision) = (auth_state.mode() == AccessMode::On, auth_state.access_revision);
        Ok(Response::new(etcd::AuthStatusResponse {
            header: to_etcd_header(auth_state.header),
            enabled,
            auth_revision,
        }))
    }

    /// Fails while authentication is disabled. Clients then continue without a token.
    async fn authenticate(&self, request: Request<etcd::AuthenticateRequest>) -> RpcResult<etcd::AuthenticateResponse> {
        let (engine, deadline) =
            (self.authenticator.engine_for_caller(&request), self.deadlines.for_request(&request)?);
        let etcd::AuthenticateRequest { name: user, password } = request.into_inner();
        let login = engine.login(v1::LoginRequest { user, password }, deadline).await.map_err(to_status)?;
        Ok(Response::new(etcd::AuthenticateResponse { header: to_etcd_header(login.header), token: login.token }))
    }

    async fn user_add(&self, request: Request<etcd::AuthUserAddRequest>) -> RpcResult<etcd::AuthUserAddResponse> {
        let etcd::AuthUserAddRequest { name: user, password: text, options, hashed_password } =
            request.get_ref().clone();
        // etcd accepts a new user with an empty password, and tools add users for client certificates that way.
        let has_no_password =
            options.is_some_and(|options| options.no_password) || text.is_empty() && hashed_password.is_empty();
        let password = if has_no_password { None } else { Some(to_password(text, &hashed_password)?) };
        let header =
            self.change_auth(&request, Change::AddUser(v1::UserPassword { user, password, keep_old: false })).await?;
        Ok(Response::new(etcd::AuthUserAddResponse { header }))
    }

    async fn user_get(&self, request: Request<etcd::AuthUserGetRequest>) -> RpcResult<etcd::AuthUserGetResponse> {
        let needs_admin = false;
        let auth_state = self.read_users_and_roles(&request, needs_admin).await?;
        let name = &request.get_ref().name;
        let user = auth_state.users.into_iter().find(|user| user.name == *name);
        let user = user.ok_or_else(|| self.not_found(&request, AccessError::UserNotFound))?;
        Ok(Response::new(etcd::AuthUserGetResponse { header: to_etcd_header(auth_state.header), roles: user.roles }))
    }

    async fn user_list(&self, request: Request<etcd::AuthUserListRequest>) -> RpcResult<etcd::AuthUserListResponse> {
        let needs_admin = true;
        let auth_state = self.read_users_and_roles(&request, needs_admin).await?;
        let users = auth_state.users.into_iter().map(|user| user.name).collect();
        Ok(Response::new(etcd::AuthUserListResponse { header: to_etcd_header(auth_state.header), users }))
    }

    async fn user_delete(
        &self,
        request: Request<etcd::AuthUserDeleteRequest>,
    ) -> RpcResult<etcd::AuthUserDeleteResponse> {
        let header = self.change_auth(&request, Change::DeleteUser(request.get_ref().name.clone())).await?;
        Ok(Response::new(etcd::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<etcd::AuthUserChangePasswordRequest>,
    ) -> RpcResult<etcd::AuthUserChangePasswordResponse> {
        let etcd::AuthUserChangePasswordRequest { name: user, password: text, hashed_password } =
            request.get_ref().clone();
        let update = v1::UserPassword { user, password: Some(to_password(text, &hashed_password)?), keep_old: false };
        let header = self.change_auth(&request, Change::SetPassword(update)).await?;
        Ok(Response::new(etcd::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<etcd::AuthUserGrantRoleRequest>,
    ) -> RpcResult<etcd::AuthUserGrantRoleResponse> {
        let etcd::AuthUserGrantRoleRequest { user, role } = request.get_ref().clone();
        let header = self.change_auth(&request, Change::GiveRole(v1::UserRole { user, role })).await?;
        Ok(Response::new(etcd::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<etcd::AuthUserRevokeRoleRequest>,
    ) -> RpcResult<etcd::AuthUserRevokeRoleResponse> {
        let etcd::AuthUserRevokeRoleRequest { name: user, role } = request.get_ref().clone();
        let header = self.change_auth(&request, Change::TakeRole(v1::UserRole { user, role })).await?;
        Ok(Response::new(etcd::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<etcd::AuthRoleAddRequest>) -> RpcResult<etcd::AuthRoleAddResponse> {
        let header = self.change_auth(&request, Change::AddRole(request.get_ref().name.clone())).await?;
        Ok(Response::new(etcd::AuthRoleAddResponse { header }))
    }

    async fn role_get(&self, request: Request<etcd::AuthRoleGetRequest>) -> RpcResult<etcd::AuthRoleGetResponse> {
        let needs_admin = false;
        let auth_state = self.read_users_and_roles(&request, needs_admin).await?;
        let name = &request.get_ref().role;
        let role = auth_state.roles.into_iter().find(|role| role.name == *name);
        let role = role.ok_or_else(|| self.not_found(&request, AccessError::RoleNotFound))?;
        // The role `root` may read and write all keys.
        let perm = if name == ROOT {
            let (perm_type, range_end) = (Type::Readwrite.into(), Bytes::from_static(b"\0"));
            vec![etcd::Permission { perm_type, key: Bytes::new(), range_end }]
        } else {
            role.grants.into_iter().map(grant_to_etcd_permission).collect()
        };
        Ok(Response::new(etcd::AuthRoleGetResponse { header: to_etcd_header(auth_state.header), perm }))
    }

    async fn role_list(&self, request: Request<etcd::AuthRoleListRequest>) -> RpcResult<etcd::AuthRoleListResponse> {
        let needs_admin = true;
        let auth_state = self.read_users_and_roles(&request, needs_admin).await?;
        let roles = auth_state.roles.into_iter().map(|role| role.name).collect();
        Ok(Response::new(etcd::AuthRoleListResponse { header: to_etcd_header(auth_state.header), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<etcd::AuthRoleDeleteRequest>,
    ) -> RpcResult<etcd::AuthRoleDeleteResponse> {
        let header = self.change_auth(&request, Change::DeleteRole(request.get_ref().role.clone())).await?;
        Ok(Response::new(etcd::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<etcd::AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<etcd::AuthRoleGrantPermissionResponse> {
        let etcd::AuthRoleGrantPermissionRequest { name, perm } = request.get_ref().clone();
        let perm = perm.ok_or_else(|| to_auth_status(EngineError::Refused(AccessError::NothingGranted.into())))?;
        let grant = to_role_grant(name, &perm.key, &perm.range_end, Some(perm.perm_type()))?;
        let header = self.change_auth(&request, Change::Grant(grant)).await?;
        Ok(Response::new(etcd::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<etcd::AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<etcd::AuthRoleRevokePermissionResponse> {
        let etcd::AuthRoleRevokePermissionRequest { role, key, range_end } = request.get_ref().clone();
        let permission_type = None;
        let revoked = to_role_grant(role, &key, &range_end, permission_type)?;
        let header = self.change_auth(&request, Change::Revoke(revoked)).await?;
        Ok(Response::new(etcd::AuthRoleRevokePermissionResponse { header }))
    }
}
