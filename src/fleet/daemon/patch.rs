//! Changes of machines' metadata, as requests name them.

use proa_base::ids::MachineId;
use proa_fleet_model::api::ApiError;
use serde::Deserialize;

/// One step of a JSON Patch (RFC 6902), as far as the API takes it.
#[derive(Deserialize)]
pub struct Patch {
    op: String,
    path: String,
    #[serde(default)]
    value: Option<PatchValue>,
}

/// The value of a step: as the API's document has it, or as the original's server takes it.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
enum PatchValue {
    Plain(String),
    Wrapped { value: String },
}

impl Patch {
    /// The machine, the key and its new value, `None` to take it away.
    pub fn change(&self) -> Result<(MachineId, String, Option<String>), ApiError> {
        let bad = |text: String| ApiError::new(400, text);
        let wrong_path = || bad(format!("bad path {:?}: expected /MACHINE-ID/metadata/KEY", self.path));
        let parts: Vec<&str> = self.path.split('/').collect();
        let ["", machine, "metadata", key] = parts.as_slice() else { return Err(wrong_path()) };
        let machine = machine.parse().map_err(|_| wrong_path())?;
        if key.is_empty() {
            return Err(wrong_path());
        }
        let value = self.value.as_ref().map(|value| match value {
            PatchValue::Plain(value) | PatchValue::Wrapped { value } => value,
        });
        let value = match (self.op.as_str(), value) {
            ("add" | "replace", Some(value)) if !value.is_empty() => Some(value.clone()),
            ("add" | "replace", _) => return Err(bad(format!("op {:?} requires a value", self.op))),
            ("remove", _) => None,
            (other, _) => return Err(bad(format!("bad op {other:?}: expected add, remove or replace"))),
        };
        // Source: RFC 6901, 4: `~1` is a slash, `~0` a tilde.
        Ok((machine, key.replace("~1", "/").replace("~0", "~"), value))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn patches_name_a_machine_and_a_key() {
        let id = "0123456789abcdef0123456789abcdef";
        let path = format!("/{id}/metadata/a~1b");
        let patch = |op: &str, path: &str, value: Option<&str>| {
            let value = value.map(|value| PatchValue::Plain(value.to_owned()));
            let patch = Patch { op: op.into(), path: path.into(), value };
            patch.change().map_err(|error| error.code)
        };
        let id: MachineId = id.parse().unwrap();
        assert_eq!(patch("add", &path, Some("x")), Ok((id, "a/b".into(), Some("x".into()))));
        assert_eq!(patch("remove", &path, None), Ok((id, "a/b".into(), None)));
        for (op, path, value) in [
            ("add", path.as_str(), None),
            ("move", path.as_str(), Some("x")),
            ("add", "/x/metadata/a", Some("x")),
            ("add", "/metadata/a", Some("x")),
            ("add", &format!("/{id}/metadata/"), Some("x")),
        ] {
            assert_eq!(patch(op, path, value), Err(400), "{op} {path}");
        }
    }
}
