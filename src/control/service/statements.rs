//! Operations that return the statements of waiting requests, and that accept their signatures.

use super::promotions::check_reason_length;
use super::{ReadQuery, Service};
use crate::authz::check_statement_access;
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::command::signing::Sign;
use cryptorun_core::model::promotion::Promotion;
use cryptorun_core::model::rules::RuleChange;
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::types::ssh::TEXT_BYTES_MAX;
use cryptorun_core::wire::{Accepted, SignRequest, StatementStatus};

impl Service {
    /// Handles `GET /v1/statements`: lists the statements of the waiting promotions, and then those of the waiting rule
    /// changes.
    pub async fn statements(
        &self,
        caller: &Caller,
        query: ReadQuery,
    ) -> ApiResult<Vec<StatementStatus>> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| {
            let promotions = machine.open_promotions().map(|it| ProposalId::Promotion(it.id));
            let rules = machine.rules().values().filter(|it| it.is_open());
            let requests = promotions.chain(rules.map(|it| ProposalId::Rule(it.id)));
            requests
                .filter_map(|id| statement_status(machine, caller, id, Purpose::Approve).ok())
                .collect()
        }))
    }

    /// Handles `GET /v1/statements/{id}`.
    pub async fn statement(
        &self,
        caller: &Caller,
        id: ProposalId,
        purpose: Purpose,
        query: ReadQuery,
    ) -> ApiResult<StatementStatus> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| statement_status(machine, caller, id, purpose))
    }

    /// Handles `POST /v1/statements/{id}/signatures`. Leader only.
    pub async fn sign(
        &self,
        caller: &Caller,
        key: Option<&str>,
        id: ProposalId,
        SignRequest { purpose, signature, reason }: SignRequest,
    ) -> ApiResult<Accepted> {
        self.require_leader()?;
        check_reason_length(reason.as_deref())?;
        if signature.0.len() > TEXT_BYTES_MAX {
            let why = format!("a signature may have at most {TEXT_BYTES_MAX} bytes");
            return Err(RequestFailure::bad_request(why));
        }
        if let ProposalId::Rule(rule) = id {
            self.check_rule_against_members(rule).await?;
        }
        let certificate = caller.certificate.as_deref().map(str::to_owned);
        let sign = Sign { request: id, purpose, signature, reason, certificate };
        self.submit(caller, key, Command::Sign(sign)).await
    }
}

fn statement_status(
    machine: &Machine,
    caller: &Caller,
    request: ProposalId,
    purpose: Purpose,
) -> ApiResult<StatementStatus> {
    check_statement_access(machine, &caller.actor, request)?;
    let statement = machine.statement(request, purpose)?;
    let signed = machine.signed_statement(request).filter(|it| it.statement == statement);
    let (people_missing, excluded) = match (request, purpose) {
        (ProposalId::Rule(id), _) => {
            (machine.rules().get(&id).map_or(0, RuleChange::approvals_missing), None)
        }
        (ProposalId::Promotion(id), Purpose::Approve) => {
            (machine.promotions().get(&id).map_or(0, Promotion::approvals_missing), None)
        }
        (ProposalId::Promotion(_), Purpose::BreakGlass) => (1, None),
        // The user who broke the glass cannot review that.
        (ProposalId::Promotion(id), Purpose::Review) => {
            (1, machine.unreviewed_break_glass().get(&id).map(|glass| &glass.by))
        }
    };
    let signer = caller.operator().filter(|user| Some(*user) != excluded);
    Ok(StatementStatus {
        request,
        signed_by: signed.iter().flat_map(|it| it.signatures.keys().cloned()).collect(),
        statement,
        people_missing,
        your_keys: signer
            .map(|user| machine.usable_keys(user, request, purpose))
            .unwrap_or_default(),
        lost_signatures: machine.lost_signers(request),
        link: machine.approval_link(request).filter(|_| purpose == Purpose::Approve),
    })
}
