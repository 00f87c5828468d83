//! VMware's guestinfo variables, directly or from the OVF environment.

use quick_xml::{Reader, events::Event};

use super::{Document, Layout, Role, collect};
use crate::Result;
use crate::system::{About, read_text};

/// The loader recognizes base64 and gzip, so the `.encoding` variables are not needed.
const VARIABLES: &Layout = &[
    (Role::Metadata, "guestinfo.metadata"),
    (Role::VendorData, "guestinfo.vendordata"),
    (Role::UserData, "guestinfo.userdata"),
    (Role::UserData, "guestinfo.coreos.config.data"),
    (Role::UserData, "guestinfo.ignition.config.data"),
];

pub fn read() -> Result<Vec<Document>> {
    if !read_text("/proc/cpuinfo").contains(" hypervisor") {
        return Err("cannot read VMware's guestinfo: this is not a virtual machine".into());
    }
    let mut backdoor = vmw_backdoor::probe_backdoor_privileged().about("cannot reach the VMware host")?;
    documents(|name| {
        backdoor.open_enhanced_chan().and_then(|mut it| it.get_guestinfo(name.as_bytes())).about(name)
    })
}

fn documents(mut get: impl FnMut(&str) -> Result<Option<Vec<u8>>>) -> Result<Vec<Document>> {
    let environment = get("guestinfo.ovfEnv")?.unwrap_or_default();
    collect(VARIABLES, "", |name| match get(name)?.filter(|value| !value.is_empty()) {
        Some(value) => Ok(Some(value)),
        None => property(&String::from_utf8_lossy(&environment), name).about("guestinfo.ovfEnv"),
    })
}

/// Source: DMTF DSP0243, 11.1. `Entity` elements describe other machines of the same vApp.
fn property(environment: &str, name: &str) -> quick_xml::Result<Option<Vec<u8>>> {
    let mut reader = Reader::from_str(environment);
    loop {
        let element = match reader.read_event()? {
            Event::Start(element) if element.local_name().as_ref() == "Entity" => return Ok(None),
            Event::Start(element) | Event::Empty(element) => element,
            Event::Eof => return Ok(None),
            _ => continue,
        };
        let attribute =
            |key: &str| element.attributes().flatten().find(|it| it.key.local_name().as_ref() == key);
        if let (Some(key), Some(value)) = (attribute("key"), attribute("value"))
            && key.value == name
        {
            return Ok(Some(quick_xml::escape::unescape(&value.value)?.as_bytes().to_vec()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_overrides_the_ovf_environment_of_this_machine() -> Result {
        let environment = r#"<Environment><PropertySection>
            <Property oe:key="guestinfo.metadata" oe:value="old"/>
            <Property oe:key="guestinfo.userdata" oe:value="a&amp;b"/></PropertySection>
            <Entity><Property oe:key="guestinfo.vendordata" oe:value="other"/></Entity></Environment>"#;
        let variables = [("guestinfo.ovfEnv", environment), ("guestinfo.metadata", "new")];
        let found = documents(|name| Ok(variables.iter().find(|it| it.0 == name).map(|it| it.1.into())))?;
        assert_eq!(found.iter().map(|it| &it.bytes[..]).collect::<Vec<_>>(), [b"new", b"a&b"]);
        Ok(())
    }
}
