//! Quadlet's `.container` files: services that run a container.
//!
//! The cluster has `web.container` as the unit `web.service`, with its text as it was written. On the machine
//! podman's generator makes the service of it that systemd reads. That file begins with a comment that names
//! the text it was made of, so that it counts as that text whatever the generator added.
//!
//! Source: podman-systemd.unit(5).

use crate::unit_file::{UnitFile, UnitHash, UnitOption};
use crate::unit_name::{UnitName, UnitType};

/// Quadlet's other kinds of files.
const OTHERS: [&str; 7] = ["artifact", "build", "image", "kube", "network", "pod", "volume"];
/// The options of `[Unit]` that name other units, which may be `.container` files as well.
const DEPENDENCIES: [&str; 9] =
    ["After", "Before", "BindsTo", "Conflicts", "PartOf", "Requires", "Requisite", "Upholds", "Wants"];
/// The image's program that pulls as `docker run` does.
const PULL: &str = "/usr/lib/proa/pull-image";
/// How a file begins that the generator made.
const MARK: &str = "# Made by podman of ";
/// Like [`MARK`], for a file to which fleetd has added options.
const EXTENDED_MARK: &str = "# Made by fleetd of ";

/// The unit that a word names: `web.service` for `web.container`, and any other word as it is.
pub fn as_service(word: &str) -> String {
    word.strip_suffix(".container").map_or_else(|| word.to_owned(), |stem| format!("{stem}.service"))
}

/// Whether systemd cannot read this text of a unit before the generator did.
///
/// One that says itself what to start is a service already: systemd passes over `[Container]`.
pub fn is_container(name: &UnitName, file: &UnitFile) -> bool {
    name.unit_type() == UnitType::Service
        && file.options().iter().any(|option| option.section == "Container")
        && file.values("Service", "ExecStart").next().is_none()
}

/// Whether the file of a unit is what its ending says; `file` is `None` for a text that is no unit file.
///
/// # Errors
/// What is wrong and what would be right.
pub fn check_ending(ending: &str, name: &UnitName, file: Option<&UnitFile>) -> Result<(), &'static str> {
    let starts = |file: &UnitFile| file.values("Service", "ExecStart").next().is_some();
    if OTHERS.contains(&ending) && !file.is_some_and(starts) {
        return Err(".container is the only supported Quadlet file type");
    }
    let Some(file) = file.filter(|_| ending == "container") else { return Ok(()) };
    if !is_container(name, file) {
        return Err(
            "a .container file must have a [Container] section with Image=, and must not have ExecStart=",
        );
    }
    if file.values("Container", "ServiceName").next().is_some() {
        return Err("ServiceName= is not supported: the unit is named after its file");
    }
    if file.options().iter().any(refers_to_quadlet_file) {
        return Err("Image=, Mount=, Network=, Pod= and Volume= cannot refer to another Quadlet file; \
             specify the name of the image, network or volume");
    }
    Ok(())
}

/// Whether the generator would look for another file to resolve this option.
fn refers_to_quadlet_file(option: &UnitOption) -> bool {
    let value = option.value.trim_matches('"');
    let first = value.split(':').next().unwrap_or_default();
    let source = value.split(',').find_map(|part| part.strip_prefix("source=").or(part.strip_prefix("src=")));
    let (name, endings): (&str, &[&str]) = match (option.section.as_str(), option.name.as_str()) {
        ("Container", "Image") => (value, &[".image", ".build"]),
        ("Container", "Mount") => (source.unwrap_or_default(), &[".volume", ".image"]),
        ("Container", "Network") => (first, &[".network", ".container"]),
        ("Container", "Pod") => (value, &[".pod"]),
        ("Container", "Volume") => (first, &[".volume"]),
        _ => return false,
    };
    !name.starts_with('/') && endings.iter().any(|ending| name.ends_with(ending))
}

/// Adapts the generated service, which calls podman directly, to the machine.
fn integrate(file: &UnitFile) -> Vec<UnitOption> {
    let option = |parts: [&str; 3]| {
        let [section, name, value] = parts.map(str::to_owned);
        UnitOption { section, name, value }
    };
    let mut options = file.options().to_vec();
    // It sets up the default network and the mirrors.
    options.push(option(["Unit", "After", "docker.service"]));
    if file.values("Service", "User").last().is_some_and(|user| !["", "root", "0"].contains(&user)) {
        return options;
    }
    // This pull frees disk space and is safe against power failures. If it fails, podman reports why.
    let last = |name| file.values("X-Container", name).last();
    let flags = [
        " --arch",
        " --authfile",
        " --module",
        " --os",
        " --platform",
        " --root",
        " --tls-verify",
        " --variant",
    ];
    let is_special =
        file.values("Service", "ExecStart").any(|line| flags.iter().any(|flag| line.contains(flag)))
            || file.values("X-Container", "PodmanArgs").any(|line| line.contains("--pull"));
    let is_plain = |text: &&str| !text.is_empty() && !text.contains([' ', '\t', '"', '\'', '\\', ';']);
    if let Some(image) = last("Image").filter(|_| !is_special).filter(is_plain) {
        let policy = last("Pull").filter(is_plain).unwrap_or("missing");
        options.push(option(["Service", "ExecStartPre", &format!("-{PULL} {policy} {image}")]));
    }
    // Each command would get a mount namespace of its own, in which it cannot clean up after the others.
    let is_sandbox = |option: &UnitOption| {
        let name = option.name.as_str();
        option.section == "Service"
            && (name.starts_with("Private") || name.starts_with("Protect") || name.ends_with("Paths"))
    };
    if options.iter().any(is_sandbox) {
        for option in
            options.iter_mut().filter(|option| option.section == "Service" && option.name.starts_with("Exec"))
        {
            let at = usize::from(option.value.starts_with('-'));
            if ["/usr/bin/podman ", PULL].iter().any(|program| option.value[at..].starts_with(program)) {
                option.value.insert_str(at, "+/usr/bin/nsenter -t 1 -m -- ");
            }
        }
    }
    options
}

/// What the generator is given to read.
///
/// It sees this one file, so the names of others in it are those of their services. What the container prints
/// goes to the journal, where `fleetctl journal` looks, unless the text has another `LogDriver=`. The output of a
/// `oneshot` is there anyway, since podman waits for it.
pub fn source(file: &UnitFile) -> String {
    let mut options = file.options().to_vec();
    for option in &mut options {
        if option.section == "Unit" && DEPENDENCIES.contains(&option.name.as_str()) {
            let words: Vec<String> = option.value.split_whitespace().map(as_service).collect();
            option.value = words.join(" ");
        }
    }
    let has_log = file.values("Container", "LogDriver").next().is_some();
    if !has_log && file.values("Service", "Type").last() != Some("oneshot") {
        let [section, name, value] = ["Container", "LogDriver", "journald"].map(str::to_owned);
        options.push(UnitOption { section, name, value });
    }
    UnitFile::of_checked(options).render()
}

/// The file for systemd, from what the generator `printed` for the text with the hash `origin`, which it read
/// in `folder`.
///
/// # Errors
/// Why no machine can run it.
pub fn service(origin: UnitHash, printed: &str, folder: &str) -> Result<String, String> {
    // The first line is `---web.service---`.
    let text = printed.split_once("---\n").map_or("", |(_, text)| text);
    let mut options = integrate(&UnitFile::parse(text).map_err(|error| error.to_string())?);
    // That file is gone by now, and systemd would ask for a reload for ever.
    options.retain(|option| option.name != "SourcePath");
    if options.iter().any(|option| option.value.contains(folder)) {
        return Err("relative paths are not supported, because the file's directory does not exist on the \
             machines; use absolute paths"
            .to_owned());
    }
    let file = UnitFile::of_checked(options);
    Ok(format!("{MARK}{origin}, as {}\n{}", file.hash(), file.render()))
}

/// Why the generator made nothing, in one line: its first complaint without its name and our paths.
pub fn refusal(complaints: &str, folder: &str) -> String {
    let mut texts = complaints.lines().map(|line| line.split_once("]: ").map_or(line, |(_, text)| text));
    let first = texts.find(|text| !text.starts_with("Warning") && !text.starts_with("Loading"));
    let text = first.unwrap_or("no reason was reported");
    let text = text.split_once(".container\": ").map_or(text, |(_, text)| text);
    text.split(&format!(" in {folder}")).next().unwrap_or(text).to_owned()
}

/// The text of a file that stands for the one with the hash `origin`, and has more options.
pub(crate) fn extended(origin: UnitHash, file: &UnitFile) -> String {
    format!("{EXTENDED_MARK}{origin}, as {}\n{}", file.hash(), file.render())
}

/// The hash of the text that a unit file on a machine stands for, or `None` for what is no unit file.
///
/// A generated file that somebody has changed stands for itself.
pub fn origin(text: &str) -> Option<UnitHash> {
    let own = UnitFile::parse_stored(text).ok()?.hash();
    let marked = text.strip_prefix(MARK).or_else(|| text.strip_prefix(EXTENDED_MARK));
    let made = marked.and_then(|rest| rest.lines().next()?.split_once(", as "));
    let of = made.filter(|(_, hash)| *hash == own.to_string()).and_then(|(origin, _)| origin.parse().ok());
    Some(of.unwrap_or(own))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const FOLDER: &str = "/run/fleet/units/.quadlet";

    fn file(text: &str) -> UnitFile {
        UnitFile::parse(text).unwrap()
    }

    #[test]
    fn a_container_is_a_service_that_does_not_say_what_to_start() {
        #[rustfmt::skip]
        let cases = [
            ("web.service",   "[Container]\nImage=a\n",                               true),
            ("web@1.service", "[Container]\nImage=a\n[Service]\nRestart=always\n",    true),
            ("web.service",   "[Container]\nImage=a\n[Service]\nExecStart=/bin/a\n",  false),
            ("web.service",   "[Service]\nExecStart=/bin/a\n",                        false),
            ("web.timer",     "[Timer]\nOnCalendar=daily\n[Container]\nImage=a\n",    false),
        ];
        for (name, text, want) in cases {
            assert_eq!(is_container(&name.parse().unwrap(), &file(text)), want, "{name} {text}");
        }
    }

    #[test]
    fn a_file_is_what_its_ending_says() {
        #[rustfmt::skip]
        let cases = [
            ("container", "[Container]\nImage=a\n",                   ""),
            ("container", "[Service]\nExecStart=/bin/a\n",            "a .container file must have"),
            ("container", "[Container]\nImage=a\nServiceName=b\n",    "ServiceName= is not supported"),
            ("container", "",                                         ""),
            ("container", "[Container]\nNetwork=d.network\n",         "Image=, Mount="),
            ("container", "[Container]\nVolume=d.volume:/v\n",        "Image=, Mount="),
            ("container", "[Container]\nMount=src=d.volume,dst=/v\n", "Image=, Mount="),
            ("container", "[Container]\nVolume=/d.volume:/v\n",       ""),
            ("volume",    "",                                         ".container is the only supported"),
            ("pod",       "[Pod]\nPublishPort=80:80\n",               ".container is the only supported"),
            ("network",   "[Service]\nExecStart=/bin/a\n",            ""),
            ("service",   "[Container]\nImage=a\n",                   ""),
        ];
        for (ending, text, want) in cases {
            let parsed = UnitFile::parse(text).ok();
            let got = check_ending(ending, &"web.service".parse().unwrap(), parsed.as_ref());
            let text = got.err().unwrap_or_default();
            assert!(text.starts_with(want) && text.is_empty() == want.is_empty(), "{ending}: {text}");
        }
    }

    #[test]
    fn the_generator_reads_names_of_services_and_where_the_output_goes() {
        #[rustfmt::skip]
        let cases = [
            ("[Unit]\nAfter=db.container a.service\nDescription=a.container\n[Container]\nImage=a\n",
             "[Unit]\nAfter=db.service a.service\nDescription=a.container\n\n[Container]\nImage=a\nLogDriver=journald\n"),
            ("[Container]\nLogDriver=none\n", "[Container]\nLogDriver=none\n"),
            ("[Container]\nImage=a\n\n[Service]\nType=oneshot\n", "[Container]\nImage=a\n\n[Service]\nType=oneshot\n"),
        ];
        for (text, want) in cases {
            assert_eq!(source(&file(text)), want);
        }
    }

    /// What podman 5.4.2 prints.
    const PRINTED: &str = "---web.service---\n[Unit]\nWants=network-online.target\n\
        SourcePath=/run/fleet/units/.quadlet/web.container\n\n[X-Container]\nImage=a\n\n\
        [Service]\nType=notify\nExecStart=/usr/bin/podman run --name systemd-%N -d a\n\n";

    #[test]
    fn what_was_made_stands_for_what_it_was_made_of() {
        let wanted = file("[Container]\nImage=a\n").hash();
        let made = service(wanted, PRINTED, FOLDER).unwrap();
        assert!(made.contains("\n[Service]\nType=notify\nExecStart=/usr/bin/podman run"), "{made}");
        assert!(made.contains("\nAfter=docker.service\n"), "{made}");
        assert!(made.contains("\nExecStartPre=-/usr/lib/proa/pull-image missing a\n"), "{made}");
        assert!(!made.contains("SourcePath"), "{made}");
        assert_eq!(origin(&made), Some(wanted));
        let changed = made.replace("notify", "simple");
        assert_eq!(origin(&changed), Some(file(&changed).hash()), "somebody's own");
        assert_eq!(
            origin("[Service]\nExecStart=/bin/a\n"),
            Some(file("[Service]\nExecStart=/bin/a\n").hash())
        );
        assert_eq!(origin("no unit file"), None);

        let dotted = PRINTED.replace(" -d a", " -v /run/fleet/units/.quadlet/data:/data a");
        assert!(service(wanted, &dotted, FOLDER).unwrap_err().contains("relative paths are not supported"));
        assert!(service(wanted, "", FOLDER).unwrap_err().contains("no options"));
    }

    #[test]
    fn a_refusal_is_the_first_complaint() {
        let head = "quadlet-generator[7]: ";
        let warning =
            "Warning: web.container specifies the image \"a\" which not a fully qualified image name.";
        #[rustfmt::skip]
        let cases = [
            (format!("{head}Loading source unit file {FOLDER}/web.container\n{head}{warning}\n\
                      {head}converting \"web.container\": unsupported key 'Imag' in group 'Container' in {FOLDER}/web.container\n"),
             "unsupported key 'Imag' in group 'Container'"),
            (format!("{head}converting \"web.container\": requested Quadlet source data.volume was not found\n"),
             "requested Quadlet source data.volume was not found"),
            (String::new(), "no reason was reported"),
        ];
        for (complaints, want) in cases {
            assert_eq!(refusal(&complaints, FOLDER), want);
        }
    }
}
