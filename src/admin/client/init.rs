//! Prepares a new cluster: its key, an operator's identity, user data, and preconfigured images.

use std::fs::{self, DirBuilder, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_base::file::replace_secret;
use proa_key::ClusterKey;
use proa_machine_api::{About, Result, context::Context};
use proa_machine_client::say;

use crate::contexts;
use crate::identity::{self, KeyFile};
use crate::image_format::{Format, check_complete};

/// The parameter with which a new cluster follows the feed of its image, if that has one.
pub const FOLLOW_IMAGE: &str = "feed.initial-url=image";

/// The contents of a new cluster's directory.
pub struct Init {
    /// The name of the cluster and its context.
    pub name: String,
    /// Where the files are written.
    pub directory: PathBuf,
    /// The context's endpoints, if they are known.
    pub endpoints: Vec<String>,
    /// The machines' parameters as `KEY=VALUE`.
    pub parameters: Vec<String>,
    /// Lines for the `authorized_keys` of the user `core`.
    pub ssh_keys: Vec<String>,
    /// Whether the parameters and keys are only defaults, which give way to existing user data.
    pub is_default: bool,
    /// Images to copy and preconfigure.
    pub images: Vec<PathBuf>,
}

impl Init {
    /// Writes the files. An existing key, user data and context are kept, so it can be repeated for more images.
    ///
    /// # Errors
    /// `check` rejects the user data, existing files conflict with the request, or a tool is missing.
    pub fn run(&self, check: impl FnOnce(&Path, &[u8]) -> Result) -> Result {
        let formats: Vec<Format> =
            self.images.iter().map(|image| Format::detect(image)).collect::<Result<_>>()?;
        let (key_path, data_path) = (self.directory.join("key.txt"), self.directory.join("user-data"));
        let (key, name) = (KeyFile::open(&key_path)?, &self.name);
        let has_context = contexts::load()?.contexts.contains_key(name);
        if has_context && !key_path.exists() {
            return Err(format!(
                "the context {name} exists; choose another name, or pass that cluster's --directory"
            )
            .into());
        }
        let generated = self.user_data(&key.key);
        // Proa 0.2 generated the same without the feed, and its clusters must not start to follow one.
        let earlier = generated.replace(&format!("    - \"{FOLLOW_IMAGE}\"\n"), "").into_bytes();
        let generated = generated.into_bytes();
        let data = match fs::read(&data_path) {
            Err(error) if error.kind() == ErrorKind::NotFound => generated,
            Ok(old) if !key_path.exists() || !self.is_default && old != generated && old != earlier => {
                return Err(
                    format!("{} exists and differs; edit it, or move it away", data_path.display()).into()
                );
            }
            old => old.about(data_path.display())?,
        };
        check(&data_path, &data)?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)
            .about(self.directory.display())?;
        [&key_path, &data_path].into_iter().try_for_each(|path| identity::ignore_in_git(path))?;
        key.save()?;
        replace_secret(&std::path::absolute(&data_path)?, &data).about(data_path.display())?;
        // Printed last, because a closed pipe terminates the process.
        let mut lines = vec![
            format!("Cluster key: {}", key_path.display()),
            format!("User data:   {}", data_path.display()),
        ];
        if !has_context {
            let context = Context { endpoints: self.endpoints.clone(), ..Context::default() };
            let saved = contexts::save(name, context, Some(&identity::issue(&key.key)?))?;
            lines.push(format!("Identity:    {}", saved.identity.unwrap_or_default()));
        }
        for (image, format) in self.images.iter().zip(formats) {
            lines.push(format!("Image:       {}", self.preconfigure(image, format)?.display()));
        }
        let next_step = if self.endpoints.is_empty() || has_context {
            format!(
                "find them with `proactl discover`, and run:\n\n  proactl context add {name} --endpoints ADDRESS"
            )
        } else {
            contexts::switch(name)?;
            "and run `proactl status`.".to_owned()
        };
        say(lines.join("\n"));
        say("\nThese files give root access to the cluster. Keep them secret, and back up key.txt.");
        say(format!("Boot the machines, {next_step}"));
        Ok(())
    }

    /// A cloud-config file. Values are JSON strings, which YAML reads literally.
    fn user_data(&self, key: &ClusterKey) -> String {
        let item = |text: &String| format!("  - {}\n", serde_json::Value::from(text.as_str()));
        let mut text = format!("#cloud-config\nproa:\n  key: {}\n  parameters:\n", key.reveal());
        text.extend(self.parameters.iter().map(|parameter| format!("  {}", item(parameter))));
        if !self.ssh_keys.is_empty() {
            text += "ssh_authorized_keys:\n";
            text.extend(self.ssh_keys.iter().map(item));
        }
        text
    }

    /// Copies an image and adds the user data. An existing copy is refused, because it may be a machine's disk.
    fn preconfigure(&self, image: &Path, format: Format) -> Result<PathBuf> {
        let name = match format {
            Format::Raw | Format::Zstd => "proa.img",
            Format::Qcow2 => "proa.qcow2",
            Format::Iso => "proa.iso",
        };
        let (output, work) = (
            self.directory.join(name),
            self.directory.join(format!(".{}", proa_machine_client::random_id()?)),
        );
        if output.exists() {
            return Err(format!("{} exists; remove it to create it again", output.display()).into());
        }
        identity::ignore_in_git(&output)?;
        DirBuilder::new().mode(0o700).create(&work).about(work.display())?;
        let result = self.build(image, format, &work).and_then(|()| {
            fs::set_permissions(work.join("output"), Permissions::from_mode(0o600))?;
            Ok(fs::rename(work.join("output"), &output)?)
        });
        fs::remove_dir_all(&work)?;
        result.map(|()| output)
    }

    /// Creates `output` in `work`. The tools get only fixed file names, since they give special meanings to others.
    fn build(&self, image: &Path, format: Format, work: &Path) -> Result {
        std::os::unix::fs::symlink(fs::canonicalize(image)?, work.join("input"))?;
        // The installer reads its parameters before any user data. Those for encryption save a reboot there,
        // but the default must not override what the user data has been edited to say.
        let is_early = |parameter: &&String| {
            ["proa.install-", "proa.encrypt", "proa.tang", "proa.unbound-tpm"]
                .iter()
                .any(|it| parameter.starts_with(it))
                && *parameter != "proa.encrypt=auto"
        };
        let installer = self.parameters.iter().filter(is_early);
        fs::write(
            work.join("cmdline.txt"),
            installer.map(|parameter| format!("{parameter}\n")).collect::<String>(),
        )?;
        let run = |package: &str, line: &str| run_tool(package, line, work, image);
        let add_files = |disk: &str| {
            check_complete(&work.join(disk), image)?;
            run("mtools", &format!("mcopy -o -i {disk}@@1M ../user-data ../key.txt ::/"))
        };
        match format {
            Format::Raw => {
                run("coreutils", "cp --sparse=always --no-preserve=mode input output")?;
                add_files("output")
            }
            Format::Zstd => {
                run("zstd", "zstd -qdf --long=28 --sparse input -o output")?;
                add_files("output")
            }
            Format::Qcow2 => {
                run("qemu-utils", "qemu-img convert -f qcow2 -O raw input disk")?;
                add_files("disk")?;
                run("qemu-utils", "qemu-img convert -f raw -O qcow2 disk output")
            }
            Format::Iso => run(
                "xorriso",
                "xorriso -report_about SORRY -indev input -outdev output -boot_image any replay -follow param \
                 -map ../user-data /user-data -map ../key.txt /key.txt -map cmdline.txt /cmdline.txt",
            ),
        }
    }
}

/// Runs a program of `package` in `work`.
fn run_tool(package: &str, line: &str, work: &Path, image: &Path) -> Result {
    let (program, arguments) = line.split_once(' ').unwrap_or_default();
    let output = Command::new(program).args(arguments.split(' ')).current_dir(work).output();
    let output = output.about(format!("cannot run {program} (from the package {package})"))?;
    output.status.success().then_some(()).ok_or_else(|| {
        format!(
            "{}: {program} failed: {}; check that the image is complete and that the disk has space",
            image.display(),
            String::from_utf8_lossy(&output.stderr).trim()
        )
        .into()
    })
}
