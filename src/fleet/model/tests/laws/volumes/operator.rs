//! The operators' commands. Each is decided on one state of the store, and committed on a later one.

use std::collections::BTreeMap;

use fastrand::Rng;
use proa_admin_model::retirement;
use proa_backup_model::manifest::Export;
use proa_backup_model::successors::{restore_target, successors};
use proa_base::ids::MachineId;
use proa_fleet_model::registry::Key;
use proa_fleet_model::service::commands::{self, Volumes};
use proa_fleet_model::service::submit::{self, Options, Submission};
use proa_fleet_model::service::volumes::request::{self, Request};
use proa_fleet_model::service::volumes::{inventory, operations, restore};
use proa_fleet_model::service::{records::CatalogKey, spec::Stack};
use proa_fleet_model::txn::Txn;
use proa_machine_api::inventory::Machine;
use proa_volume_model::inventory::connected;
use proa_volume_model::marker::Marker;
use proa_volume_model::operation::{Item, Kind};

use super::host::DATA_DISK;
use super::world::{Fault, World, mounting};
use crate::services::simulation::named;
use crate::store::{Store, machine};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    Up,
    Edit,
    Rename,
    Scale,
    Rollback,
    Down,
    DownWithVolumes,
    Drain,
    Move,
    Import,
    Cancel,
    Backup,
    Restore,
    Retire,
    Unpin,
}

/// The rest of a command.
pub enum Pending {
    Commit(Verb, Vec<Txn>),
    /// The steps of [`Fault::ClientSideMove`] after the scale to zero, with the service and the target.
    Copy(String, u128),
    Switch(String, u128),
}

#[derive(Default)]
pub struct Desk {
    /// The snapshot, and the export of each volume with the operation that downloads it.
    backup: Option<(Store, Vec<(u64, Export)>)>,
    pub retired: Option<u128>,
}

fn inventory_machine(number: u128) -> Machine {
    Machine { id: machine(number).to_string(), ..Machine::default() }
}

/// The stack `s` has a named volume and a data disk. The image of `t` has a `VOLUME`.
pub fn up(world: &World, service: &str, tag: u8) -> Option<Vec<Txn>> {
    let definition = match &service[..1] {
        "s" => mounting(&format!("db:{tag}"), &["s_data", DATA_DISK]),
        _ => mounting(&format!("volume:{tag}"), &[]),
    };
    let stack = Stack { name: named(&service[..1]), services: [(named(service), definition)].into() };
    let submission = Submission { stack, options: Options { remove_orphans: true, ..Options::default() } };
    Some(submit::submit(world.catalog(), &world.simulation.request(), &submission, &BTreeMap::new()).ok()?.0)
}

pub fn start(world: &World, kind: Kind, target: u128, items: Vec<Item>) -> Result<(Vec<Txn>, u64), String> {
    let request = Request { kind, target: machine(target), items, dry_run: false };
    request::start(&world.simulation.store.cluster, &request)
        .map(|(txns, it)| (txns, it.id))
        .map_err(|it| it.message)
}

pub fn items(world: &World, service: &str) -> Vec<Item> {
    request::items(&connected(&inventory::list(&world.simulation.store.cluster), service).unwrap_or_default())
}

/// The manual requires that a machine is off before its data is replaced elsewhere.
fn fence(world: &mut World) {
    (1..=3).for_each(|it| {
        if !world.simulation.is_connected(it) {
            world.power_off(it)
        }
    });
}

/// The operator agrees to continue without a machine's data.
fn give_up(world: &mut World, number: u128) {
    let host = world.host(number).clone();
    for (source, value) in &host.data {
        let expected = world.expected(source);
        expected.is_discarded |= *value == expected.latest || expected.imports.contains(value);
    }
}

impl Desk {
    /// Begins a command; `None` if it is refused.
    pub fn decide(&mut self, world: &mut World, verb: Verb, random: &mut Rng) -> Option<Pending> {
        let (stack, number) = (random.choice(["s", "s", "t"])?, random.u128(1..=3));
        let live = world.catalog().services.iter().find(|(_, it)| it.stack.as_str() == stack && !it.removing);
        let service = &live.map_or(format!("{stack}-db"), |(name, _)| name.to_string());
        world.trace(("begin", verb, service, number));
        let txns = match verb {
            Verb::Up => up(world, service, 0)?,
            Verb::Edit => up(world, service, random.u8(1..))?,
            Verb::Rename => up(world, if service == "s-pg" { "s-db" } else { "s-pg" }, 0)?,
            Verb::Scale => commands::scale(world.catalog(), &named(service), random.u32(..2)).ok()?.0,
            Verb::Rollback => world.simulation.rollback_of(service).ok()?.0,
            Verb::Down => commands::down(world.catalog(), &named(stack), Volumes::Keep).ok()?.0,
            Verb::DownWithVolumes => {
                let listed = commands::deletable(world.catalog(), &named(stack)).ok()?;
                listed.iter().for_each(|it| world.expected(it).may_be_deleted = true);
                commands::down(world.catalog(), &named(stack), Volumes::Delete).ok()?.0
            }
            Verb::Drain => {
                (1..=3).for_each(|it| world.simulation.store.uncordon(it));
                world.simulation.store.cordon(number, true);
                Vec::new()
            }
            Verb::Move if world.fault == Some(Fault::ClientSideMove) => {
                world.simulation.apply(commands::scale(world.catalog(), &named(service), 0)).ok()?;
                world.settle();
                return Some(Pending::Copy(service.clone(), number));
            }
            Verb::Move => {
                let items = items(world, service).into_iter().filter(|it| it.from != Some(machine(number)));
                start(world, Kind::Move, number, items.collect()).ok()?.0
            }
            Verb::Import => {
                fence(world);
                let (items, value) = (items(world, service), random.u64(1 << 32..));
                let (txns, id) = start(world, Kind::Import, number, items.clone()).ok()?;
                for Item { source, .. } in items {
                    world.expected(&source).imports.insert(value);
                    world
                        .transfers
                        .entry(id)
                        .or_default()
                        .insert(source.clone(), (value, Marker::new(&source)));
                }
                txns
            }
            Verb::Cancel => {
                operations::cancel(
                    &world.simulation.store.cluster,
                    *world.catalog().operations.keys().last()?,
                )
                .ok()?
                .0
            }
            Verb::Unpin => {
                let lost =
                    items(world, service).into_iter().all(|it| it.from.map(|it| it.get()) == self.retired);
                commands::unpin(&world.simulation.store.cluster, service, None)
                    .ok()
                    .filter(|_| lost && !items(world, service).is_empty())?
                    .0
            }
            Verb::Backup => self.back_up(world, service),
            Verb::Restore => self.restore(world, random.bool())?,
            Verb::Retire => self.retire(world, number)?,
        };
        Some(Pending::Commit(verb, txns))
    }

    pub fn back_up(&mut self, world: &mut World, service: &str) -> Vec<Txn> {
        let volumes =
            connected(&inventory::list(&world.simulation.store.cluster), service).unwrap_or_default();
        let number = volumes.first().map_or(1, |it| it.machine.get());
        let (txns, id) = start(world, Kind::Export, number, request::items(&volumes)).unwrap_or_default();
        let export = |it| {
            (
                id,
                Export {
                    volume: Into::into(it),
                    machine: inventory_machine(number),
                    archive: None,
                    markers: Vec::new(),
                    origin: None,
                },
            )
        };
        world.transfers.entry(id).or_default();
        self.backup = Some((world.simulation.store.clone(), volumes.iter().map(export).collect()));
        txns
    }

    /// Replaces the store, and returns the import of the volumes that no machine has.
    pub fn restore(&self, world: &mut World, is_store_readable: bool) -> Option<Vec<Txn>> {
        let (snapshot, exports) = self.backup.as_ref()?;
        fence(world);
        let (alive, lost): (Vec<u128>, Vec<u128>) =
            (1..=3).partition(|it| world.simulation.is_connected(*it));
        alive.first()?;
        let previous = if is_store_readable { world.catalog().clone() } else { Default::default() };
        let reports =
            alive.iter().map(|it| (machine(*it), world.hosts[it].scan(&Default::default()))).collect();
        world.trace(("restore", is_store_readable, &reports));
        let store = &mut world.simulation.store;
        store.restore(snapshot);
        if world.fault != Some(Fault::RestoreTrustsSnapshot) {
            restore::correct(&store.cluster, store.revision(), &previous, &reports)
                .iter()
                .for_each(|it| assert!(store.commit(it)));
        }
        world.simulation.crash_leader();
        alive.iter().for_each(|it| world.connect(*it));
        lost.iter().for_each(|it| forget(world, *it));
        let [alive, lost] = [alive, lost].map(|all| Vec::from_iter(all.into_iter().map(inventory_machine)));
        let (volumes, chosen) = (inventory::list(&world.simulation.store.cluster), successors(&lost, &alive));
        let (mut items, mut contents, mut target) = (Vec::new(), BTreeMap::new(), 1);
        for (id, export) in exports {
            let content = world.transfers.get(id).and_then(|it| it.get(&export.volume.source));
            if let Some((content, to)) = content.zip(restore_target(export, &volumes, &alive, &chosen)) {
                items.push(proa_backup_model::successors::destination(export, &volumes).item);
                contents.insert(export.volume.source.clone(), content.clone());
                target = to.id.parse::<MachineId>().unwrap().get();
            }
        }
        let (txns, id) = start(world, Kind::Import, target, items).unwrap_or_default();
        world.transfers.insert(id, contents);
        Some(txns)
    }

    /// Erases a machine that is up unless it has data, or removes one that is down.
    pub fn retire(&mut self, world: &mut World, number: u128) -> Option<Vec<Txn>> {
        self.retired.is_none().then_some(())?;
        if world.simulation.is_connected(number) {
            let (mut volumes, disk) = (
                inventory::list(&world.simulation.store.cluster),
                world.hosts[&number].scan(&Default::default()),
            );
            volumes.retain(|it| it.machine == machine(number));
            retirement::losses(&volumes, &disk, &Default::default(), &[])
                .ok()
                .filter(|_| disk.jobs.is_empty())?;
            world
                .host(number)
                .data
                .retain(|source, _| volumes.iter().any(|it| it.deleting && it.source == *source));
        }
        forget(world, number);
        self.retired = Some(number);
        Some(Vec::new())
    }
}

fn forget(world: &mut World, number: u128) {
    world.power_off(number);
    give_up(world, number);
    world.simulation.store.delete(&Key::from(CatalogKey::Disk(machine(number))).to_string());
}

impl Pending {
    /// Takes the next step. Returns the command if it has succeeded, or else what is left of it.
    pub fn step(self, world: &mut World) -> Result<Verb, Option<Self>> {
        match self {
            Self::Commit(verb, txns) => {
                txns.iter().all(|it| world.simulation.store.commit(it)).then_some(verb).ok_or(None)
            }
            Self::Copy(service, to) => {
                for item in items(world, &service) {
                    let value = world.host(item.from.unwrap().get()).data.get(&item.source).copied();
                    world.host(to).data.extend(value.map(|it| (item.source, it)));
                }
                Err(Some(Self::Switch(service, to)))
            }
            Self::Switch(service, to) => {
                let _ = world.simulation.apply(commands::unpin(
                    &world.simulation.store.cluster,
                    &service,
                    Some(machine(to)),
                ));
                world
                    .simulation
                    .apply(commands::scale(world.catalog(), &named(&service), 1))
                    .map(|_| Verb::Move)
                    .or(Err(None))
            }
        }
    }
}
