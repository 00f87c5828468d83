//! Builds give Docker's result, also where podman's cache and flags would give another.

use super::load_base;
use crate::site::Site;

const DOCKERFILE: &str = r#"
FROM base:1
RUN cat /proc/sys/kernel/random/uuid >/packages
ARG MODE=development
RUN <<END
echo old $MODE >/value
END
COPY --exclude=private --exclude=*.md app/ /app/
RUN --mount=type=cache,target=/cache touch /cache/downloaded
USER 7
WORKDIR /home/work
CMD ["sleep", "9999"]
"#;
const PROJECT: &str = "
name: shop
services:
  web: {build: web, image: '10.99.0.254:1/web', init: true, deploy: {update_config: {monitor: 1s}}}
  hangs: {image: bb, init: true, command: sleep 9999, x-proa: {schedule: '@yearly', timeout: 2s}}
";

#[test]
fn what_is_deployed_is_what_was_last_built() {
    let Some(site) = Site::start_for_builds(1, "") else { return };
    load_base(&site);
    let operator = &site.operator;
    operator.run("mkdir -p web/app/private; touch web/app/{private/key,a.md,kept}");
    operator.write("compose.yaml", PROJECT);
    operator.write("web/dockerfile", DOCKERFILE);
    let inside = |line: &str| operator.run(&format!("fleetctl exec web sh -c '{line}'")).replace('\n', " ");
    operator.expect("fleetctl up", "which cannot be pulled");
    assert_eq!(inside("cat /value; ls /app; busybox stat -c %u ."), "old development kept 7");

    // With an image name, only a build reads the files again, and `run` has the deployed image.
    operator.expect("sed -i s/old/new/ web/dockerfile; fleetctl up", "shop-web: unchanged");
    operator.run("sed -i \"s|image: '10[^']*', ||\" compose.yaml");
    operator.expect("fleetctl run web cat /value", "old development");
    let first = inside("cat /packages");
    operator.run("fleetctl build --no-cache --build-arg MODE=production; fleetctl up; fleetctl up");
    let fresh = inside("cat /packages");
    assert_eq!((inside("cat /value").as_str(), fresh == first), ("new production", false));
    operator.expect_error("touch web/app/more; fleetctl up", "its last build had --build-arg MODE");
    operator.run("fleetctl up --build-arg MODE=test --scale web=2");
    assert_eq!(inside("cat /packages /value"), format!("{fresh} new test"));
    assert_eq!(operator.run("fleetctl ps -q --status running | wc -l"), "2");

    operator.expect(
        "echo before >file; ln -s file link; fleetctl cp web:/value link; test -L link; cat file",
        "new test",
    );
    operator.expect("fleetctl cp web:/value /dev/stdout | cat", "new test");
    operator.expect_error(
        "fleetctl start hangs 2>&1 | grep -e 'time limit' -e 'Last log lines' | wc -l; false",
        "2",
    );
    let cache = "find /var/tmp -name downloaded | wc -l";
    assert_eq!(site.machines[0].ask(cache), "1\n");
    operator.run("proactl disk prune --all");
    assert_eq!(site.machines[0].ask(cache), "0\n");
    operator.expect_error(
        "sed -i 's/^USER.*/COPY --parents app ./' web/dockerfile; fleetctl up",
        "Dockerfile line 10",
    );
}
