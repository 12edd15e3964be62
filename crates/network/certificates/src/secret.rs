//! Own certificates, in Secrets of the type `kubernetes.io/tls`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use crate::{InvalidCertificate, KeyedCertificate};

const TLS_TYPE: &str = "kubernetes.io/tls";

/// A Secret of the type `kubernetes.io/tls`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSecret {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its certificate, or the reason why that is refused.
    pub content: Result<KeyedCertificate, InvalidCertificate>,
}

impl TlsSecret {
    /// Parses the document of a Secret; none if it has another type.
    pub fn parse(namespace: &str, name: &str, document: &Value) -> Option<Self> {
        (document["type"] == TLS_TYPE).then(|| Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            content: certificate_of(document),
        })
    }
}

/// Checks the document of a Secret. One of another type than `kubernetes.io/tls` passes.
///
/// # Errors
/// The ingress could not serve its certificate.
pub fn check_secret(document: &Value) -> Result<(), InvalidCertificate> {
    match document["type"] == TLS_TYPE {
        true => certificate_of(document).map(drop),
        false => Ok(()),
    }
}

fn certificate_of(document: &Value) -> Result<KeyedCertificate, InvalidCertificate> {
    KeyedCertificate::parse(field(document, "tls.crt")?, field(document, "tls.key")?)
}

/// Returns a field of a Secret. As in Kubernetes, `stringData` takes precedence, and base64 may have line breaks.
fn field(document: &Value, name: &'static str) -> Result<String, InvalidCertificate> {
    let decoded = || {
        let encoded = document["data"][name].as_str()?.replace(['\n', '\r'], "");
        String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()
    };
    let plain = document["stringData"][name].as_str().map(str::to_owned);
    plain.or_else(decoded).ok_or(InvalidCertificate::Field(name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::local_ca::LocalCa;

    #[test]
    fn a_secret_is_accepted_only_with_the_key_of_its_certificate() {
        let ca = LocalCa::create(0).unwrap();
        let [own, other] = ["shop.test", "other.test"].map(|host| ca.issue(host, 0).unwrap());
        let secret = |chain: &str, key: &str| json!({ "type": TLS_TYPE, "data": { "tls.crt": BASE64_STANDARD.encode(chain) }, "stringData": { "tls.key": key } });
        let parsed = TlsSecret::parse("default", "shop", &secret(&own.chain, &own.key)).unwrap();
        assert_eq!(parsed.content.unwrap().names, ["shop.test"]);

        let refusal = |chain, key| check_secret(&secret(chain, key)).unwrap_err();
        assert_eq!(refusal(&own.chain, &other.key), InvalidCertificate::KeyMismatch);
        assert_eq!(refusal(&own.chain, "no key"), InvalidCertificate::Key);
        assert_eq!(refusal(&own.key, &own.key), InvalidCertificate::Chain);
        let long = own.chain.repeat(200);
        assert_eq!(refusal(&long, &own.key), InvalidCertificate::TooLarge);
        let empty = json!({ "type": TLS_TYPE });
        assert_eq!(check_secret(&empty), Err(InvalidCertificate::Field("tls.crt")));
        assert_eq!(check_secret(&json!({ "type": "Opaque" })), Ok(()));
    }
}
