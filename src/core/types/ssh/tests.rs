use super::*;

#[test]
fn own_key_round_trips_and_signs_only_its_message() {
    let key = PrivateKey::from_openssh(&PrivateKey::from_seed([7; 32]).to_openssh()).unwrap();
    assert_eq!(key.public_key(), PrivateKey::from_seed([7; 32]).public_key());
    assert_eq!(key.sign("a").verify("a"), Ok(key.public_key()));
    assert_eq!(key.sign("a").verify("b"), Err(SshError::Mismatch));
}
