//! The volume and the machine that get the data of an import or a restore.

use proa_machine_api::inventory::Machine;
use proa_volume_model::inventory::Volume as Listed;
use proa_volume_model::marker::{Identity, Marker};
use proa_volume_model::{operation::Item, source, trash::Entry};

/// The volume that an import creates or replaces.
#[derive(Clone, Debug)]
pub struct Destination {
    /// Its name in `fleetctl list-volumes`.
    pub name: String,
    /// Its part of the operation.
    pub item: Item,
}

impl Destination {
    /// The destination for data with these markers. `current` is the volume that it replaces.
    pub fn new(name: String, source: &str, markers: &[Marker], current: Option<&Listed>) -> Self {
        let mut identity: Identity =
            markers.iter().find(|it| it.source == source).map(|it| it.identity.clone()).unwrap_or_default();
        identity.stacks.extend(name.split_once(":/").map(|(stack, _)| stack.to_owned()));
        Self {
            name,
            item: Item {
                source: source.to_owned(),
                from: current.map(|it| it.machine),
                identity,
                trash: None,
            },
        }
    }

    /// The volume of an entry in a machine's trash.
    pub fn of_trash(name: String, entry: &Entry, machine: &Machine, volumes: &[Listed]) -> Self {
        let same = || volumes.iter().filter(|it| it.source == entry.source && it.is_current());
        let current = same()
            .find(|it| it.name == name && it.stack.is_some())
            .or(same().find(|it| it.machine.to_string() == machine.id));
        Self::new(name, &entry.source, &entry.markers, current)
    }

    /// The machine for the data if the operator names none.
    ///
    /// # Errors
    /// There is no obvious one.
    pub fn machine<'a>(&self, volumes: &[Listed], machines: &'a [Machine]) -> Result<&'a Machine, String> {
        let name = &self.name;
        match (self.item.from, machines) {
            (None, [only]) => Ok(only),
            (None, _) => Err(format!(
                "the cluster has no volume {name}; to create it, choose a machine with --to MACHINE"
            )),
            (Some(from), _) => machines
                .iter()
                .find(|it| {
                    it.id == from.to_string() && volumes.iter().any(|it| it.machine == from && it.available)
                })
                .ok_or_else(|| format!("the machine for {name} is down; choose another with --to MACHINE")),
        }
    }

    /// Its line in a plan.
    pub fn describe(&self, machine: &str, volumes: &[Listed]) -> String {
        match self.item.from {
            Some(from) if volumes.iter().any(|it| it.machine == from && !it.available) => format!(
                "Recreate the volume {} on {machine}. If machine {} returns, its copy goes to its trash.",
                self.name,
                from.short()
            ),
            Some(_) => {
                format!("Replace the data of {} on {machine}. The current data goes to the trash.", self.name)
            }
            None => format!("Create the volume {} on {machine}.", self.name),
        }
    }
}

/// The volume with a name, which need not exist, or the only one of a service.
///
/// # Errors
/// The name is invalid or ambiguous.
pub fn plain_destination(
    volumes: &[Listed],
    name: &str,
    to: Option<&Machine>,
) -> Result<Destination, String> {
    let (id, all) = (source::expand(name), volumes.iter().filter(|it| it.is_current() && it.has_data()));
    let all = all.filter(|it| !it.per_machine || to.is_none_or(|to| to.id == it.machine.to_string()));
    match Vec::from_iter(all.filter(|it| it.is_named(name) || (name.starts_with('/') && it.source == id)))[..]
    {
        [only] => Ok(Destination::new(only.name.clone(), &only.source, &[], Some(only))),
        [] => {
            let source = id.find(":/").map_or(&*id, |at| &id[at + 1..]);
            source::check(source).map(|()| Destination::new(id.clone(), source, &[], None))
        }
        ref several => {
            let names = Vec::from_iter(several.iter().map(|it| it.name.as_str()));
            Err(format!("{name} stands for several volumes; specify one of {}", names.join(", ")))
        }
    }
}
