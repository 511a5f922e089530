use rcgen::KeyUsagePurpose::{CrlSign, KeyCertSign};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CrlDistributionPoint,
    CrlIssuingDistributionPoint, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, date_time_ymd,
};

use crate::DevCa;

fn point(uri: &str) -> CrlDistributionPoint {
    CrlDistributionPoint { uris: vec![uri.to_owned()] }
}

fn intermediate(usages: &[KeyUsagePurpose]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "intermediate");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = usages.to_vec();
    params
}

/// Returns a list that revokes the serial number 1.
fn list(key: &KeyPair, uri: &str) -> String {
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(2025, 1, 1),
        next_update: date_time_ymd(2025, 1, 2),
        crl_number: 1.into(),
        issuing_distribution_point: Some(CrlIssuingDistributionPoint {
            distribution_point: point(uri),
            scope: None,
        }),
        revoked_certs: vec![RevokedCertParams {
            serial_number: 1.into(),
            revocation_time: date_time_ymd(2025, 1, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    params.signed_by(&Issuer::new(intermediate(&[CrlSign]), key)).unwrap().pem().unwrap()
}

#[test]
fn no_list_is_passed_over() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("withdrawn.pem");
    let root = DevCa::generate().unwrap();
    let [key, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let both = &[KeyCertSign, CrlSign][..];
    for (usages, list, expected) in [
        (both, list(&key, "urn:a"), ["Revoked", "Ok("]),
        (both, list(&key, "urn:b"), ["Revoked", "Ok("]),
        (both, list(&other, "urn:a"), ["cannot be verified"; 2]),
        (&[KeyCertSign][..], list(&key, "urn:a"), ["cannot be verified"; 2]),
    ] {
        std::fs::write(&file, list).unwrap();
        let identity = root.identity(&"eu".parse().unwrap(), &[]).unwrap();
        let identity = identity.trusting(None, Some(&file)).unwrap();
        assert!(identity.recognise(&identity.chain).is_ok(), "other authorities still count");
        let authority = intermediate(usages).signed_by(&key, &root.issuer).unwrap();
        for (serial, words) in (1u64..).zip(expected) {
            let mut params = CertificateParams::default();
            params.serial_number = Some(serial.into());
            params.crl_distribution_points = vec![point("urn:a")];
            params.use_authority_key_identifier_extension = true;
            let own = params.signed_by(&other, &Issuer::new(intermediate(usages), &key)).unwrap();
            let said =
                format!("{:?}", identity.recognise(&[own.der().clone(), authority.der().clone()]));
            assert!(said.contains(words), "{said}");
        }
    }
}

#[test]
fn the_readable_parts_of_an_unusable_file_count_but_do_not_refuse_the_node_itself() {
    let root = DevCa::generate().unwrap();
    let key = KeyPair::generate().unwrap();
    // The lists of this authority cannot be verified.
    let authority = intermediate(&[KeyCertSign]).signed_by(&key, &root.issuer).unwrap();
    let issuer = Issuer::new(intermediate(&[KeyCertSign]), &key);
    let all = [1u64, 2, 3, 4].map(|serial| {
        let mut params = CertificateParams::default();
        params.serial_number = Some(serial.into());
        params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap()
    });
    let [_listed, copied, own, _other] = all.each_ref().map(|one| one.pem());
    let file = [&own[..200], copied.trim(), &list(&key, "urn:a"), &own].concat();
    let chain = own + &authority.pem();
    let node = crate::TlsIdentity::from_pem(root.cert_pem(), &chain, &key.serialize_pem()).unwrap();
    let node = node.outdated(Some(file.as_bytes())).outdated(Some(b"\xff"));
    let accepted =
        all.map(|one| node.recognise(&[one.der().clone(), authority.der().clone()]).is_ok());
    assert_eq!(accepted, [false, false, true, true]);
}

#[test]
fn a_file_in_utf_16_withdraws_the_same() {
    let root = DevCa::generate().unwrap();
    let pem = list(&KeyPair::generate().unwrap(), "urn:a") + root.cert_pem();
    let saved = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let saved = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
    let read = |file| {
        Vec::from_iter(super::parts::split(file).into_iter().map(|part| (part.der, part.problem)))
    };
    assert_eq!(read(&saved), read(pem.as_bytes()));
}

#[test]
fn a_cut_part_refuses_other_regions_only_if_it_names_their_authority() {
    let root = DevCa::generate().unwrap();
    let [eu, us] = ["eu", "us"].map(|name| root.identity(&name.parse().unwrap(), &[]).unwrap());
    let foreign = list(&KeyPair::generate().unwrap(), "urn:a");
    for (whole, is_accepted) in [(&us.chain[0][..], false), (foreign.as_bytes(), true)] {
        let node = eu.outdated(Some(&whole[..whole.len() - 50]));
        assert_eq!(node.recognise(&us.chain).is_ok(), is_accepted);
        assert!(node.recognise(&eu.chain).is_ok());
    }
}
