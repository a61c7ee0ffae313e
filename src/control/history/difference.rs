//! JSON diff and patch, used because a report barely changes from one second to the next.
//!
//! An object's diff recursively holds the members that changed. Removed members are listed under the empty key, which
//! no record uses. Any other value, including an array, is replaced as a whole.

use serde_json::{Map, Value};

/// The key that lists the names of removed members.
const REMOVED_KEY: &str = "";

/// Returns the diff that turns `before` into `now`.
pub(super) fn diff_values(before: &Value, now: &Value) -> Value {
    let (Value::Object(before), Value::Object(now)) = (before, now) else { return now.clone() };
    let gone = before.keys().filter(|name| !now.contains_key(*name));
    let gone: Vec<Value> = gone.map(|name| Value::from(name.as_str())).collect();
    let mut differing = Map::new();
    if !gone.is_empty() {
        differing.insert(REMOVED_KEY.to_owned(), Value::Array(gone));
    }
    for (name, value) in now {
        match before.get(name) {
            Some(known) if known == value => continue,
            Some(known) => differing.insert(name.clone(), diff_values(known, value)),
            None => differing.insert(name.clone(), value.clone()),
        };
    }
    Value::Object(differing)
}

/// Applies a diff from [`diff_values`] to an object in place.
pub(super) fn apply(now: &mut Value, difference: Value) {
    let (Value::Object(members), Value::Object(mut differing)) = (&mut *now, difference) else {
        return;
    };
    if let Some(Value::Array(gone)) = differing.remove(REMOVED_KEY) {
        gone.iter().filter_map(Value::as_str).for_each(|name| drop(members.remove(name)));
    }
    for (name, value) in differing {
        match (members.get_mut(&name), value) {
            (Some(known @ Value::Object(_)), value @ Value::Object(_)) => apply(known, value),
            (_, value) => drop(members.insert(name, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn object_of(member: impl Strategy<Value = Value>) -> impl Strategy<Value = Value> {
        prop::collection::btree_map("[a-d]", member, 0..4).prop_map(Value::from_iter)
    }

    fn any_object() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            (0..4_u64).prop_map(Value::from),
            "[ab]{0,2}".prop_map(Value::from),
        ];
        object_of(leaf.prop_recursive(4, 32, 4, |inner| {
            let array = prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from);
            prop_oneof![array, object_of(inner)]
        }))
    }

    proptest! {
        #[test]
        fn applying_a_difference_yields_the_new_value(before in any_object(), now in any_object()) {
            let mut made = before.clone();
            apply(&mut made, diff_values(&before, &now));
            prop_assert_eq!(made, now);
        }
    }

    #[test]
    fn diff_has_only_changed_members() {
        let before = json!({"rtt": 70, "usual": 71, "feeds": {"kraken": {"live": true, "frames": 1}}, "since": 3});
        let now = json!({"rtt": 70, "usual": 72, "feeds": {"kraken": {"live": true, "frames": 9}}, "at": null});
        let differing =
            json!({"": ["since"], "usual": 72, "feeds": {"kraken": {"frames": 9}}, "at": null});
        assert_eq!(diff_values(&before, &now), differing);
    }
}
