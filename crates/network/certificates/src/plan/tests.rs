use super::CertificateStep::{AskRenewalTime, IssueLocally, Order};
use super::*;
use crate::{InvalidCertificate, LETS_ENCRYPT};

pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;
const HOST: &str = "shop.example.org";

pub(crate) fn certificate(name: &str, days: Range<u64>) -> KeyedCertificate {
    KeyedCertificate {
        chain: format!("{name} {days:?}"),
        key: String::new(),
        names: vec![name.to_owned()],
        not_before_ms: days.start * DAY_MS,
        not_after_ms: days.end * DAY_MS,
    }
}

pub(crate) fn with_ca() -> CertificateSettings {
    CertificateSettings {
        email: Some("me@example.org".to_owned()),
        ..CertificateSettings::default()
    }
}

pub(crate) fn issued(days: Range<u64>) -> CertificateRecord {
    let issued = IssuedCertificate::new(Some(LETS_ENCRYPT), certificate(HOST, days.clone()), days.start * DAY_MS);
    CertificateRecord {
        issued: Some(IssuedCertificate { ask_ms: None, ..issued }),
        ..CertificateRecord::default()
    }
}

fn secret(namespace: &str, name: &str, content: Result<KeyedCertificate, InvalidCertificate>) -> TlsSecret {
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    TlsSecret {
        namespace,
        name,
        content,
    }
}

fn wish(namespace: &str, secret: Option<&str>) -> CertificateWish {
    let (namespace, secret) = (namespace.to_owned(), secret.map(str::to_owned));
    CertificateWish { namespace, secret }
}

#[test]
fn private_names_go_to_the_local_ca_and_public_ones_only_to_a_chosen_ca() {
    let step = |host, settings: &_| next_step(host, &CertificateRecord::default(), settings, 0);
    let mut settings = with_ca();
    assert_eq!(step("*.shop.localhost", &settings), Some(IssueLocally));
    assert_eq!(step(HOST, &settings), Some(Order));
    assert_eq!(step(HOST, &CertificateSettings::default()), None);
    assert_eq!(step("*.example.org", &settings), None);
    settings.dns_program = Some("/bin/hook".into());
    assert_eq!(step("*.example.org", &settings), Some(Order));
}

#[test]
fn a_certificate_is_renewed_after_two_thirds_or_when_the_ca_changes() {
    let (record, mut settings) = (issued(0..90), with_ca());
    assert_eq!(next_step(HOST, &record, &settings, 60 * DAY_MS - 1), None);
    assert_eq!(next_step(HOST, &record, &settings, 60 * DAY_MS), Some(Order));
    settings.acme_directory = Some("https://ca.example.org/dir".to_owned());
    assert_eq!(next_step(HOST, &record, &settings, 1), Some(Order));
}

#[test]
fn the_window_of_the_ca_decides_within_safe_bounds() {
    let renewal = |days: Range<u64>| {
        let mut issued = IssuedCertificate::new(Some(LETS_ENCRYPT), certificate(HOST, 10..100), 10 * DAY_MS);
        issued.follow_window(days.start * DAY_MS..days.end * DAY_MS, 0, 10 * DAY_MS);
        assert_eq!(issued.ask_ms, Some(10 * DAY_MS + MINUTE_MS));
        issued.renew_ms
    };
    assert_eq!(renewal(30..31) / DAY_MS, 30);
    assert_eq!(renewal(200..201), 85 * DAY_MS);
    assert_eq!(renewal(0..1), 10 * DAY_MS + HOUR_MS);
    assert_eq!(renewal(5..5), 70 * DAY_MS);

    let mut record = issued(0..90);
    record.issued.as_mut().unwrap().ask_ms = Some(5);
    let steps = [4, 5].map(|now_ms| next_step(HOST, &record, &with_ca(), now_ms));
    assert_eq!(steps, [None, Some(AskRenewalTime)]);
}

#[test]
fn failures_back_off_until_the_settings_change() {
    let (mut record, mut settings) = (CertificateRecord::default(), with_ca());
    let mut pause_s = |failure: AcmeFailure| {
        let attempt = after_failure(record.failure.as_ref(), &failure, &settings, 1_000);
        (record.failure.insert(attempt).retry_ms - 1_000) / 1_000
    };
    assert_eq!([(); 3].map(|()| pause_s(AcmeFailure::temporary("down"))), [2, 4, 8]);
    assert_eq!([(); 3].map(|()| pause_s(AcmeFailure::refusal("no"))), [60, 120, 240]);
    let limited = AcmeFailure {
        retry_after_ms: DAY_MS,
        ..AcmeFailure::refusal("too many")
    };
    assert_eq!(pause_s(limited), 86_400);
    assert_eq!(
        [(); 80].map(|()| pause_s(AcmeFailure::refusal("no\x1b[2J")))[79],
        6 * 3_600
    );
    assert_eq!(record.failure.as_ref().unwrap().reason, "no [2J");

    let steps = [1_000, 1_000 + 6 * HOUR_MS].map(|now_ms| next_step(HOST, &record, &settings, now_ms));
    assert_eq!(steps, [None, Some(Order)]);
    settings.dns_program = Some("/bin/hook".into());
    assert_eq!(next_step(HOST, &record, &settings, 1_000), Some(Order));
}

#[test]
fn a_host_takes_the_best_secret_of_its_own_namespace() {
    let secrets = [
        secret("shop", "old", Ok(certificate(HOST, 0..10))),
        secret("shop", "wildcard", Ok(certificate("*.example.org", 0..20))),
        secret("shop", "future", Ok(certificate(HOST, 15..90))),
        secret("other", "longest", Ok(certificate(HOST, 0..99))),
    ];
    let chosen = |wish| choose_secret(HOST, &wish, None, &secrets, DAY_MS).own;
    assert_eq!(chosen(wish("shop", None)).unwrap().secret, "wildcard");
    assert_eq!(chosen(wish("shop", Some("old"))).unwrap().secret, "old");
    assert_eq!(chosen(wish("shop", Some("longest"))), None);

    let record = CertificateRecord {
        own: chosen(wish("shop", None)),
        ..CertificateRecord::default()
    };
    let steps = [1, 20].map(|day| next_step(HOST, &record, &with_ca(), day * DAY_MS));
    assert_eq!(steps, [None, Some(Order)]);
}

#[test]
fn a_refused_secret_leaves_the_old_certificate_and_a_deleted_one_does_not() {
    let good = [secret("shop", "tls", Ok(certificate(HOST, 0..90)))];
    let old = choose_secret(HOST, &wish("shop", None), None, &good, DAY_MS).own;
    for (named, content, reason) in [
        (None, Err(InvalidCertificate::KeyMismatch), "the key does not match"),
        (
            Some("tls"),
            Err(InvalidCertificate::KeyMismatch),
            "the key does not match",
        ),
        (
            Some("tls"),
            Ok(certificate("other.org", 0..90)),
            "its certificate is not for shop.example.org",
        ),
        (None, Ok(certificate(HOST, 0..1)), "its certificate has expired"),
    ] {
        let secrets = [secret("shop", "tls", content)];
        let choice = choose_secret(HOST, &wish("shop", named), old.as_ref(), &secrets, DAY_MS);
        assert_eq!(choice.own, old);
        let refusal = choice.refusal.unwrap();
        assert!(
            refusal.starts_with(&format!("the Secret shop/tls is refused: {reason}")),
            "{refusal}"
        );
    }
    assert_eq!(
        choose_secret(HOST, &wish("shop", None), old.as_ref(), &[], DAY_MS).own,
        None
    );
    let broken = [secret("other", "tls", Err(InvalidCertificate::Key))];
    assert_eq!(
        choose_secret(HOST, &wish("other", Some("tls")), old.as_ref(), &broken, DAY_MS).own,
        None
    );
}

#[test]
fn a_certificate_of_a_ca_outlives_its_route_until_it_expires() {
    let mut record = issued(0..90);
    assert_eq!(without_route(&record, 89 * DAY_MS).as_ref(), Some(&record));
    assert_eq!(without_route(&record, 90 * DAY_MS), None);
    record.issued.as_mut().unwrap().directory = None;
    assert_eq!(without_route(&record, 0), None);
}
