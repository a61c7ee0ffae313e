//! Renders stored sentences in plain words.
//!
//! Some fields of conditions, refusals, reviews and promotion steps are sentences that released versions have stored or
//! hashed, so their bytes are a format. This module parses the values out of such a sentence and words it anew. Text
//! that is not stored needs no entry here: reword it where it is made.

use crate::model::decision::PredicateName;

/// A stored sentence with `{}` for each value, and its plain form with `{0}`, `{1}` and so on.
type Rewording = (&'static str, &'static str);

#[rustfmt::skip]
const SENTENCES: &[Rewording] = &[
    // Evidence of diagnoses, and sources of conditions.
    ("no report of {} for {}", "no report from {0} for {1}"),
    ("{} reaches nothing of it for {}", "unreachable from {0} for {1}"),
    ("last data of it in {} {} ago", "{0} last received its data {1} ago"),
    ("{} stood still for {} within the last minute", "the node in {0} was suspended for {1} within the last minute"),
    ("the node of {} does not report, and not all have lost it", "the node in {0} does not report, but not every region confirms its loss"),
    ("their own reports and each other's", "the observing regions' reports"),
    ("primary is does not answer, needs answers", "its holder does not respond"),
    ("primary is cannot write, needs answers", "its holder cannot write"),
    // Refusals.
    ("its people", "its approval"),
    ("it is not configured", "no such region is configured"),
    ("{} is not between 1 ms and {}", "the duration must be from 1 ms to {1}, but {0} was requested"),
    ("it runs already", "it is already running"),
    ("let it end, then ask for a promotion back", "wait until it has ended, then request a move back"),
    ("ask for a promotion back", "request a move back"),
    ("breaking the glass for {}", "break-glass approval of {0}"),
    ("a switchover can wait: its holder answers", "break-glass is only for outages, and this request is a planned switchover from a working region; wait for the normal approvals"),
    ("nobody has looked at {} yet, which {} moved alone at {}: cryptorun {}", "it is blocked until the previous use of break-glass ({0}, by {1} at {2}) has been reviewed: cryptorun {3}"),
    ("nobody moved it alone, or it was reviewed", "it is not among the break-glass promotions that wait for a review"),
    ("whoever moved it alone does not review it", "you made this break-glass promotion yourself, so another user must review it"),
    ("{} is, until {} ({}), and two at once would leave no quorum: {}", "{0} is already drained until {1} ({2}), and two drained regions would leave no quorum: {3}"),
    ("{} is lost, and two would leave no quorum", "a drain prepares a region for shutdown, but {0} is already lost, so that would leave no quorum"),
    ("{} has nowhere to go: {}", "no region can take {0}: {1}"),
    ("a live lease of the one who hands over", "a live lease of the calling session"),
    ("a lease of the one who releases", "a lease of the calling session"),
    ("nothing would change", "the submitted values equal the current ones, so nothing would change"),
    ("one is named twice", "a region is listed twice"),
    ("nothing was cut off", "the scope has no forks"),
    ("the forks are {} now, and {} was looked at: look again", "they differ from those that your dry run showed (checksum {1}, now {0}); repeat the dry run and use its checksum"),
    ("{} asked for it at {}: its holder is at it", "it is already in progress, as {0} requested at {1}; wait until it has ended"),
    ("{} is at it since {}", "{0} has been working on it since {1}, and only one user can claim it"),
    ("was decided before", "it has already been decided"),
    ("is raised by people: {}", "must be raised by an approved request: {0}"),
    ("this cluster does not wait for it", "no restore from this backup is waiting for approval"),
    ("{} may not keep it", "{0} is not among the regions that are configured to store this data (`members`)"),
    ("that is over: it is {}", "that time is not in the future; it is now {0}"),
    ("that is more than {} ahead", "a move can be scheduled at most {0} ahead"),
    ("it goes to {} at {}: cryptorun {}", "a move to {0} is already scheduled for {1}; to cancel it: cryptorun {2}"),
    ("{} is not what it was", "the setting `{0}` has changed since this request was prepared, so start again from `cryptorun config show`"),
    ("scopes.{} is there, and a scope is not taken away", "the scope {0} already exists, and this change cannot replace or remove it"),
    ("scopes.{}.members names {}, which is no region", "scopes.{0}.members names {1}, which is not a configured region"),
    ("scopes.{} is at home in {}, which is not among its members", "scopes.{0}.members must include the scope's primary region, {1}"),
    ("{} may approve for {}, which needs {} people: it could never be moved", "moving {1} needs {2} approvers, but this change would leave only {0} with the approver role for it"),
    ("nobody would be admin everywhere: nothing could be changed again", "this change would remove the last admin of the whole cluster, so nothing could be changed again"),
    ("{} would be approvers everywhere, and changing this again takes {}", "later changes need {1} users who may approve for all scopes, but this one would leave {0}"),
    ("candidate is no live worker, needs a worker renewed within {}", "no worker there has reported in the last {0}"),
    ("may agree to it", "allowed to approve it"),
    ("may not any more", "no longer allowed"),
    ("people.{} may not any more", "it relied on the approval of the user {0}, who is no longer allowed to approve it"),
    ("the signature is not for this statement", "the signed text differs from the request's current text; sign the request again"),
    ("the key {} is not in the roster", "the key {0} is not in the roster of approvers' keys"),
    ("scopes.{}.members: its data may not leave {}", "the `residency` setting of {0} restricts its data to {1}, so no other region may store it"),
    ("grant failed: no grant within {}", "the target region did not take over writing within {0}"),
    ("no grant within {}", "the target region did not take over writing within {0}"),
    ("deciding {}", "the decision on review {0}"),
    // Reasons, outcomes, steps and reviews.
    ("stand in: {} has heard no venue for {}", "{0} has received no venue's feed for {1}"),
    ("hand back: {} hears its venues", "{0} receives its venues again"),
    ("rolled_back", "rolled back"),
    ("nobody agreed in time", "it was not approved in time"),
    ("the scope is where it should be", "the scope is in the target region"),
    ("{} did not say whether it may go", "the traffic driver {0} did not confirm the move in time"),
    ("the holder's lease ran out", "the holder's lease expired"),
    ("the barrier did not reach the target within {}", "the holder's last record did not reach the target within {0}"),
    ("the candidate is gone", "the target's worker has no session any more"),
    ("the holder fell silent before its sink was sealed", "the holder stopped responding before it was fenced"),
    ("sinks did not seal within {}", "too few copies were fenced within {0}"),
    ("the tail was not fetched within {}", "the target did not receive the last records within {0}"),
    ("{} rows in {} records are no part of it and kept", "{0} rows in {1} records did not reach the new holder, and are kept as forks"),
    ("{} went on without a lease", "{0} kept writing without a lease"),
    ("what it wrote is kept as {}", "its writes are kept as the fork {0}"),
    ("{} rows of forks contradict what leads", "{0} rows of forks contradict the holder's data"),
];

/// The subjects of refusals, as the operations that were refused.
const OPERATIONS: &[Rewording] = &[
    ("configuration", "change the configuration"),
    ("roster", "change the roster of approvers' keys"),
    ("draining {}", "drain {0}"),
    ("restoring {}", "end the drain of {0}"),
    ("moving {} at {}", "schedule a move of {0} for {1}"),
    ("reconciling {}", "merge the forks of {0}"),
    ("reviewing {}", "review the use of break-glass in {0}"),
    ("review {}", "claim or decide review {0}"),
    ("signing {}", "sign {0}"),
    ("breaking the glass for {}", "approve {0} alone (break-glass)"),
];

/// Whole refusals of invalid values.
#[rustfmt::skip]
const INVALID_VALUES: &[Rewording] = &[
    ("invitation: it has expired or was replaced; ask for a new one", "the invitation has expired or was replaced; ask an admin for a new one"),
    ("invitation: it has been used with another key; {}", "the invitation was already accepted with another key; {0}"),
    ("invitation: names have at most {} bytes, and a guest's begins with {}", "invitation: a name may have at most {0} bytes, and the name of the invitation's temporary identity must begin with {1}"),
    ("invitation: {} is a service", "{0} is a service, and only users can be invited"),
    ("invitation: {} are already open", "the limit of {0} open invitations is reached; wait until one is accepted or has expired"),
    ("invitation: only a recovery can do without signatures", "an invitation needs signed approvals, unless it recovers a user's lost keys"),
    ("invitation: {} has not used it yet", "{0} has not accepted the invitation yet"),
    ("roster: the drain or scheduled switchover {} has no signatures; end it first", "signed approvals cannot be turned on while {0}, which was approved without signatures, is in effect; first end that drain or cancel that scheduled switchover"),
    ("roster: a recovery is taken from a worker only while a restore waits", "a worker's copy of the roster contains a key recovery, which the cluster accepts only while a restore waits for approval"),
    ("roster: an offered entry is from a request that was not applied", "a worker's copy of the roster is rejected, because it contains a change that this cluster did not apply"),
    ("roster: it needs the keys of {} approvers, an admin among them, and has {}; each runs: {}", "signed approvals cannot be turned on until {0} approvers, including an admin, have registered a key ({1} so far). Each approver must run: {2}"),
    ("roster: only a new cluster begins with one key; run: {}", "cannot turn on signed approvals with your key alone, because that would lock out the other approvers; to turn them on with the keys of all approvers, run: {0}"),
    ("roster: {} of the {} approvers that a request needs would have a key; first add the successor {}", "this change would leave too few approvers with a signing key ({0}, but requests need {1}); first add another approver {2}"),
    ("roster: no admin would have a key; first add the successor {}", "this change would leave no admin with a key; first add another admin {0}"),
    ("roster: another admin must suspend you", "users cannot suspend themselves; ask another admin"),
    ("roster: the settings have changed", "the roster's settings have changed since this request was made; request the change again"),
    ("members: without signed approvals, an admin changes them directly", "signed approvals are off, so a change of the cluster's nodes needs no request; an admin makes it directly"),
    ("configuration: {} is assigned to {}; first run: {}", "cannot remove {1} from the members of {0} while it holds that scope; first run: {2}"),
    ("adoption: no worker reports data from another cluster", "there is no data to adopt: no running worker stores data that another cluster wrote; if a stopped worker does, start it and try again"),
    ("node {}: is {}'s", "node id {0} belongs to {1}, so it cannot be given to a node in another region; choose an unused id"),
    ("region {}: is not configured", "the region {0} is not in the cluster's configuration"),
    ("driver {}: is not configured", "the cluster's configuration has no notification or traffic driver named `{0}`"),
    ("draining {}: it is drained until {}", "{0} is already drained, until {1}"),
    ("part: {} is not the next one, {}", "the upload of the backup arrived out of order (part {0} instead of {1}); start the restore again"),
    ("parts: {} came, not {}", "the restore received {0} of the backup's {1} parts; start it again"),
    ("audit: ends at {}, not at {}", "the backup's audit log is incomplete: it ends at entry {0} instead of {1}"),
    ("audit: entry {} does not follow", "the backup's audit log is damaged: its hash chain breaks at entry {0}"),
    ("backup: {} was not begun by {}", "{1}'s upload of the backup {0} was interrupted or never started; start the restore again"),
    ("record: stands at the backup's beginning", "the backup is malformed: a record of its header appears in a later part"),
];

/// Unmet conditions that an observed and a required value alone do not explain.
#[rustfmt::skip]
const UNMET_CONDITIONS: &[Rewording] = &[
    ("primary is gone {}, needs gone > {}", "the current holder must be down for more than {1}, and so far it is only {0}"),
    ("primary is gone {}, needs gone or idle > {}", "the current holder must be down for more than {1}, and so far it is only {0}"),
    ("primary is not lost, needs gone > {}", "the current holder must be down for more than {0}, but the cluster does not see it as down"),
    ("primary is not lost, needs gone or idle > {}", "the current holder must be down or stalled for more than {0}, but the cluster sees neither"),
    ("primary is does not answer, needs answers", "the current holder must take part in a switchover, but it does not respond (if it stays down, use a failover)"),
    ("candidate is no live worker, needs a worker renewed within {}", "the target region must have a running worker, but none has reported in the last {0}"),
    ("age is {}, needs > {}, or behind ≥ {} or unknown", "the target's data is recent enough ({0} old) for an ordinary failover, so try a dry run of that instead: an emergency failover accepts the loss of data, and is reserved for a copy that is over {1} old or at least {2} behind"),
    ("lease is live, {} left, needs over", "the current holder's lease must have expired, but it is valid for another {0}"),
    ("checks is unknown, needs none fails", "the target's data must pass its checks, but the target has reported no results"),
    ("clock is unknown, needs {}", "the target's clock offset must be {0}, but it has not been measured"),
];

/// Returns a sentence for an unmet condition, if it needs one.
pub(crate) fn plain_unmet_condition(stored: &str) -> Option<String> {
    reword(UNMET_CONDITIONS, stored)
}

/// Returns the refusal of an invalid value in plain words.
pub(crate) fn plain_invalid(what: &str, why: &str) -> String {
    reword(INVALID_VALUES, &format!("{what}: {why}")).unwrap_or_else(|| {
        match reword(OPERATIONS, what) {
            Some(operation) => format!("cannot {operation}: {}", plain(why)),
            None => format!("{}: {}", plain(what), plain(why)),
        }
    })
}

/// Returns a stored sentence, or a list of them, in plain words. Any other text is returned unchanged.
pub fn plain(text: &str) -> String {
    let clause = |text: &str| reword(SENTENCES, text).unwrap_or_else(|| reword_parts(text));
    text.split("; ").map(clause).collect::<Vec<_>>().join("; ")
}

/// Returns the observed value of a condition in plain words.
pub(crate) fn plain_condition(name: PredicateName, value: &str) -> String {
    let rewordings: &[Rewording] = match name {
        PredicateName::Primary => &[
            ("answers", "responds"),
            ("does not answer", "does not respond"),
            ("gone {}", "lost for {0}"),
            ("idle {}", "no progress for {0}"),
            ("read-only {}", "read-only for {0}"),
        ],
        PredicateName::Witnesses => &[("all count", "all reliable")],
        PredicateName::Lease => &[("over", "expired")],
        PredicateName::Restore => &[("agreed to", "approved")],
        PredicateName::Cooldown => &[(
            "{} acts in 24 h, {} of rest left",
            "{0} automatic moves in 24 h, {1} of cooldown left",
        )],
        // The value quotes a user's reason.
        PredicateName::Pause => return value.to_owned(),
        _ => &[],
    };
    reword(rewordings, value).unwrap_or_else(|| plain(value))
}

/// Returns the required value of a condition in plain words that can follow "needs".
pub(crate) fn plain_requirement(name: PredicateName, threshold: &str) -> String {
    let rewordings: &[Rewording] = match name {
        PredicateName::Primary => &[
            ("answers", "a working holder"),
            ("gone > {}", "a holder lost for over {0}"),
            ("gone or idle > {}", "a holder lost or stalled for over {0}"),
            ("released, or gone > {}", "a released lease, or a holder lost for over {0}"),
        ],
        PredicateName::Holder => &[("not {}", "a region other than {0}")],
        PredicateName::Witnesses => {
            &[("clocks right, nobody stood still", "correct clocks and no suspended node")]
        }
        PredicateName::Lease => &[("over", "an expired lease"), ("live", "a live lease")],
        PredicateName::Restore => {
            &[("agreed to, and old leases over", "approval, and expired old leases")]
        }
        PredicateName::Drain => &[("in use", "a target that is not drained")],
        PredicateName::Behind | PredicateName::Age => &[
            ("nothing: shown only", "nothing (for information)"),
            (
                "> {}, or behind ≥ {} or unknown",
                "over {0}, or a lag that is unknown or at least {1}",
            ),
        ],
        PredicateName::Checks => &[("none fails", "no blocking failure")],
        PredicateName::Mode => &[("any: a person asks", "any mode, for a user's request")],
        PredicateName::Cooldown => {
            &[("fewer than {} acts, rested {}", "fewer than {0} moves, and {1} since the last")]
        }
        _ => &[],
    };
    reword(rewordings, threshold).unwrap_or_else(|| threshold.to_owned())
}

fn reword(rewordings: &[Rewording], text: &str) -> Option<String> {
    let (values, wording) =
        rewordings.iter().find_map(|(stored, plain)| Some((parse(stored, text)?, plain)))?;
    let fill = |(place, piece): (usize, &str)| match piece
        .parse::<usize>()
        .ok()
        .filter(|_| place % 2 == 1)
    {
        // Parts have no colon, so the recursion ends with them.
        Some(number) => match values.get(number).copied().unwrap_or_default() {
            value if value.contains(": ") => reword_parts(value),
            value => value.to_owned(),
        },
        None => piece.to_owned(),
    };
    Some(wording.split(['{', '}']).enumerate().map(fill).collect())
}

/// Rewords each part of `text` between colons that is a stored sentence.
fn reword_parts(text: &str) -> String {
    let part = |part: &str| reword(SENTENCES, part).unwrap_or_else(|| part.to_owned());
    text.split(": ").map(part).collect::<Vec<_>>().join(": ")
}

/// Returns the values in `text` if it has the form of `stored`.
fn parse<'t>(stored: &str, text: &'t str) -> Option<Vec<&'t str>> {
    let mut literals = stored.split("{}");
    let (mut rest, mut values) = (text.strip_prefix(literals.next()?)?, Vec::new());
    for literal in literals {
        let (value, after) =
            if literal.is_empty() { (rest, "") } else { rest.split_once(literal)? };
        values.push(value);
        rest = after;
    }
    // A leading value is a name or a number, never an earlier clause.
    let has_prefix = stored.starts_with("{}") && values.first().is_some_and(|it| it.contains(": "));
    (rest.is_empty() && !has_prefix).then_some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rewording_keeps_all_values() {
        for entry @ (stored, _) in SENTENCES.iter().chain(INVALID_VALUES).chain(UNMET_CONDITIONS) {
            let values: Vec<String> =
                (0..stored.matches("{}").count()).map(|n| format!("<{n}>")).collect();
            let text =
                values.iter().fold((*stored).to_owned(), |text, it| text.replacen("{}", it, 1));
            let shown = match text.split_once(": ").filter(|_| INVALID_VALUES.contains(entry)) {
                Some((what, why)) => plain_invalid(what, why),
                None => plain_unmet_condition(&text).unwrap_or_else(|| plain(&text)),
            };
            assert!(
                shown != text && values.iter().all(|it| shown.contains(it)),
                "{text} → {shown}"
            );
        }
    }

    #[test]
    fn a_refusal_names_the_refused_operation() {
        assert_eq!(
            plain_invalid("restoring a", "it is not drained"),
            "cannot end the drain of a: it is not drained"
        );
        assert_eq!(plain_invalid("reason", "is too long"), "reason: is too long");
    }

    #[test]
    fn sentences_are_found_inside_lists_and_other_text_is_kept() {
        assert_eq!(
            plain("P-1: 3 rows in 2 records are no part of it and kept: f (3 rows); {0} x"),
            "P-1: 3 rows in 2 records did not reach the new holder, and are kept as forks: f (3 rows); {0} x"
        );
        assert_eq!(
            plain("hot/a has nowhere to go: b: primary is does not answer, needs answers"),
            "no region can take hot/a: b: its holder does not respond"
        );
    }
}
