//! The same tables as JSON: an object for each row, whose fields have the names of columns.
//!
//! Ids and hashes are whole, and what there is not is `null`.

use serde_json::{Map, Value, json};

use super::{BadFields, Column, FileColumn, MachineColumn, StateColumn, columns};
use crate::api::{Machine, Unit, UnitState};

/// `list-machines --json`; all columns, unless `fields` names some.
///
/// # Errors
/// See [`columns`].
pub fn machines(machines: &[Machine], fields: Option<&str>) -> Result<Value, BadFields> {
    objects(machines, fields, |machine, column| match column {
        MachineColumn::Machine => text(&machine.id),
        MachineColumn::Ip => text(&machine.primary_ip),
        MachineColumn::Metadata => json!(machine.metadata),
        MachineColumn::Reason => text(&machine.reason),
        MachineColumn::State if machine.state.is_empty() => json!("ready"),
        MachineColumn::State => text(&machine.state),
    })
}

/// `list-units --json`.
///
/// # Errors
/// See [`columns`].
pub fn units(states: &[UnitState], fields: Option<&str>) -> Result<Value, BadFields> {
    objects(states, fields, |state, column| match column {
        StateColumn::Unit => text(&state.name),
        StateColumn::Load => text(&state.systemd_load_state),
        StateColumn::Active => text(&state.systemd_active_state),
        StateColumn::Restarts => json!(state.restarts),
        StateColumn::Sub => text(&state.systemd_sub_state),
        StateColumn::Machine => text(&state.machine_id),
        StateColumn::Hash => text(&state.hash),
    })
}

/// `list-unit-files --json`. The target of a global unit is no one machine.
///
/// # Errors
/// See [`columns`].
pub fn unit_files(units: &[Unit], fields: Option<&str>) -> Result<Value, BadFields> {
    objects(units, fields, |unit, column| match column {
        FileColumn::Unit => text(&unit.name),
        FileColumn::Global => json!(unit.is_global()),
        FileColumn::Dstate => text(&unit.desired_state),
        FileColumn::State => text(&unit.current_state),
        FileColumn::Target => text(&unit.machine_id),
        FileColumn::Hash => json!(unit.summarize().map(|it| it.hash)),
        FileColumn::Desc => json!(unit.summarize().and_then(|it| it.description)),
    })
}

fn text(text: &str) -> Value {
    if text.is_empty() { Value::Null } else { json!(text) }
}

fn objects<R, C: Column>(
    rows: &[R],
    fields: Option<&str>,
    value: impl Fn(&R, C) -> Value,
) -> Result<Value, BadFields> {
    let columns = match fields {
        Some(fields) => columns::<C>(fields)?,
        None => {
            // Of two names for one column the first counts.
            let is_first = |(at, (_, column)): &(usize, &(&str, C))| {
                C::ALL.iter().position(|(_, other)| other == column) == Some(*at)
            };
            let all = C::ALL.iter().enumerate().filter(is_first);
            all.map(|(_, (word, column))| ((*word).to_owned(), *column)).collect()
        }
    };
    let object = |row: &R| {
        let fields = columns.iter().map(|(word, column)| (word.clone(), value(row, *column)));
        Value::Object(fields.collect::<Map<_, _>>())
    };
    Ok(rows.iter().map(object).collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn fields_are_columns_and_nothing_is_null() {
        let machine = Machine { id: "0123456789".into(), ..Machine::default() };
        assert_eq!(
            machines(std::slice::from_ref(&machine), None).unwrap().to_string(),
            r#"[{"ip":null,"machine":"0123456789","metadata":{},"reason":null,"state":"ready"}]"#
        );
        assert_eq!(
            machines(&[machine], Some("machine")).unwrap().to_string(),
            r#"[{"machine":"0123456789"}]"#
        );
        let unit = Unit { name: "a.service".into(), ..Unit::default() };
        let whole = unit_files(&[unit], None).unwrap();
        let names: Vec<&String> = whole[0].as_object().unwrap().keys().collect();
        assert_eq!(names, ["desc", "dstate", "global", "hash", "state", "target", "unit"]);
        assert!(units(&[], Some("moon")).is_err());
    }
}
