//! The admin API's route table: each route's method, path and required permission.
//!
//! The router, the OpenAPI document, the tests and the authorization of forwarded commands all use this table. A request
//! is checked against it before its handler runs. Operations then check the caller's role for the specific scope and
//! region.

use crate::caller::{Exception, Permission};
use cryptorun_core::model::users::Role;

/// One entry of the route table.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// `get`, `post` or `delete`.
    pub method: &'static str,
    /// The path template, with `{parameters}`.
    pub path: &'static str,
    /// The required permission. Operations on one scope also check that the role covers that scope.
    pub permission: Permission,
    /// Whether the route affects the whole cluster, so that a role limited to a tier or region is not enough.
    pub is_cluster_wide: bool,
    /// Whether only the leader serves the route, because only the leader is sure to know the latest roles. Other nodes
    /// redirect to the leader.
    pub is_leader_only: bool,
    /// The one-line summary in the OpenAPI document.
    pub summary: &'static str,
}

const ANY_IDENTITY: Permission = Permission::Any;
const READER: Permission = Permission::Role(Role::Reader);
const READER_OR_WORKER: Permission = Permission::RoleOrWorker(Role::Reader);
const OPERATOR: Permission = Permission::Role(Role::Operator);
const APPROVER: Permission = Permission::Role(Role::Approver);
const WORKER: Permission = Permission::Worker;
const ANY_WORKER: Permission = Permission::AnyWorker;
const SESSION_OWNER: Permission = Permission::SessionOwner;
const ADMIN: Permission = Permission::Role(Role::Admin);
const READER_OR_SUSPENDED: Permission = Permission::RoleOr(Role::Reader, Exception::SuspendedUser);
const READER_OR_GUEST: Permission = Permission::RoleOr(Role::Reader, Exception::Guest);
const ADMIN_OR_APPROVER: Permission = Permission::RoleOr(Role::Admin, Exception::Approver);
const GUEST: Permission = Permission::Guest;
const BACKUP: Permission = Permission::RoleOr(Role::Backup, Exception::Worker);
const READER_OR_BACKUP: Permission = Permission::RoleOr(Role::Reader, Exception::Worker);

const fn is_present(words: &[&str]) -> bool {
    !words.is_empty()
}

macro_rules! routes {
    ($(
        $what:literal
        $method:ident $path:literal $need:ident $(over $reach:ident)? $(at $leader:ident)?;
    )*) => {
        /// Every route of version 1.
        pub const ROUTES: &[Route] = &[$(Route {
            method: stringify!($method),
            path: $path,
            permission: $need,
            is_cluster_wide: is_present(&[$(stringify!($reach))?]),
            is_leader_only: is_present(&[$(stringify!($leader))?]),
            summary: $what,
        }),*];
    };
}

routes! {
    "Get the cluster's status and the caller's next steps"
    get "/v1/status" READER;
    "List scopes"
    get "/v1/scopes" READER_OR_WORKER;
    "Get a scope"
    get "/v1/scopes/{tier}/{group}" READER_OR_WORKER;
    "List the pairs that the scopes' rules select, now or in the past"
    get "/v1/universe" READER;
    "List regions with their links and health"
    get "/v1/regions" READER;
    "Get a drain's plan or progress"
    get "/v1/regions/{region}/drain" READER;
    "Request a drain"
    post "/v1/regions/{region}/drain" OPERATOR over everything;
    "End a drain"
    delete "/v1/regions/{region}/drain" OPERATOR over everything;
    "Plan the failover of all scopes of a region"
    get "/v1/regions/{region}/failover" READER;
    "Request or approve the failover of all scopes of a region; leader only"
    post "/v1/regions/{region}/failover" OPERATOR at leader;
    "List workers' sessions"
    get "/v1/sessions" READER;
    "Open the session of a worker or an application"
    post "/v1/sessions" SESSION_OWNER;
    "Renew a session and its leases"
    post "/v1/sessions/{id}/renew" SESSION_OWNER;
    "Release a lease"
    post "/v1/sessions/{id}/release" SESSION_OWNER;
    "Hand a lease over during a switchover"
    post "/v1/sessions/{id}/handover" SESSION_OWNER;
    "Record the result of a trade comparison between regions"
    post "/v1/sessions/{id}/comparisons" WORKER;
    "Audit a destructive request before a worker carries it out"
    post "/v1/sessions/{id}/acts" WORKER;
    "Record the pairs that enter and leave a scope, as its holder"
    post "/v1/sessions/{id}/universe" WORKER;
    "Get the scopes and pairs of the calling worker's region"
    get "/v1/assignment" WORKER;
    "End a session and release its leases"
    delete "/v1/sessions/{id}" SESSION_OWNER;
    "Stream a session's directives"
    get "/v1/sessions/{id}/directives" SESSION_OWNER;
    "Stream lease changes and validity; ends when this node loses the quorum"
    get "/v1/leases" READER_OR_WORKER;
    "Request a promotion, or plan it with dry_run (the default)"
    post "/v1/promotions" READER;
    "List promotions, newest first"
    get "/v1/promotions" READER;
    "Get a promotion"
    get "/v1/promotions/{id}" READER;
    "Approve a promotion; leader only"
    post "/v1/promotions/{id}/approve" APPROVER at leader;
    "Proceed with a promotion without the missing approvals; leader only"
    post "/v1/promotions/{id}/break-glass" APPROVER at leader;
    "Review a break-glass promotion"
    post "/v1/promotions/{id}/review" APPROVER at leader;
    "Deny a promotion; leader only"
    post "/v1/promotions/{id}/deny" APPROVER at leader;
    "Cancel a promotion"
    post "/v1/promotions/{id}/cancel" OPERATOR;
    "Pause automatic failover of a scope"
    post "/v1/pauses" OPERATOR;
    "End a pause"
    delete "/v1/pauses" OPERATOR;
    "Replay recorded reports through the controller's logic"
    post "/v1/simulations" READER;
    "Export a recorded time window for offline replay"
    get "/v1/incident" READER;
    "Get the outcome of the caller's request by its idempotency key"
    get "/v1/requests/{key}" ANY_IDENTITY;
    "Explain from the recorded history why an unhealthy scope did not move"
    get "/v1/refusals" READER;
    "Explain which kind of promotion is possible for a target"
    get "/v1/explain" READER;
    "List notification drivers and recent deliveries"
    get "/v1/notify" READER;
    "Send a test notification; leader only"
    post "/v1/notify/test" OPERATOR at leader;
    "List audit entries"
    get "/v1/audit" READER_OR_BACKUP;
    "Verify the audit log's hash chain"
    get "/v1/audit/verify" READER;
    "Get the end of the audit log, signed by this node"
    get "/v1/audit/checkpoint" READER;
    "Get an inclusion proof for an audit entry"
    get "/v1/audit/{seq}/proof" READER;
    "Redirect to the worker's journal of accepted and rejected writes"
    get "/v1/journal" READER;
    "Get members, timings and the state hash"
    get "/v1/cluster" READER;
    "Initialize the cluster"
    post "/v1/cluster/init" ANY_IDENTITY;
    "Transfer leadership; leader only"
    post "/v1/cluster/transfer-leader" ADMIN over everything at leader;
    "Add or replace a member; leader only"
    post "/v1/cluster/members" ADMIN over everything at leader;
    "Remove a member; leader only"
    delete "/v1/cluster/members/{node}" ADMIN over everything at leader;
    "Get this node's status; needs no quorum"
    get "/v1/cluster/node" READER;
    "Get every node's status and compare their states"
    get "/v1/cluster/nodes" READER;
    "List every node's certificates and trusted CAs"
    get "/v1/cluster/certs" READER;
    "Get this process's certificates and trusted CAs; workers serve it too"
    get "/v1/certs" READER;
    "Write a snapshot on this node"
    post "/v1/cluster/snapshot" ADMIN over everything;
    "Set the regions that are preferred as leader"
    post "/v1/cluster/preference" ADMIN over everything;
    "Get a backup"
    get "/v1/cluster/backup" BACKUP over everything;
    "Start a restore from a backup"
    post "/v1/cluster/restore" ANY_IDENTITY;
    "Upload the next part of a backup"
    post "/v1/cluster/restore/parts" ANY_IDENTITY;
    "Finish a restore"
    post "/v1/cluster/restore/finish" ANY_IDENTITY;
    "List reviews of diverged writes, newest first"
    get "/v1/reviews" READER;
    "Claim a review"
    post "/v1/reviews/{id}/claim" APPROVER;
    "Decide a review"
    post "/v1/reviews/{id}/decide" APPROVER;
    "List each scope's last fork merge"
    get "/v1/reconciliations" READER;
    "Merge reviewed forks"
    post "/v1/reconciliations" APPROVER;
    "Get the replicated configuration"
    get "/v1/config" READER;
    "Compare a configuration with the replicated one"
    post "/v1/config/diff" READER;
    "List rule changes, newest first"
    get "/v1/rules" READER;
    "Get a rule change"
    get "/v1/rules/{id}" READER;
    "Request a rule change; leader only"
    post "/v1/rules" ADMIN_OR_APPROVER over everything at leader;
    "Approve a rule change; leader only"
    post "/v1/rules/{id}/approve" APPROVER over everything at leader;
    "Deny a rule change; leader only"
    post "/v1/rules/{id}/deny" APPROVER over everything at leader;
    "Cancel a rule change"
    post "/v1/rules/{id}/cancel" OPERATOR;
    "Get the roster with all its entries"
    get "/v1/roster" READER;
    "Offer the caller's key for the first roster"
    post "/v1/roster/keys" APPROVER;
    "Return the roster entries that a restored or new cluster lacks"
    post "/v1/roster/entries" ANY_WORKER;
    "Offer the calling worker's key, with its signature of the connection's TLS key"
    post "/v1/roster/workers" ANY_WORKER;
    "List the statements of the requests that wait for signatures"
    get "/v1/statements" READER_OR_SUSPENDED;
    "Get the statement to sign for a promotion or a rule change"
    get "/v1/statements/{id}" READER_OR_SUSPENDED;
    "Approve, break glass or review with a signature, whose key decides the user; leader only"
    post "/v1/statements/{id}/signatures" READER_OR_SUSPENDED at leader;
    "Record an invitation; only an admin may, unless it is for a recovery"
    post "/v1/invitations" APPROVER over everything;
    "Get an invitation and its progress"
    get "/v1/invitations/{guest}" READER_OR_GUEST;
    "Use an invitation"
    post "/v1/invitations/{guest}/join" GUEST;
    "Deliver an invited user's certificate, as the inviter or an admin"
    post "/v1/invitations/{guest}/certificate" APPROVER over everything;
    "Get the caller's identity and roles"
    get "/v1/whoami" ANY_IDENTITY;
    "Get this OpenAPI document"
    get "/v1/openapi.json" ANY_IDENTITY;
}

/// Looks up a route. Panics if it is not in the table, which is a compile error in a `const` context.
pub(crate) const fn route(method: &str, path: &str) -> &'static Route {
    let mut at = 0;
    while at < ROUTES.len() {
        if const_str_eq(ROUTES[at].method, method) && const_str_eq(ROUTES[at].path, path) {
            return &ROUTES[at];
        }
        at += 1;
    }
    panic!("no such route")
}

const fn const_str_eq(a: &str, b: &str) -> bool {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}
