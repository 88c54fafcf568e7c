//! The Debian package, the container, manual pages, completions and reference configurations.

use std::path::{Path, PathBuf};

use crate::support::node::PROGRAM;
use crate::support::process::output;
use crate::support::scratch;

fn root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

#[test]
fn the_debian_package_is_complete_and_works() {
    let folder = scratch();
    let built = output(
        root("ops/debian/build").to_str().unwrap(),
        &[PROGRAM, folder.path().to_str().unwrap()],
    );
    let package = std::fs::read_dir(folder.path()).unwrap().next().unwrap().unwrap().path();
    let package = package.to_str().unwrap();
    assert!(package.contains("mxfleet_") && package.ends_with(".deb"), "{built}");
    let field = |name: &str| output("dpkg-deb", &["--field", package, name]).trim().to_owned();
    assert_eq!(field("Package"), "mxfleet");
    assert!(output(PROGRAM, &["--version"]).contains(&field("Version").replace('~', "-")));
    let contents = output("dpkg-deb", &["--contents", package]);
    for path in [
        "./usr/bin/mxfleet",
        "./usr/share/mxfleet/dns/octodns",
        "./usr/share/mxfleet/dns/powerdns",
        "./etc/mxfleet/mxfleet.toml",
        "./lib/systemd/system/mxfleet.service",
        "./usr/lib/sysusers.d/mxfleet.conf",
        "./etc/logrotate.d/mxfleet",
        "./usr/share/man/man1/mxfleet.1.gz",
        "./usr/share/man/man1/mxfleet-queue-list.1.gz",
        "./usr/share/bash-completion/completions/mxfleet",
        "./usr/share/zsh/vendor-completions/_mxfleet",
        "./usr/share/fish/vendor_completions.d/mxfleet.fish",
        "./usr/share/doc/mxfleet/ops/runbooks/MxfleetNodeDown.md",
        "./usr/share/doc/mxfleet/ops/docs/reference/limits.md",
        "./usr/share/doc/mxfleet/changelog.gz",
        "./usr/share/doc/mxfleet/ops/docs/performance.md",
    ] {
        let owned = |line: &str| line.ends_with(path) && line.contains(" root/root ");
        assert!(contents.lines().any(owned), "no {path} of root's:\n{contents}");
    }
    let place = folder.path().join("unpacked");
    output("dpkg-deb", &["--raw-extract", package, place.to_str().unwrap()]);
    for script in ["postinst", "prerm", "postrm"] {
        output("sh", &["-n", place.join("DEBIAN").join(script).to_str().unwrap()]);
    }
    let listed = std::fs::read_to_string(place.join("DEBIAN/conffiles")).unwrap();
    assert_eq!(listed, "/etc/mxfleet/mxfleet.toml\n/etc/logrotate.d/mxfleet\n");
    let rotated = std::fs::read_to_string(place.join("etc/logrotate.d/mxfleet")).unwrap();
    for line in ["/var/log/mxfleet/*.log {", "rotate 14", "create 0640 mxfleet mxfleet"] {
        assert!(rotated.lines().any(|found| found.trim() == line), "{line}: {rotated}");
    }
    let program = place.join("usr/bin/mxfleet");
    let config = place.join("etc/mxfleet/mxfleet.toml");
    output(program.to_str().unwrap(), &["check-config", config.to_str().unwrap()]);
    // The package declares every library that the program needs.
    let libraries = output("ldd", &[program.to_str().unwrap()]);
    for line in libraries.lines() {
        let known =
            ["linux-vdso", "libgcc_s", "libm.so", "libc.so", "ld-linux", "libssl", "libcrypto"];
        assert!(known.iter().any(|library| line.contains(library)), "{libraries}");
    }
}

#[test]
fn the_files_of_a_release_do_not_depend_on_the_builder_and_pass_their_checkers() {
    let folder = scratch();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let run = |script: &str| {
        let script = format!("cd {} && source={} && {script}", path(""), root("").display());
        output("bash", &["-euo", "pipefail", "-c", &script])
    };
    run(&format!(
        "$source/ops/release/pack {PROGRAM} one && umask 077 && mkdir tmp && \
         TMPDIR=$PWD/tmp TZ=Asia/Tokyo $source/ops/release/pack {PROGRAM} two"
    ));
    let sums = run("cd one && sha256sum --check --quiet SHA256SUMS && cat SHA256SUMS");
    assert_eq!(sums, run("cat two/SHA256SUMS"));
    for end in [".deb\n", ".tar.gz\n", ".debug\n", ".cdx.json\n"] {
        assert_eq!(sums.matches(end).count(), 1, "{sums}");
    }
    // Only tests leave the package uncompressed.
    run("lintian --allow-root --fail-on error one/*.deb --suppress-tags \
         uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball >&2");
    let sections = run("tar -xf one/*.tar.gz && readelf --sections --wide mxfleet-*/mxfleet");
    assert!(sections.contains(".gnu_debuglink") && !sections.contains(".symtab"), "{sections}");
    // Unpacked at /, these would replace links of the system, or its configuration.
    run("cd mxfleet-*/ && for name in bin etc lib usr; do test ! -e $name; done");
    assert!(run("zcat mxfleet-*/doc/third-party-licenses.gz").contains("\nring-0."));
    let crates = run("SYFT_CHECK_FOR_APP_UPDATE=false syft convert one/*.cdx.json --output purls");
    assert!(
        crates.contains("pkg:cargo/openraft@0.10.") && !crates.contains("proptest"),
        "{crates}"
    );
}

#[test]
fn the_workflows_are_valid_and_use_no_third_party_action() {
    for entry in std::fs::read_dir(root(".github/workflows")).unwrap() {
        let path = entry.unwrap().path();
        output("actionlint", &[path.to_str().unwrap()]);
        for rest in std::fs::read_to_string(&path).unwrap().split("uses: ").skip(1) {
            assert!(rest.starts_with("actions/"), "{}: {rest}", path.display());
        }
    }
}

#[test]
fn the_compose_file_runs_a_fleet_of_containers() {
    let report = output(root("tests/container").to_str().unwrap(), &[PROGRAM]);
    assert!(report.contains("have delivered 3 of 3 messages"), "{report}");
}

#[test]
fn the_site_has_every_document_a_search_and_no_broken_link() {
    let (script, folder) = (root("tests/release/documents.py"), scratch());
    let lab = folder.path().join("lab");
    let report = output("python3", &[script.to_str().unwrap(), lab.to_str().unwrap()]);
    assert!(report.contains("no broken link"), "{report}");
}
