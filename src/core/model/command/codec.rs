//! The binary encoding of commands: a tag and the payload struct.
//!
//! Tags are assigned here, so they do not depend on the order of the enum's variants.

use super::Command;
use crate::types::codec::{ValueCodecError, get, put};
use crate::types::position::Hash;

/// Generates the encoder, the decoder and the list of tags from one table.
macro_rules! tags {
    ($($tag:literal $name:ident),* $(,)?; $($unit_tag:literal $unit:ident),* $(,)?) => {
        /// Appends a command's payload to `out`, without the tag.
        ///
        /// # Errors
        /// Fails if the payload's type has no fixed binary layout.
        pub fn put_payload(out: &mut Vec<u8>, command: &Command) -> Result<(), ValueCodecError> {
            match command {
                $(Command::$name(payload) => put(out, payload),)*
                $(Command::$unit => Ok(()),)*
            }
        }

        /// Decodes a payload that [`put_payload`] wrote for a command with this tag.
        ///
        /// # Errors
        /// Fails if the payload is malformed, or if the tag is from a newer program.
        pub fn get_payload(tag: u16, bytes: &[u8]) -> Result<Command, ValueCodecError> {
            Ok(match tag {
                $($tag => Command::$name(get(bytes)?),)*
                $($unit_tag => get::<()>(bytes).map(|()| Command::$unit)?,)*
                tag => return Err(ValueCodecError::Newer { what: "command", tag }),
            })
        }

        /// Returns the tag that identifies a command's type in the encoding.
        pub fn tag(command: &Command) -> u16 {
            match command {
                $(Command::$name(_) => $tag,)*
                $(Command::$unit => $unit_tag,)*
            }
        }

        /// Every tag with its command's name, for the golden test.
        pub const TAGS: &[(u16, &str)] = &[
            $(($tag, stringify!($name)),)*
            $(($unit_tag, stringify!($unit)),)*
        ];
    };
}

tags! {
    1 Found, 2 OpenSession, 3 Renew, 4 EndSession, 5 Reserve, 6 Grant, 7 Release, 8 Handover,
    9 RequestPromotion, 10 Approve, 11 Deny, 12 Cancel, 13 StepStarted, 14 StepDone,
    15 StepFailed, 16 Rollback, 17 Report, 18 SetLink, 19 Pause, 20 Unpause, 21 OpenReview,
    22 DecideReview, 23 SetClusterVersion, 25 ProposeRules, 26 ApproveRules, 27 DenyRules,
    28 CancelRules, 29 Restore, 30 SetNodeAddress, 31 PreferLeader,
    32 RemoveNode, 33 TurnedAway, 34 NotificationResult, 35 RestoreRegion, 36 BreakGlass,
    37 ReviewGlass, 38 Reconcile, 39 ClaimReview, 40 CompareTrades, 41 Initialize, 42 AuditDataAct,
    43 OpenIncident, 44 CloseIncident, 45 Sign, 46 InitializeSigned, 47 OfferKey, 48 OfferRoster,
    49 Invite, 50 Join, 51 DeliverCertificate, 52 Revoke, 53 RecordUniverse, 54 RecordDrill,
    55 OfferWorkerKey, 56 RecordCertificate, 57 RenewChanges;
    24 Tick,
}

/// Encodes a command as `tag u16 | payload`.
///
/// # Errors
/// Fails if the payload's type has no fixed binary layout.
pub fn encode(command: &Command) -> Result<Vec<u8>, ValueCodecError> {
    let mut bytes = tag(command).to_le_bytes().to_vec();
    put_payload(&mut bytes, command)?;
    Ok(bytes)
}

/// Decodes a command. Fails if the bytes are not a command that this program knows.
pub fn decode(bytes: &[u8]) -> Result<Command, ValueCodecError> {
    let (tag, payload) = bytes
        .split_first_chunk()
        .ok_or_else(|| ValueCodecError::Body { why: "there is no tag".to_owned() })?;
    get_payload(u16::from_le_bytes(*tag), payload)
}

/// Returns the hash of a command's encoding. All commands that cannot be encoded have the same hash.
pub fn hash(command: &Command) -> Hash {
    Hash::of(&encode(command).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::command::Cancel;
    use crate::model::promotion::PromotionId;

    #[test]
    fn command_round_trips_and_hashes_its_encoding() {
        let cancel = |id| Command::Cancel(Cancel { promotion: PromotionId(id) });
        for command in [cancel(7), Command::Tick] {
            let bytes = encode(&command).unwrap();
            assert_eq!(decode(&bytes), Ok(command));
            assert!(decode(&bytes[..1]).is_err());
            assert!(matches!(
                decode(&[&*bytes, &[0]].concat()),
                Err(ValueCodecError::Trailing { bytes: 1 })
            ));
        }
        let bytes = [12, 0, 3, 0, 0, 0, 0, 0, 0, 0, b'P', b'-', b'7'];
        assert_eq!(encode(&cancel(7)).unwrap(), bytes);
        assert_eq!(hash(&cancel(7)), Hash::of(&bytes));
        assert_eq!(
            decode(&[255, 255]),
            Err(ValueCodecError::Newer { what: "command", tag: 65535 })
        );
    }
}
