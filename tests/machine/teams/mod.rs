//! Identities that are limited to some projects, and the departure of an operator.

mod bypass;
mod ci;
mod daily;
mod released;
mod routes;

use proa_test_support::operator::Operator;

use crate::site::Site;

/// The keys of a Compose service that pulls its image and deploys quickly.
const BASE: &str = "image: demo.proa.test/busybox, init: true, deploy: {update_config: {monitor: 1s}}";

impl Site {
    /// Issues an identity, and saves it as a context of the same name. The operator's context stays the current one.
    fn add_user(&self, name: &str, flags: &str) {
        self.operator.run(&format!(
            "proactl identity issue {name} {flags} >{name}.key
             proactl context add {name} --identity {name}.key; proactl context use test"
        ));
    }
}

/// Writes `PROJECT/compose.yaml`.
fn write_project(operator: &Operator, project: &str, text: &str) {
    std::fs::create_dir_all(operator.home.join(project)).unwrap();
    operator.write(&format!("{project}/compose.yaml"), text);
}

/// A script that runs in a project's directory, with a context of [`Site::add_user`].
fn as_user(name: &str, project: &str, script: &str) -> String {
    format!("export PROA_CONTEXT={name}; cd {project}; {script}")
}
