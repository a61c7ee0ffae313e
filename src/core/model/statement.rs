//! Statements: the readable text that users sign to approve a request.
//!
//! A statement is a heading and lines of `key: value`. Signatures outlive releases, so the encoding and the keys are
//! frozen (`docs/formats.md`).

use crate::model::promotion::PromotionId;
use crate::model::rules::RuleId;
use crate::model::users::OperatorId;
use crate::types::parse::ParseError;
use crate::types::position::Hash;
use crate::types::ssh::{Signature, SshError};
use crate::types::text::comma_list;
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::str::FromStr;

const HEADING: &str = "cryptorun approval 1\n";

/// The id of a request that users can approve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProposalId {
    /// A promotion, such as `P-7`.
    Promotion(PromotionId),
    /// A rule change, such as `R-7`.
    Rule(RuleId),
}

impl Display for ProposalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promotion(id) => id.fmt(f),
            Self::Rule(id) => id.fmt(f),
        }
    }
}

impl FromStr for ProposalId {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let id = text.parse().map(Self::Rule).or_else(|_| text.parse().map(Self::Promotion));
        id.map_err(|_| {
            ParseError::malformed(text, "a promotion like P-7 or a rule change like R-7")
        })
    }
}

crate::types::text::text_serde!(ProposalId);

/// The meaning of a signature. Each has its own statement, so that an approval cannot be used to break glass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Purpose {
    /// Approves a promotion or a rule change.
    #[default]
    Approve,
    /// Runs a promotion without the other approvals.
    BreakGlass,
    /// Reviews another user's break-glass promotion.
    Review,
}

/// The values of a statement's `action` line.
pub mod action {
    pub const PROMOTE: &str = "promote";
    pub const BREAK_GLASS: &str = "break glass";
    pub const REVIEW: &str = "review break glass";
    pub const SCHEDULE: &str = "schedule switchover";
    pub const DRAIN: &str = "drain";
    pub const DRILL: &str = "drill";
    pub const RESTORE: &str = "restore";
    pub const ADOPT: &str = "adopt";
    pub const CONFIGURE: &str = "configure";
    pub const UPGRADE: &str = "finish upgrade";
    pub const CHANGE_MEMBERS: &str = "change members";
    pub const CHANGE_ROSTER: &str = "change roster";
    pub const DESTROY_DATA: &str = "destroy data";
    pub const IDENTIFY_WORKER: &str = "identify worker";
    /// Shows that a key can sign, and approves nothing.
    pub const TEST: &str = "test";
}

/// The text that users sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Statement(pub String);

impl Statement {
    /// Begins a statement with one of the names in [`action`].
    pub fn new(action: &str) -> Self {
        let mut statement = Self(HEADING.to_owned());
        statement.push("action", action);
        statement
    }

    /// Appends a line. Characters that could end the line or disguise its text are written as `\u{a}`.
    pub fn push(&mut self, key: &str, value: impl Display) {
        self.0.extend([key, ": "]);
        for c in value.to_string().chars() {
            match c {
                '\0'..='\x1f'
                | '\\'
                | '\x7f'..='\u{9f}'
                | '\u{61c}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{2069}'
                | '\u{feff}' => self.0.extend(c.escape_unicode()),
                _ => self.0.push(c),
            }
        }
        self.0.push('\n');
    }

    /// Returns each line's key and value. A text with another heading has none.
    pub fn lines(&self) -> impl Iterator<Item = (&str, &str)> {
        let body = self.0.strip_prefix(HEADING).unwrap_or_default();
        body.split('\n').filter_map(|line| line.split_once(": "))
    }

    /// Returns the values of all lines with this key.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.lines().filter(move |(name, _)| *name == key).map(|(_, value)| value)
    }

    /// Returns the value of the only line with this key, or `None` if there is none or several.
    pub fn get<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        let mut values = self.all(key);
        values.next().filter(|_| values.next().is_none())
    }

    /// Parses the value of [`Self::get`].
    pub fn parse<T: FromStr>(&self, key: &str) -> Option<T> {
        self.get(key)?.parse().ok()
    }

    /// Returns whether the only line with this key has this value.
    pub fn says(&self, key: &str, value: impl Display) -> bool {
        self.get(key) == Some(&value.to_string())
    }

    pub fn action(&self) -> &str {
        self.get("action").unwrap_or_default()
    }

    /// Returns the same statement with another action.
    #[must_use]
    pub fn with_action(&self, action: &str) -> Self {
        let rest = self.0.splitn(3, '\n').nth(2).unwrap_or_default();
        Self(Self::new(action).0 + rest)
    }

    /// Returns the SHA-256 of the text, which `sha256sum` reproduces.
    pub fn hash(&self) -> Hash {
        let mut hash = Hash::ZERO;
        let digest = ring::digest::digest(&ring::digest::SHA256, self.0.as_bytes());
        hash.0.copy_from_slice(digest.as_ref());
        hash
    }
}

impl Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A statement with the signatures that it has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SignedStatement {
    pub statement: Statement,
    /// One signature for each user, however many keys the user has.
    pub signatures: BTreeMap<OperatorId, Signature>,
}

impl SignedStatement {
    pub fn unsigned(statement: Statement) -> Self {
        Self { statement, signatures: BTreeMap::new() }
    }

    /// Checks that every signature is of this statement. The roster decides whose keys made them.
    ///
    /// # Errors
    /// Returns the first user whose signature is invalid, and the reason.
    pub fn verify(&self) -> Result<(), (OperatorId, SshError)> {
        self.signatures.iter().try_for_each(|(user, signature)| {
            signature.verify(&self.statement.0).map(drop).map_err(|error| (user.clone(), error))
        })
    }
}

/// The record of a request's statement. It is kept while the request, or a drain or switchover that it approved, is open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestStatement {
    pub request: ProposalId,
    pub signed: SignedStatement,
}

/// The signatures that a waiting request has lost, because its statement or the roster has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostSignatures {
    pub request: ProposalId,
    /// The users whose signatures no longer count.
    pub users: BTreeSet<OperatorId>,
    pub at: Stamp,
}

impl Display for LostSignatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (request, users) = (self.request, comma_list(&self.users));
        write!(
            f,
            "{request} must be signed again: after a change, the signature of {users} no longer counts"
        )
    }
}

/// The action of the audit entry that holds a statement and one signature.
pub const AUDIT_SIGNED: &str = "signed";

/// Returns the detail of an audit entry with the action [`AUDIT_SIGNED`]: the statement, an empty line and the signature.
pub fn audit_detail(statement: &Statement, signature: &Signature) -> String {
    format!("{statement}\n{}", signature.0)
}

/// Splits the result of [`audit_detail`].
pub fn split_audit_detail(detail: &str) -> Option<(Statement, Signature)> {
    let (statement, signature) = detail.split_once("\n\n")?;
    Some((Statement(format!("{statement}\n")), Signature(signature.to_owned())))
}
