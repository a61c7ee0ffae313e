//! Example requests for the OpenAPI document. The role tests send all of them.

use cryptorun_core::model::statement::{Statement, action};
use cryptorun_core::types::ssh::PrivateKey;
use serde_json::{Value, json};

/// Returns an example value for a path parameter.
pub fn parameter(path: &str, name: &str) -> &'static str {
    match name {
        "tier" => "warm",
        "group" => "global",
        "region" => "us-west-2",
        "node" => "4",
        "key" => "3f6f1c0a",
        "seq" => "1",
        "guest" => "invitation-3f6f1c0a",
        _ if path.contains("/sessions/") => "w-us-east-1.00000000000000ab",
        _ if path.contains("/rules/") => "R-3",
        _ if path.contains("/reviews/") => "1",
        _ => "P-7",
    }
}

/// Returns an example body, or `None` if the route takes no body or a large one, such as a backup.
pub fn body(path: &str) -> Option<Value> {
    let end = json!({ "seq": 812, "hash": "0".repeat(64) });
    let reason_body = |reason: &str| json!({ "reason": reason });
    let key = PrivateKey::from_seed([1; 32]);
    let statement = Statement::new(action::CHANGE_ROSTER);
    let pem = |label: &str| format!("-----BEGIN {label}-----\n…\n-----END {label}-----\n");
    Some(match path {
        "/v1/roster/keys" => json!({ "key": key.public_key() }),
        "/v1/roster/workers" => json!(cryptorun_core::model::worker_key::TlsKeyProof::new(
            &key,
            "us-east-1/w1",
            cryptorun_core::types::position::Hash::ZERO
        )),
        "/v1/roster/entries" => json!({
            "entries": [{ "statement": statement, "signatures": { "ana": key.sign(&statement.0) } }],
        }),
        "/v1/statements/{id}/signatures" => {
            json!({ "purpose": "approve", "signature": key.sign(&statement.0), "reason": "agreed" })
        }
        "/v1/invitations" => {
            json!({ "guest": parameter(path, "guest"), "user": "ben", "recovers": null, "unsigned": false })
        }
        "/v1/invitations/{guest}/join" => {
            json!({ "key": key.public_key(), "certificate_request": pem("CERTIFICATE REQUEST") })
        }
        "/v1/invitations/{guest}/certificate" => json!({ "certificate": pem("CERTIFICATE") }),
        "/v1/sessions" => {
            let addresses = json!({ "api": "w1:7410", "data": "w1:7411" });
            json!({ "cluster_version": 7, "boot": "00000000000000ab", "addresses": addresses })
        }
        "/v1/sessions/{id}/release" => {
            json!({ "scope": "warm/global", "token": "0.3", "end": end, "keep_for_ms": 60_000 })
        }
        "/v1/sessions/{id}/handover" => json!({ "promotion": "P-7", "token": "0.3", "end": end }),
        "/v1/sessions/{id}/universe" => json!({
            "scope": "warm/global", "token": "0.3", "venue": "kraken", "revision": 7,
            "entered": ["SOL/USD"], "left": { "LUNA/USD": "delisted" }, "problem": null,
        }),
        "/v1/promotions" => json!({
            "kind": "switchover", "tier": "warm", "to": "us-west-2", "reason": "kernel update",
            "dry_run": true,
        }),
        "/v1/promotions/{id}/approve" | "/v1/rules/{id}/approve" => reason_body("agreed"),
        "/v1/promotions/{id}/deny" | "/v1/rules/{id}/deny" => reason_body("it is back in a minute"),
        "/v1/promotions/{id}/cancel" | "/v1/rules/{id}/cancel" => {
            reason_body("not needed any more")
        }
        "/v1/promotions/{id}/break-glass" => reason_body("no answer from ben and eve since 03:01"),
        "/v1/promotions/{id}/review" => reason_body("the region was gone"),
        "/v1/reviews/{id}/claim" => json!({}),
        "/v1/reconciliations" => json!({
            "tier": "warm", "forks": "0".repeat(64), "reason": "looked at what was cut off",
        }),
        "/v1/reviews/{id}/decide" => reason_body("computed again from the venue's history"),
        "/v1/pauses" => json!({ "tier": "warm", "reason": "new disks", "for_ms": 7_200_000 }),
        "/v1/regions/{region}/drain" => json!({ "reason": "new disks", "for_ms": 7_200_000 }),
        "/v1/regions/{region}/failover" => json!({ "scopes": [], "reason": "the region is down" }),
        "/v1/simulations" => json!({
            "tier": "warm", "from": "eu-central", "to": "us-east", "start": 1_735_689_600_000_u64,
            "end": 1_735_711_200_000_u64,
        }),
        "/v1/notify/test" => json!({ "driver": null }),
        "/v1/cluster/transfer-leader" => json!({ "to": "us-west-2" }),
        "/v1/cluster/members" => {
            json!({ "node": 4, "region": "us-west-2", "raft": "n4:7401", "api": "n4:7400" })
        }
        "/v1/cluster/preference" => json!({ "regions": ["us-east-1", "us-west-2"] }),
        "/v1/rules" => json!({
            "change": { "configuration": { "edits": [{ "person": {
                "id": "newcomer", "was": null,
                "becomes": { "grants": [{ "role": "approver", "tier": null, "region": null }] },
            } }] } },
            "reason": "newcomer joins the rota",
        }),
        _ => return None,
    })
}
