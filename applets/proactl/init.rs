//! `proactl init`.

use std::path::{Path, PathBuf};

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::init;
use proa_admin_model::config::Change;
use proa_admin_model::encryption::{Policy, refuse_credentials};
use proa_machine_api::{About, Result};
use proa_machine_client::say;

use super::target::Target;

const DEFAULT_ENCRYPTION: &str = "proa.encrypt=auto";

/// Create a new cluster's key, an operator's identity, user data for its machines, and preconfigured images.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "init")]
pub struct Init {
    /// number of store members; the cluster forms when this many machines run (default: 3)
    #[argh(option)]
    size: Option<u8>,
    /// stop a machine that cannot encrypt its disks (default: only those with UEFI and a TPM encrypt them)
    #[argh(switch)]
    encrypt: bool,
    /// encrypt no disk
    #[argh(switch)]
    no_encrypt: bool,
    /// a Tang server that unlocks the disks instead of the TPM, as URL or URL#THUMBPRINT; implies --encrypt
    #[argh(option, arg_name = "url")]
    tang: Vec<String>,
    /// do not follow the update feed of the image; images of Proa 0.2 need this
    #[argh(switch)]
    no_follow: bool,
    /// a kernel parameter for all machines
    #[argh(option, arg_name = "key=value")]
    set: Vec<String>,
    /// a file with SSH public keys for the user core
    #[argh(option, arg_name = "file")]
    ssh_key: Vec<PathBuf>,
    /// a raw, qcow2 or ISO image to copy and preconfigure
    #[argh(option, arg_name = "file")]
    image: Vec<PathBuf>,
    /// where to write the files (default: the cluster's name)
    #[argh(option)]
    directory: Option<PathBuf>,
    /// name of the cluster and its context
    #[argh(positional)]
    name: String,
}

impl Init {
    pub fn run(self, target: &Target) -> Result {
        target.reject_selection()?;
        let Self {
            size,
            encrypt,
            no_encrypt,
            tang,
            no_follow,
            set: mut parameters,
            ssh_key,
            image: images,
            directory,
            name,
        } = self;
        if !(1..=32).contains(&name.len()) || !name.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
        {
            return Err(format!(
                "invalid cluster name {name:?}: expected up to 32 letters, digits and dashes"
            )
            .into());
        }
        if tang.iter().any(String::is_empty) {
            return Err("--tang is empty: expected the URL of a Tang server".into());
        }
        proa_base::settings::checks::tang_servers(&tang.join(",")).about("invalid --tang")?;
        if no_encrypt && (encrypt || parameters.iter().any(|it| it.starts_with("proa.encrypt"))) {
            return Err("--no-encrypt conflicts with --encrypt and --set proa.encrypt".into());
        }
        parameters.extend(no_encrypt.then(|| "proa.encrypt=false".into()));
        if (encrypt || !tang.is_empty()) && !parameters.iter().any(|it| it.starts_with("proa.encrypt")) {
            // With the TPM as an alternative, a stolen machine would need no Tang server.
            parameters.push(if tang.is_empty() { "proa.encrypt=true" } else { "proa.encrypt=tang" }.into());
        }
        parameters.extend((!tang.is_empty()).then(|| format!("proa.tang={}", tang.join(","))));
        let is_default = !no_follow && size.is_none() && parameters.is_empty() && ssh_key.is_empty();
        let directory = directory.unwrap_or_else(|| name.clone().into());
        // User data from before this default, or from which it was removed, stays as it is.
        let allows_default = std::fs::read_to_string(directory.join("user-data"))
            .map_or(true, |it| it.contains(DEFAULT_ENCRYPTION));
        if allows_default
            && !parameters.iter().any(|it| it.starts_with("proa.encrypt") || it.starts_with("proa.tang"))
        {
            parameters.push(DEFAULT_ENCRYPTION.into());
        }
        let words = Change { set: parameters.clone(), ..Change::default() }.words();
        let policy = Policy::of(&words)?;
        match policy {
            Some(Policy { is_optional: true, .. }) if !encrypt => {
                refuse_credentials(&words).map_err(|error| format!("{error}, or add --no-encrypt"))?;
            }
            Some(Policy { is_optional: false, .. }) => refuse_credentials(&words)?,
            _ if encrypt
                || words.iter().any(|it| it.key == "proa.tang" && it.value.as_deref() != Some("")) =>
            {
                return Err(
                    "--set proa.encrypt conflicts with --encrypt and --tang, as does --no-encrypt".into()
                );
            }
            _ => {}
        }
        let is_bootstrap =
            |it: &String| it.starts_with("etcd.discovery") || it.starts_with("etcd.initial-cluster=");
        match (parameters.iter().find(|it| is_bootstrap(it)), size) {
            (Some(parameter), Some(_)) => {
                return Err(format!("--size conflicts with --set {parameter}").into());
            }
            (Some(_), None) => {}
            (None, _) => {
                parameters.insert(0, format!("etcd.discovery=lan://{name}?size={}", size.unwrap_or(3)))
            }
        }
        if !no_follow
            && !parameters
                .iter()
                .any(|it| it.starts_with("feed.initial-url=") || it.starts_with("update.server="))
        {
            parameters.push(init::FOLLOW_IMAGE.into());
        }
        let ssh_keys = ssh_key.iter().map(|path| public_keys(path)).collect::<Result<Vec<_>>>()?.concat();
        let endpoints = target.endpoints()?.unwrap_or_default();
        let is_new = !directory.join("user-data").exists();
        init::Init { name, directory, endpoints, parameters, ssh_keys, is_default, images }
            .run(super::validate::check_user_data)?;
        if is_new {
            say(format!("\n{}", describe_encryption(policy.as_ref())));
        }
        Ok(())
    }
}

fn describe_encryption(policy: Option<&Policy>) -> &'static str {
    match policy {
        None => "The disks will not be encrypted.",
        Some(Policy { tang, .. }) if !tang.is_empty() => "The disks will be encrypted, and unlocked by Tang.",
        Some(Policy { allows_unbound: true, .. }) => {
            "The disks will be encrypted, and unlocked by an unbound TPM."
        }
        Some(Policy { is_optional: true, .. }) => {
            "Machines with UEFI and a TPM will encrypt their disks; after new firmware, they need `proactl disk unlock`."
        }
        Some(_) => {
            "The disks will be encrypted with the TPM; after new firmware, they need `proactl disk unlock`."
        }
    }
}

fn public_keys(path: &Path) -> Result<Vec<String>> {
    let text = proa_base::text::decode_any(&std::fs::read(path).about(path.display())?);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let keys: Vec<String> = lines.map(str::to_owned).collect();
    // The base64 of every key starts with the 32-bit length of its type.
    if keys.is_empty() || !keys.iter().all(|key| key.contains(" AAAA")) {
        return Err(
            format!("{}: expected OpenSSH public keys, as in ~/.ssh/id_ed25519.pub", path.display()).into()
        );
    }
    Ok(keys)
}
