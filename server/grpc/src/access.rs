//! The `Access` service: the access policy, users and tokens.

use quorate_admin::access::AccessAdmin;
use quorate_coordination::access::check_connection;
use quorate_core::access::accounts::{Token, USER};
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::access::policy::Policy;
use quorate_core::access::roles::{self, Role};
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, caller_of, to_status};

/// The permissions that `CheckAccess` explains, with their names.
const PERMISSIONS: [(&str, Permissions); 5] = [
    ("create", Permissions::CREATE),
    ("delete", Permissions::DELETE),
    ("read", Permissions::READ),
    ("write", Permissions::WRITE),
    ("admin", Permissions::ADMIN),
];

type Changed = Result<Response<v1::AccountChangeResponse>, Status>;

/// The `Access` service.
#[derive(Debug)]
pub struct AccessService {
    pub(crate) context: ServiceContext,
}

impl AccessService {
    fn admin(&self) -> &AccessAdmin {
        &self.context.administration.access
    }

    /// Describes the policy that is in force on this member, whose configuration may be stricter than the stored one.
    fn describe(&self, mut policy: Policy) -> Response<v1::AccessPolicyResponse> {
        policy.has_admin_roles |= self.context.coordinator.limits().requires_roles;
        Response::new(v1::AccessPolicyResponse {
            policy: policy.entries().into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
            member_settings: self.admin().member_settings.to_vec(),
        })
    }
}

#[tonic::async_trait]
impl v1::access_server::Access for AccessService {
    async fn get_access_policy(
        &self,
        request: Request<v1::GetAccessPolicyRequest>,
    ) -> Result<Response<v1::AccessPolicyResponse>, Status> {
        self.context.authorise("get_access_policy", request, Role::Reader).await?;
        let coordinator = &self.context.coordinator;
        coordinator.reads().wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
        Ok(self.describe(coordinator.authorizer().access().policy()))
    }

    async fn set_access_policy(
        &self,
        request: Request<v1::SetAccessPolicyRequest>,
    ) -> Result<Response<v1::AccessPolicyResponse>, Status> {
        let connection = caller_of(&request);
        let (message, caller) = self.context.authorise("set_access_policy", request, Role::Admin).await?;
        let edit = |policy: &mut Policy| {
            message.changes.iter().try_for_each(|(key, value)| policy.set(key, value))?;
            check_connection(policy.connections, &connection).map_err(|_| {
                let detail = "connections: this value would lock you out, because your current \
                     connection does not meet it; reconnect with TLS (and a client certificate, if the \
                     value requires one) and retry";
                Error::bad_arguments(detail)
            })
        };
        Ok(self.describe(self.admin().set_policy(&caller, edit).await.map_err(to_status)?))
    }

    async fn check_access(
        &self,
        request: Request<v1::CheckAccessRequest>,
    ) -> Result<Response<v1::CheckAccessResponse>, Status> {
        let (message, mut identities) = match request.get_ref().caller {
            true => self.context.open(request, |_| &[])?,
            false => self.context.authorise("check_access", request, Role::Operator).await?,
        };
        let (coordinator, path) = (&self.context.coordinator, message.path);
        coordinator.limits().validate_path(&path).map_err(to_status)?;
        // A caller asks the member that has just denied it, which needs no quorum to explain that.
        if !message.caller {
            let v1::Identity { scheme, id } = message.identity.unwrap_or_default();
            identities =
                self.context.with_superuser(roles::parse(&format!("{scheme}:{id}")).map_err(to_status)?);
            coordinator.reads().wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
        }
        let decisions = coordinator.view().with_state(|state| {
            PERMISSIONS.map(|(name, permission)| {
                let (allowed, reason) = state.explain_access(&path, permission, &identities);
                v1::AccessDecision { permission: name.into(), allowed, reason }
            })
        });
        let access = coordinator.authorizer().access();
        Ok(Response::new(v1::CheckAccessResponse {
            decisions: decisions.into(),
            is_public: access.permits_read(&path, &[]),
            is_subtree_public: access.is_subtree_public(&path),
        }))
    }

    async fn add_user(&self, request: Request<v1::UserPasswordRequest>) -> Changed {
        let (message, caller) = self.context.authorise("add_user", request, Role::Admin).await?;
        changed(self.admin().add_user(&caller, &message.name, &message.password).await)
    }

    async fn change_password(&self, request: Request<v1::UserPasswordRequest>) -> Changed {
        let user = Identity { scheme: USER.into(), id: request.get_ref().name.clone() };
        let mut caller = self.context.identities_of(&request);
        let message = if caller.contains(&user) {
            // Users may change their own password, although they cannot write their node.
            caller.push(Identity::superuser());
            request.into_inner()
        } else {
            self.context.authorise("change_password", request, Role::Admin).await?.0
        };
        changed(self.admin().change_password(&caller, &message.name, &message.password).await)
    }

    async fn remove_user(&self, request: Request<v1::RemoveUserRequest>) -> Changed {
        let (message, caller) = self.context.authorise("remove_user", request, Role::Admin).await?;
        changed(self.admin().remove_user(&caller, &message.name).await)
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersResponse>, Status> {
        self.context.authorise("list_users", request, Role::Operator).await?;
        let users = self.admin().users().await.map_err(to_status)?;
        let users = users.into_iter().map(|(name, changed)| v1::UserInfo { name, changed_ms: changed.0 });
        Ok(Response::new(v1::ListUsersResponse { users: users.collect() }))
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let (message, caller) = self.context.authorise("create_token", request, Role::Admin).await?;
        let created = self.admin().create_token(&caller, &message.name, message.ttl_ms).await;
        let (id, token, record) = created.map_err(to_status)?;
        Ok(Response::new(v1::CreateTokenResponse { info: Some(token_info((id, record))), token }))
    }

    async fn revoke_token(&self, request: Request<v1::RevokeTokenRequest>) -> Changed {
        let (message, caller) = self.context.authorise("revoke_token", request, Role::Admin).await?;
        changed(self.admin().revoke_token(&caller, &message.id).await)
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        self.context.authorise("list_tokens", request, Role::Operator).await?;
        let tokens = self.admin().tokens().await.map_err(to_status)?;
        Ok(Response::new(v1::ListTokensResponse { tokens: tokens.into_iter().map(token_info).collect() }))
    }
}

fn changed(result: Result<Zxid, Error>) -> Changed {
    Ok(Response::new(v1::AccountChangeResponse { zxid: result.map_err(to_status)?.0 }))
}

fn token_info((id, token): (String, Token)) -> v1::TokenInfo {
    v1::TokenInfo { id, name: token.name, expires_ms: token.expiry.0 }
}
