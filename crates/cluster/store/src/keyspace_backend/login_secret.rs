//! The secret that signs logins of etcd users, in the record of those users.
//!
//! Its holder can log in as any user, so no snapshot contains the secret in use, and a restore never takes one from a
//! file. The record is opaque here except for this field and `enabled`; the etcd API owns the rest.

use cbor4ii::core::Value;
use cbor4ii::core::dec::Decode;
use cbor4ii::core::enc::Encode;
use cbor4ii::core::utils::{BufWriter, SliceReader};

use crate::error::StoreError;
use crate::keyspace::LoginSecret;

const FIELD: &str = "secret";

/// The number of blocks of the chain up to the removal of a node after which the secret was created.
const REMOVAL: &str = "removal";

/// Returns the record of etcd users with `secret` in place of its own, or with none.
pub(super) fn replace(record: &[u8], secret: Option<&LoginSecret>) -> Result<Vec<u8>, StoreError> {
    let mut fields = fields_of(record)?;
    set_secret(&mut fields, secret);
    written(fields)
}

/// Returns the record of etcd users with `secret` in place of its own, if that is older than the last removal of a node,
/// which could read it. Returns none if there is nothing to replace. `removal` is the number of blocks of the chain up to
/// that removal.
pub fn renew_login_secret(record: &[u8], secret: &LoginSecret, removal: u64) -> Result<Option<Vec<u8>>, StoreError> {
    let mut fields = fields_of(record)?;
    let has_secret = fields.iter().any(|(name, _)| is_named(name, FIELD));
    let renewed = fields.iter().find_map(|(name, value)| match value {
        Value::Integer(blocks) if is_named(name, REMOVAL) => Some(*blocks),
        _ => None,
    });
    if !has_secret || renewed.unwrap_or(0) >= i128::from(removal) {
        return Ok(None);
    }
    set_secret(&mut fields, Some(secret));
    fields.retain(|(name, _)| !is_named(name, REMOVAL));
    fields.push((Value::Text(REMOVAL.to_owned()), Value::Integer(removal.into())));
    written(fields).map(Some)
}

/// Returns true if the record of etcd users can be read, and enables authentication.
pub fn is_etcd_auth_enabled(record: &[u8]) -> bool {
    let enables = |(name, value): &(Value, Value)| is_named(name, "enabled") && matches!(value, Value::Bool(true));
    fields_of(record).is_ok_and(|fields| fields.iter().any(enables))
}

fn is_named(name: &Value, wanted: &str) -> bool {
    matches!(name, Value::Text(name) if name == wanted)
}

fn fields_of(record: &[u8]) -> Result<Vec<(Value, Value)>, StoreError> {
    let unreadable = |why: String| StoreError::invalid(format_args!("the record of etcd users cannot be read: {why}"));
    let value = Value::decode(&mut SliceReader::new(record)).map_err(|error| unreadable(error.to_string()))?;
    match value {
        Value::Map(fields) => Ok(fields),
        _ => Err(unreadable("it is not a map".to_owned())),
    }
}

fn set_secret(fields: &mut Vec<(Value, Value)>, secret: Option<&LoginSecret>) {
    fields.retain(|(name, _)| !is_named(name, FIELD));
    if let Some(secret) = secret {
        let bytes = secret.iter().map(|byte| Value::Integer((*byte).into()));
        fields.push((Value::Text(FIELD.to_owned()), Value::Array(bytes.collect())));
    }
}

fn written(fields: Vec<(Value, Value)>) -> Result<Vec<u8>, StoreError> {
    let mut written = BufWriter::new(Vec::new());
    let encoded = Value::Map(fields).encode(&mut written);
    encoded
        .map_err(|error| StoreError::invalid(format_args!("the record of etcd users cannot be written: {error}")))?;
    Ok(written.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(secret: Option<LoginSecret>) -> Vec<u8> {
        let users = (Value::Text("users".to_owned()), Value::Map(Vec::new()));
        replace(&written(vec![users]).unwrap(), secret.as_ref()).unwrap()
    }

    #[test]
    fn the_secret_is_renewed_once_for_each_removal() {
        let first = renew_login_secret(&record(Some([1; 32])), &[2; 32], 5)
            .unwrap()
            .unwrap();
        assert_eq!(replace(&first, None).unwrap().len(), {
            let again = renew_login_secret(&first, &[3; 32], 6).unwrap().unwrap();
            replace(&again, None).unwrap().len()
        });
        assert_eq!(renew_login_secret(&first, &[3; 32], 5).unwrap(), None);
        let secret = fields_of(&first)
            .unwrap()
            .into_iter()
            .find(|(name, _)| is_named(name, FIELD));
        assert_eq!(secret.unwrap().1, Value::Array(vec![Value::Integer(2); 32]));
    }

    #[test]
    fn no_secret_is_made_where_there_is_none() {
        assert_eq!(renew_login_secret(&record(None), &[2; 32], 5).unwrap(), None);
        assert_eq!(renew_login_secret(&record(Some([1; 32])), &[2; 32], 0).unwrap(), None);
    }
}
