//! `completion`: scripts that complete command lines in a shell.

use super::args::{Flag, switch};
use super::failure::Failure;
use super::{APPLET, Context, emit, help, named};
use crate::own;

pub const COMPLETION: &[Flag] = &[switch("no-descriptions", "omit descriptions from the completions")];

pub async fn completion(context: &Context) -> Result<(), Failure> {
    let [shell] = context.args.rest.as_slice() else {
        // As with etcdctl, this is how people ask what there is.
        let page = named(|number| ["completion"].get(number).copied()).map(help::of);
        emit(&page.unwrap_or_default());
        return Ok(());
    };
    let script = own::script(shell, APPLET.name).map_err(Failure::args)?;
    let question = if context.args.is_on("no-descriptions") { "__completeNoDesc " } else { "__complete " };
    emit(&script.replace("__complete ", question));
    Ok(())
}
