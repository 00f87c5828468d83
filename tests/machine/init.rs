//! `proactl init`.

use proa_test_support::operator::Operator;
use proa_test_support::page::script;
use proa_test_support::prerequisites::{has_image, has_media, image_dir};

#[test]
fn it_preconfigures_images_and_never_replaces_a_key_or_user_data() {
    if !has_image() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let operator = Operator::new(home.path());
    std::os::unix::fs::symlink(image_dir().canonicalize().unwrap(), home.path().join("my build")).unwrap();
    operator.run("ssh-keygen -q -t ed25519 -N '' -C 'a: \"b\" #c' -f id; qemu-img convert -O qcow2 'my build/proa.img' a,b");
    #[rustfmt::skip]
    let refusals = [
        ("../prod",                 "invalid cluster name"),
        ("prod --ssh-key id",       "expected OpenSSH public keys"),
        ("prod --image id",         "expected proa.img"),
        ("prod --set fleet.lisen=", "fleet.lisen"),
        ("prod --set ahci.x=1",     "boot loader"),
        ("prod --size 0",           "size"),
    ];
    for (arguments, error) in refusals {
        operator.expect_error(&format!("proactl init {arguments}"), error);
    }
    operator.run("test ! -e prod; proactl init prod --ssh-key id.pub; echo 'timezone: UTC' >>prod/user-data; cp -r prod old");
    operator.expect("proactl config validate --json prod/user-data", r#"a: \"b\" #c"#);
    operator.run("grep feed.initial-url=image prod/user-data; proactl init own --no-follow --size 5; proactl init own --size 5");
    assert!(
        !operator.run("cat own/user-data").contains("feed"),
        "an existing cluster does not start to follow"
    );
    operator.run("grep proa.encrypt=auto prod/user-data");
    operator.expect(
        "proactl init plain --encrypt=false; grep proa.encrypt=false plain/user-data",
        "not be encrypted",
    );
    operator.expect_error("proactl init both --no-encrypt --set proa.tang=http://a", "conflicts");
    operator.expect_error("proactl init prod --size 5", "user-data exists and differs");
    operator.expect_error("proactl init prod --directory other", "the context prod exists");
    operator.run(
        "proactl init prod --image 'my build/proa.img.zst' --image a,b; qemu-img convert prod/proa.qcow2 raw",
    );
    operator.expect_error("proactl init prod --image 'my build/proa.img'", "proa.img exists");
    operator.run("for i in raw prod/proa.img; do for f in key.txt user-data; do mtype -i $i@@1M ::/$f | cmp - old/$f; done; done");
    assert_eq!(operator.run("stat -c %a prod/* .config/proa/prod.identity | sort -u"), "600");
}

#[test]
fn it_refuses_a_truncated_image() {
    if !has_media() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let operator = Operator::new(home.path());
    std::os::unix::fs::symlink(image_dir().canonicalize().unwrap(), home.path().join("build")).unwrap();
    #[rustfmt::skip]
    let cases = [
        ("head -c 80M build/proa.img >cut",           "truncated or damaged"),
        ("truncate -r build/proa.img cut",            "truncated or damaged"),
        ("head -c 80M build/proa.img | zstd -1 >cut", "truncated or damaged"),
        ("head -c 80M build/media/proa.iso >cut",     "truncated or damaged"),
        ("head -c 40M build/proa.img.zst >cut",       "check that the image is complete"),
        // Whether qemu-img notices depends on where the file ends.
        ("head -c 40M build/media/proa.qcow2 >cut",   "the image is"),
        ("qemu-img convert -O qcow2 build/proa.img cut; truncate -s 80M cut", "truncated or damaged"),
    ];
    for (command, error) in cases {
        operator.run(command);
        operator.expect_error("proactl init prod --image cut", error);
        assert_eq!(
            operator.run("find . -path './prod/proa.*' -o -path './prod/.*' ! -name .gitignore"),
            "",
            "{command}"
        );
    }
}

#[test]
fn the_manuals_commands_create_an_iso_with_valid_user_data() {
    if !has_media() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let operator = Operator::new(home.path());
    std::os::unix::fs::symlink(image_dir().canonicalize().unwrap(), home.path().join("build")).unwrap();
    operator.run("mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519");
    for words in ["--ssh-key", "--image build"] {
        operator.run(&script("docs/install.md", words, &[]));
    }
    operator.run(
        "osirrox -indev prod/proa.iso -extract /user-data user-data; grep -Ff .ssh/id_ed25519.pub user-data",
    );
    operator.run(&script("docs/provisioning-formats.md", "config validate", &[]));
}
