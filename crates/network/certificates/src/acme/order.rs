//! One order, from its placement to the certificate. It can be continued from its record at any point.

use std::time::Duration;

use async_trait::async_trait;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder, Order, OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use revoada_core::timestamp::milliseconds;
use revoada_net::backoff::Backoff;
use tokio::time::Instant;

use super::{AcmeFailure, CA_IS_SLOW, CaClient, dns_program, identifier_of, kind_of};
use crate::record::{PendingChallenge, PendingOrder};
use crate::{CertificateSettings, KeyedCertificate};

/// The pauses between two looks at an order on which the CA works.
const POLL: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// The time for which an attempt waits for the CA to validate a name, and again to issue the certificate. A later attempt
/// continues the order, and other names have their turn meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The longest pause between two looks at an order. Some CAs ask for a day, and finish much sooner.
const POLL_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The receiver of an order's steps.
#[async_trait]
pub(crate) trait OrderProgress: Sync {
    /// Stores the order durably.
    async fn store(&self, host: &str, order: &PendingOrder) -> Result<(), AcmeFailure>;

    /// Waits until every ingress answers the HTTP-01 challenges that are stored.
    async fn challenges_served(&self) -> Result<(), AcmeFailure>;
}

/// An attempt to get a certificate for one host name.
pub(crate) struct CertificateOrder<'a> {
    pub host: &'a str,
    pub account: &'a Account,
    pub client: &'a CaClient,
    /// The last attempt has ended while the CA was working on the order.
    pub was_slow: bool,
    pub settings: &'a CertificateSettings,
    /// The certificate that the new one replaces. CAs exempt such orders from their limits.
    pub replaces: Option<&'a KeyedCertificate>,
    pub progress: &'a dyn OrderProgress,
}

fn key_failure(error: rcgen::Error) -> AcmeFailure {
    AcmeFailure::refusal(format!("cannot make the request for the certificate: {error}"))
}

impl CertificateOrder<'_> {
    /// Continues the `pending` order if the CA still has it, or places a new one.
    pub async fn run(&self, pending: Option<PendingOrder>) -> Result<KeyedCertificate, AcmeFailure> {
        let (mut order, mut pending) = match self.resume(pending).await? {
            Some(resumed) => resumed,
            None => self.place().await?,
        };
        let validated = self.validate(&mut order, &mut pending).await;
        // After a temporary failure the CA may still look for the DNS record.
        if validated.as_ref().err().is_none_or(|failure| failure.is_refusal) {
            self.clean_up(&pending).await;
        }
        validated?;
        self.finalize(&mut order, pending.key).await
    }

    async fn resume(&self, pending: Option<PendingOrder>) -> Result<Option<(Order, PendingOrder)>, AcmeFailure> {
        let Some(pending) = pending else { return Ok(None) };
        if pending.directory == self.client.directory() {
            match self.account.order(pending.url.clone()).await {
                Ok(mut order) => {
                    // The late refusal of a slow CA has to be reported, and to count.
                    if order.state().status != OrderStatus::Invalid || self.was_slow {
                        return Ok(Some((order, pending)));
                    }
                }
                // The CA has forgotten the order, or it belongs to a former account.
                Err(Error::Api(problem)) if matches!(problem.status, Some(401 | 403 | 404)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.clean_up(&pending).await;
        Ok(None)
    }

    async fn place(&self) -> Result<(Order, PendingOrder), AcmeFailure> {
        let key = revoada_net::tls::generate_key().map_err(key_failure)?.serialize_pem();
        let identifiers = [Identifier::Dns(self.host.to_owned())];
        let plain = NewOrder::new(&identifiers);
        let order = match self.replaces.and_then(identifier_of) {
            None => self.account.new_order(&plain).await?,
            Some(former) => match self
                .account
                .new_order(&NewOrder::new(&identifiers).replaces(former))
                .await
            {
                // An order of another leader may have replaced it already, or another account has ordered it.
                Err(Error::Api(problem)) if kind_of(&problem) != "rateLimited" => {
                    self.account.new_order(&plain).await?
                }
                Err(Error::Unsupported(_)) => self.account.new_order(&plain).await?,
                placed => placed?,
            },
        };
        let pending = PendingOrder {
            directory: self.client.directory().to_owned(),
            url: order.url().to_owned(),
            key,
            challenge: None,
        };
        self.progress.store(self.host, &pending).await?;
        Ok((order, pending))
    }

    /// Proves control over the name, unless the CA remembers an earlier proof.
    async fn validate(&self, order: &mut Order, pending: &mut PendingOrder) -> Result<(), AcmeFailure> {
        if order.state().status != OrderStatus::Pending {
            return Ok(());
        }
        let program = self.settings.dns_program.as_deref();
        let (kind, name) = match program {
            Some(_) => (ChallengeType::Dns01, "DNS-01"),
            None => (ChallengeType::Http01, "HTTP-01"),
        };
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let not_offered = || AcmeFailure::refusal(format!("the CA does not offer {name} for this name"));
            let mut challenge = authorization.challenge(kind.clone()).ok_or_else(not_offered)?;
            if challenge.status != ChallengeStatus::Pending {
                continue;
            }
            let proof = challenge.key_authorization();
            pending.challenge = Some(match program {
                Some(_) => PendingChallenge::Dns {
                    value: proof.dns_value(),
                },
                None => PendingChallenge::Http {
                    token: challenge.token.clone(),
                    answer: proof.as_str().to_owned(),
                },
            });
            self.progress.store(self.host, pending).await?;
            match program {
                Some(program) => dns_program::call(program, "present", self.host, &proof.dns_value()).await?,
                None => self.progress.challenges_served().await?,
            }
            challenge.set_ready().await?;
        }
        wait_while(self.client, order, OrderStatus::Pending).await
    }

    /// Deletes the DNS record of an order. One that stays does no harm.
    async fn clean_up(&self, pending: &PendingOrder) {
        if let (Some(PendingChallenge::Dns { value }), Some(program)) = (&pending.challenge, &self.settings.dns_program)
            && let Err(failure) = dns_program::call(program, "cleanup", self.host, value).await
        {
            tracing::warn!(host = self.host, %failure, "cannot delete the DNS record of a challenge");
        }
    }

    async fn finalize(&self, order: &mut Order, key: String) -> Result<KeyedCertificate, AcmeFailure> {
        if order.state().status == OrderStatus::Ready {
            order
                .finalize_csr(&signing_request(self.host, &key).map_err(key_failure)?)
                .await?;
        }
        wait_while(self.client, order, OrderStatus::Processing).await?;
        let chain = order.certificate().await?.unwrap_or_default();
        let unusable =
            |why: &dyn std::fmt::Display| AcmeFailure::refusal(format!("the CA's certificate cannot be used: {why}"));
        let certificate = KeyedCertificate::parse(chain, key).map_err(|invalid| unusable(&invalid))?;
        match certificate.covers(self.host) {
            true => Ok(certificate),
            false => Err(unusable(&"it is for other names")),
        }
    }
}

fn signing_request(host: &str, key: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut parameters = CertificateParams::new([host.to_owned()])?;
    parameters.distinguished_name = DistinguishedName::new();
    Ok(parameters.serialize_request(&KeyPair::from_pem(key)?)?.der().to_vec())
}

/// Waits until an order has left a status, with the pauses that the CA asks for (RFC 8555, section 7.4). Fails with the CA's
/// reason if the order has become invalid.
async fn wait_while(client: &CaClient, order: &mut Order, status: OrderStatus) -> Result<(), AcmeFailure> {
    let (mut pauses, deadline) = (POLL, Instant::now() + WAIT_MAX);
    while order.state().status == status {
        let asked = client.poll_after().min(POLL_PAUSE_MAX);
        if Instant::now() + asked >= deadline {
            return Err(AcmeFailure {
                retry_after_ms: milliseconds(asked),
                ..AcmeFailure::temporary(CA_IS_SLOW)
            });
        }
        tokio::join!(pauses.wait(), tokio::time::sleep(asked));
        order.refresh().await?;
    }
    if order.state().status != OrderStatus::Invalid {
        return Ok(());
    }
    // The challenge has the precise reason, and the order often none.
    let mut problem = order.state().error.clone();
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        problem = authorization
            .challenges
            .iter()
            .find_map(|challenge| challenge.error.clone())
            .or(problem);
    }
    let reason = problem.map(|problem| AcmeFailure::from(&problem).reason);
    Err(AcmeFailure::refusal(reason.unwrap_or_else(|| {
        "the CA has rejected the order without a reason".to_owned()
    })))
}
