//! Dry runs and confirmation prompts.

use std::io::{self, IsTerminal};

use proa_machine_api::{Result, context::Context};

use crate::say;

/// The operator's instruction for a procedure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// Only print the plan.
    DryRun,
    /// Prompt on the terminal.
    Ask,
    /// Continue without a prompt.
    Given,
}

impl Consent {
    /// Prints the cluster's name and a plan, and returns whether to carry it out.
    ///
    /// # Errors
    /// The operator declines, or there is no terminal to ask on.
    pub fn approves(self, context: &Context, plan: &[String]) -> Result<bool> {
        self.approves_on(&context.describe(), plan)
    }

    /// [`Self::approves`] for a cluster that may have no context.
    ///
    /// # Errors
    /// The same.
    pub fn approves_on(self, cluster: &str, plan: &[String]) -> Result<bool> {
        say(format!("Cluster: {cluster}"));
        plan.iter().for_each(say);
        match self {
            Self::Given => {}
            Self::DryRun => say("Dry run: nothing was changed."),
            Self::Ask if !io::stdin().is_terminal() => {
                return Err("nothing was changed: pass --yes to continue without a terminal".into());
            }
            Self::Ask => {
                eprint!("Continue? [y/N] ");
                let mut reply = String::new();
                io::stdin().read_line(&mut reply)?;
                if !matches!(reply.trim().to_lowercase().as_str(), "y" | "yes") {
                    return Err("canceled; nothing was changed".into());
                }
            }
        }
        Ok(self != Self::DryRun)
    }
}
