//! The endpoint of fleetd and the TLS credentials for it.

use std::{error::Error, path::PathBuf};

use proa_fleet_client::client::Endpoint;
use proa_transport::tls::{Pass, TlsFiles};

use super::args::Fleetctl;

/// A warning about flags that have no effect.
type Warning = Option<&'static str>;

/// The endpoints that the arguments select; none for this machine's socket.
///
/// # Errors
/// A malformed endpoint, an unreadable identity, or a certificate without its key.
pub fn choose(args: &Fleetctl) -> Result<(Vec<Endpoint>, Warning), Box<dyn Error>> {
    // A socket's path may contain a comma.
    let urls = args
        .endpoint
        .iter()
        .flat_map(|list| list.split(|letter| letter == ',' && !list.starts_with("unix:")));
    let endpoints: Vec<Endpoint> = urls.map(str::parse).collect::<Result<_, _>>()?;
    let (tls, warning) = credentials(args, Pass::of_user(args.identity.clone())?)?;
    Ok((endpoints.into_iter().map(|endpoint| endpoint.opened_by(tls.clone())).collect(), warning))
}

/// `--identity` takes precedence over the certificate flags, and those over a default identity.
fn credentials(args: &Fleetctl, pass: Option<Pass>) -> Result<(Option<TlsFiles>, Warning), &'static str> {
    let [trusted_ca, certificate, key] = [&args.ca_file, &args.cert_file, &args.key_file]
        .map(|file| file.as_deref().filter(|file| !file.is_empty()).map(PathBuf::from));
    let by_pass = |warning| Ok((pass.clone().map(Pass::for_people), warning));
    if trusted_ca.is_none() && certificate.is_none() && key.is_none() {
        return by_pass(None);
    }
    if !args.endpoint.as_deref().is_some_and(|endpoint| endpoint.starts_with("https://")) {
        return by_pass(Some(
            "--ca-file, --cert-file and --key-file are ignored: the endpoint is not https://",
        ));
    }
    let identity = match (certificate, key, &pass) {
        (None, None, Some(Pass::Person(file))) => Some((file.clone(), file.clone())),
        (None, None, Some(_)) => {
            return by_pass(Some("--ca-file is ignored: this machine trusts its cluster's CA"));
        }
        (None, None, None) => None,
        _ if args.identity.is_some() => {
            return by_pass(Some(
                "--ca-file, --cert-file and --key-file are ignored: --identity takes precedence",
            ));
        }
        (Some(certificate), Some(key), _) => Some((certificate, key)),
        (Some(_), None, _) | (None, Some(_), _) => {
            return Err("--cert-file and --key-file must be specified together; or use --identity FILE");
        }
    };
    Ok((Some(TlsFiles { trusted_ca, identity, ..TlsFiles::default() }), None))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn certificate_flags_are_used_or_reported_as_ignored() {
        let (home, machine) = (Some(Pass::Person("home".into())), Some(Pass::Machine("key".into())));
        #[rustfmt::skip]
        let cases = [
            ("https://a --ca-file=ca --cert-file=c --key-file=k",    &None,    "ca c k"),
            ("https://a --ca-file=ca --cert-file=c --key-file=k",    &home,    "ca c k"),
            ("https://a --ca-file=ca",                               &None,    "ca"),
            ("https://a --ca-file=ca",                               &home,    "ca home home"),
            ("https://a --ca-file=ca",                               &machine, "key warning"),
            ("https://a --ca-file= --cert-file= --key-file=",        &home,    "home"),
            ("https://a --identity=home --cert-file=c --key-file=k", &home,    "home warning"),
            ("http://a --ca-file=ca --cert-file=c",                  &None,    "warning"),
            ("https://a --cert-file=c",                              &None,    "error"),
        ];
        for (flags, pass, want) in cases {
            let line = format!("list-units --endpoint {flags}");
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let args = crate::fleetctl::args::parse(&words, &|_| None).unwrap();
            let got = credentials(&args, pass.clone()).map_or("error".to_owned(), |(tls, warning)| {
                let tls = tls.unwrap_or_default();
                let mut files: Vec<PathBuf> = tls.pass.iter().map(|pass| pass.file().to_owned()).collect();
                files.extend(tls.trusted_ca);
                files.extend(tls.identity.into_iter().flat_map(<[PathBuf; 2]>::from));
                let names = files.iter().map(|file| file.to_str().unwrap());
                names.chain(warning.map(|_| "warning")).collect::<Vec<_>>().join(" ")
            });
            assert_eq!(got, want, "{flags} {pass:?}");
        }
    }
}
